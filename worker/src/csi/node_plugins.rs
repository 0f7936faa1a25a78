//! Keeps the plugins in the node's description up to date, as they are started, enabled, stopped and disabled.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use shoal_plugin::{Capability, Drivers};
use shoal_proto::model::{CsiNode, Plugin};
use tokio::sync::watch;
use tokio::time::sleep;

use super::plugins::CsiPlugins;
use crate::executor::chain;
use crate::limits::CSI_RETRY;

/// What a node reports about its plugins.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NodePlugins {
    /// The `NodeGetInfo` results of the CSI plugins that have responded.
    pub(crate) csi: BTreeMap<String, CsiNode>,
    /// The volume and log plugins.
    pub(crate) drivers: Vec<Plugin>,
}

/// Keeps `reported` in step with the plugin registry, until the future is dropped.
pub(super) async fn follow(reported: &watch::Sender<NodePlugins>, plugins: &CsiPlugins) {
    let mut drivers = plugins.registry().drivers();
    loop {
        let current = drivers.borrow_and_update().clone();
        let mut names = plugins.node_names(&current);
        reported.send_if_modified(|known| {
            let previous = known.clone();
            known.drivers = described(&current);
            known.csi.retain(|name, _| names.contains(name));
            *known != previous
        });
        // Ask the CSI plugins that have not responded yet, and start over when the registry changes.
        names.retain(|name| !reported.borrow().csi.contains_key(name));
        let polls = async {
            join_all(names.iter().map(|name| poll_node_info(reported, plugins, name))).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = polls => {}
            // The registry outlives this loop, so the channel does not close.
            _changed = drivers.changed() => {}
        }
    }
}

/// Returns the volume and log plugins, in the form that the node's description lists them.
fn described(drivers: &Drivers) -> Vec<Plugin> {
    let describe = |(capability, name): &(Capability, String)| {
        let kind = match capability {
            Capability::Volume => "Volume",
            Capability::Log => "Log",
            Capability::Secret | Capability::CsiNode | Capability::CsiController => return None,
        };
        Some(Plugin {
            kind: kind.to_owned(),
            name: name.clone(),
        })
    };
    drivers.iter().filter_map(describe).collect()
}

/// Polls a plugin for its node info until it responds, because it may start after the daemon.
async fn poll_node_info(reported: &watch::Sender<NodePlugins>, plugins: &CsiPlugins, name: &str) {
    for attempt in 0_u64.. {
        match plugins.node_info(name).await {
            Ok(node) => return reported.send_modify(|all| drop(all.csi.insert(name.to_owned(), node))),
            Err(error) if attempt == 0 => tracing::warn!(name, error = chain(&error), "waiting for a CSI plugin"),
            Err(_) => {}
        }
        sleep(CSI_RETRY).await;
    }
}
