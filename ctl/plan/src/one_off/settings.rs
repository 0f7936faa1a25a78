//! Compares the settings that a one-off task must take from its service.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use shoal_api::types::{ContainerSpec, Mount, NetworkResource, ServiceSpec};
use shoal_syntax::label::PREFIX;

use super::mounts::{is_anonymous, is_below, subpath};
use crate::spec::{container, target_path};

/// What a one-off task cannot change about its service, in a form that survives the swarm's normalization.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Settings {
    mounts: BTreeSet<String>,
    files: BTreeSet<String>,
    networks: BTreeSet<String>,
    others: Value,
}

impl Settings {
    /// `known` has the swarm's networks.
    pub(super) fn of(spec: &ServiceSpec, known: &[NetworkResource]) -> Self {
        // Every field is named, so that a new one does not compile until it is compared or listed here as irrelevant.
        let ContainerSpec {
            // The task has its own.
            image: _,
            command: _,
            args: _,
            env: _,
            dir: _,
            user: _,
            tty: _,
            open_stdin: _,
            // They do not affect the command.
            healthcheck: _,
            isolation: _,
            stop_grace_period: _,
            mut labels,
            hostname,
            groups,
            privileges,
            init,
            stop_signal,
            read_only,
            mounts,
            hosts,
            dns_config,
            secrets,
            configs,
            sysctls,
            capability_add,
            capability_drop,
            ulimits,
            oom_score_adj,
        } = container(spec).cloned().unwrap_or_default();
        labels.retain(|key, _| key.starts_with(PREFIX) && !key.starts_with("shoal.compose."));
        let secrets = secrets
            .iter()
            .map(|item| (&item.secret_name, item.file.as_ref().map(|file| &file.name)));
        let configs = configs
            .iter()
            .map(|item| (&item.config_name, item.file.as_ref().map(|file| &file.name)));
        // The swarm has a network's ID in place of its name.
        let find_network = |target: &String| known.iter().find(|item| item.id == *target || item.name == *target);
        let networks = &spec.task_template.networks;
        let limits = spec.task_template.resources.clone().unwrap_or_default().limits;
        Self {
            mounts: describe_mounts(&mounts, read_only),
            files: secrets.chain(configs).map(|file| format!("{file:?}")).collect(),
            networks: networks
                .iter()
                .filter_map(|item| find_network(&item.target))
                .map(|item| item.name.clone())
                .collect(),
            others: json!([
                networks.len(),
                labels,
                hostname,
                groups,
                privileges.unwrap_or_default(),
                init.unwrap_or_default(),
                stop_signal,
                read_only,
                hosts,
                dns_config.unwrap_or_default(),
                sysctls,
                capability_add,
                capability_drop,
                ulimits,
                oom_score_adj,
                limits.unwrap_or_default(),
            ]),
        }
    }
}

/// A task gets new anonymous volumes, so one matters only if it hides a part of another mount, or makes a path writable.
fn describe_mounts(mounts: &[Mount], has_read_only_root: bool) -> BTreeSet<String> {
    let mut described = BTreeSet::new();
    for mount in mounts {
        let target = target_path(mount);
        if !is_anonymous(mount) {
            let subpath = subpath(mount);
            described.insert(format!(
                "{:?} {} {subpath} {target:?} {}",
                mount.kind, mount.source, mount.read_only
            ));
        } else if has_read_only_root
            || mounts
                .iter()
                .any(|outer| !is_anonymous(outer) && is_below(mount, outer))
        {
            described.insert(format!("anonymous {target:?}"));
        }
    }
    described
}
