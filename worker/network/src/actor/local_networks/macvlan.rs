//! Handles the parent interfaces of macvlan and ipvlan networks: finds them, decides which network owns a VLAN
//! interface that Shoal creates, and checks that they work.
//!
//! For these networks, the `bridge` field of the record holds the name of the parent.

use std::io;

use nix::libc::{EBUSY, EOPNOTSUPP};
use shoal_proto::model::NetworkId;

use super::LocalNetworks;
use crate::actor::validate::invalid;
use crate::error::kernel;
use crate::executor::Executor;
use crate::plan::LocalRecord;
use crate::{LocalMedium, LocalNetwork, NetworkError, NetworkScope, SharedLink};

impl LocalNetworks {
    /// Finds the parent of a macvlan or ipvlan network, which limits its MTU. The parent may be a VLAN interface that
    /// does not exist yet.
    pub(in crate::actor) fn macvlan_record(
        &self,
        scope: NetworkScope,
        spec: LocalNetwork,
        link: &SharedLink,
        executor: &mut Executor,
    ) -> Result<LocalRecord, NetworkError> {
        if link.parent == "lo" {
            let remedy = "the loopback interface cannot be a parent; use an external interface";
            return Err(invalid("parent", &link.parent, remedy));
        }
        let mut find_link = |name: &str| {
            executor
                .routes
                .find_link(name)
                .map_err(kernel("find the parent interface"))
        };
        let existing = find_link(&link.parent)?;
        // A missing parent such as `eth0.50` can be created if `eth0` exists, and then has the MTU of `eth0`.
        let vlan_parent = match (&existing, link.vlan()) {
            (None, Some((vlan_parent, _))) => find_link(vlan_parent)?,
            _ => None,
        };
        let Some(parent) = existing.as_ref().or(vlan_parent.as_ref()) else {
            let remedy = "use an interface of this host, optionally with a VLAN ID, such as eth0.50";
            return Err(invalid("parent", &link.parent, remedy));
        };
        let owns_vlan_already = self.get(spec.id).is_some_and(|known| known.created_vlan);
        Ok(LocalRecord {
            bridge: link.parent.clone(),
            mtu: spec.mtu.unwrap_or(parent.mtu).min(parent.mtu),
            created_vlan: existing.is_none() || owns_vlan_already,
            spec,
            scope,
        })
    }

    /// Prepares for the removal of the network `leaving`. If it owns its VLAN interface and another network uses that
    /// too, passes the ownership on, so that the interface is not deleted.
    pub(super) fn transfer_vlan(&mut self, leaving: NetworkId) {
        let owner = self.networks.get(&leaving).filter(|local| local.created_vlan);
        let Some(vlan) = owner.map(|local| local.bridge.clone()) else {
            return;
        };
        let mut others = self.networks.values_mut().filter(|other| other.spec.id != leaving);
        let Some(new_owner) = others.find(|other| other.bridge == vlan) else {
            return;
        };
        new_owner.created_vlan = true;
        if let Some(leaving) = self.networks.get_mut(&leaving) {
            leaving.created_vlan = false;
        }
    }
}

/// Fails if container interfaces cannot be created on the network's parent. A bridge network always passes.
pub(in crate::actor) fn check_parent(local: &LocalRecord, executor: &mut Executor) -> Result<(), NetworkError> {
    let LocalMedium::Shared(link) = &local.spec.medium else {
        return Ok(());
    };
    let result = executor.test_parent(&link.parent, link.sharing, local.mtu);
    result.map_err(|error: io::Error| match error.raw_os_error() {
        Some(EOPNOTSUPP) => NetworkError::Invalid {
            field: "network driver",
            value: link.sharing.driver().to_owned(),
            remedy: "this host's kernel does not support the driver; load its module or use another driver",
        },
        Some(EBUSY) => NetworkError::Invalid {
            field: "parent",
            value: link.parent.clone(),
            remedy: "it is a bridge port, or already used in a different mode; use another interface",
        },
        _ => NetworkError::Kernel {
            step: format!("use {} as a parent for {}", link.parent, link.sharing),
            source: error,
        },
    })
}
