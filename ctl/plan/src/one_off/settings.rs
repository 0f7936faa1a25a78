//! Compares the settings that a one-off task must take from its service.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use shoal_api::types::{ContainerSpec, Mount, NetworkResource, ServiceSpec};
use shoal_syntax::label::PREFIX;

use super::mounts::{is_anonymous, is_below};
use crate::spec::{container, subpath, target_path};

/// What a one-off task cannot change about its service, in a form that survives the swarm's normalization.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Settings {
    mounts: BTreeSet<String>,
    /// The secrets and configs, each with its target file.
    files: BTreeSet<String>,
    networks: BTreeSet<String>,
    /// Counts the networks that are yet to be created too.
    network_count: usize,
    /// The container's `shoal.*` labels, other than those of Compose's life cycle.
    labels: BTreeMap<String, String>,
    process: Value,
}

impl Settings {
    /// `known` has the swarm's networks.
    pub(super) fn of(spec: &ServiceSpec, known: &[NetworkResource]) -> Self {
        let container = container(spec).cloned().unwrap_or_default();
        let mut files = BTreeSet::new();
        for secret in &container.secrets {
            let target = secret.file.as_ref().map(|file| &file.name);
            files.insert(format!("{} {target:?}", secret.secret_name));
        }
        for config in &container.configs {
            let target = config.file.as_ref().map(|file| &file.name);
            files.insert(format!("{} {target:?}", config.config_name));
        }
        let mut labels = container.labels;
        labels.retain(|key, _| key.starts_with(PREFIX) && !key.starts_with("shoal.compose."));
        Self {
            mounts: describe_mounts(&container.mounts, container.read_only),
            files,
            networks: network_names(spec, known),
            network_count: spec.task_template.networks.len(),
            labels,
            process: process_settings(spec),
        }
    }
}

/// Returns the names of a service's networks that are among the `known` ones. A deployed spec has IDs in place of names.
pub(super) fn network_names(spec: &ServiceSpec, known: &[NetworkResource]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for attachment in &spec.task_template.networks {
        let is_target =
            |network: &&NetworkResource| network.id == attachment.target || network.name == attachment.target;
        if let Some(network) = known.iter().find(is_target) {
            names.insert(network.name.clone());
        }
    }
    names
}

/// Returns the remaining settings that affect a container's process, in a form that can only be compared.
pub(super) fn process_settings(spec: &ServiceSpec) -> Value {
    // Every field is named, so that a new one does not compile until it is compared or listed here as irrelevant.
    let ContainerSpec {
        // A one-off task has its own.
        image: _,
        command: _,
        args: _,
        env: _,
        dir: _,
        user: _,
        tty: _,
        open_stdin: _,
        // These do not affect the process.
        healthcheck: _,
        isolation: _,
        stop_grace_period: _,
        // The callers compare these.
        labels: _,
        mounts: _,
        secrets: _,
        configs: _,
        hostname,
        groups,
        privileges,
        init,
        stop_signal,
        read_only,
        hosts,
        dns_config,
        sysctls,
        capability_add,
        capability_drop,
        ulimits,
        oom_score_adj,
    } = container(spec).cloned().unwrap_or_default();
    let limits = spec.task_template.resources.clone().unwrap_or_default().limits;
    json!([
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
    ])
}

/// Returns a comparable string for each mount that matters.
///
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
        } else if has_read_only_root || hides_part_of_another(mount, mounts) {
            described.insert(format!("anonymous {target:?}"));
        }
    }
    described
}

fn hides_part_of_another(mount: &Mount, mounts: &[Mount]) -> bool {
    mounts
        .iter()
        .any(|outer| !is_anonymous(outer) && is_below(mount, outer))
}
