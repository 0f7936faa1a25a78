//! Warns of bind mounts that a failover or a restore would not bring to another node.

use std::path::Path;

use shoal_api::types::ServiceSpec;
use shoal_compose::Stack;
use shoal_syntax::label::{BACKUP_TO, HOME_PATHS_ON, SNAPSHOT_BINDS, SNAPSHOT_SKIP, STANDBY};

use super::ties::is_written;
use crate::facts::Input;
use crate::path_kinds::may_hold_data;
use crate::spec::{binds, source_path};

/// Returns a warning for each read-only bind mount that the service would lack after a recovery on another node.
///
/// The managers apply the same rule when a recovery happens, and they also report the writable paths.
pub(crate) fn warn_of_uncopied(spec: &ServiceSpec, input: Input<'_>) -> Vec<String> {
    let has_paths_on_one_node = spec.labels.contains_key(HOME_PATHS_ON);
    if !has_paths_on_one_node || !can_be_recovered(input.stack) {
        return Vec::new();
    }
    let listed = listed_paths(spec);
    let mut warnings = Vec::new();
    for mount in binds(spec).filter(|mount| mount.read_only) {
        let path = source_path(mount);
        let is_listed = listed.contains(&path.as_path()) || listed.contains(&Path::new(&mount.target));
        if may_hold_data(&path, input.disk) && !is_listed && !is_written(&path, input.stack) {
            warnings.push(format!(
                "WARNING: after a failover or a restore on another node, {} would read that node's {}: list {} in its \
                 label {SNAPSHOT_SKIP} if every node has it or another project writes to it, or else in {SNAPSHOT_BINDS}, \
                 with which a restore also replaces it",
                spec.name,
                path.display(),
                mount.target
            ));
        }
    }
    warnings
}

/// Returns whether any service of the stack has a standby copy or backups.
fn can_be_recovered(stack: &Stack) -> bool {
    stack.services.iter().any(|service| {
        let labels = &service.spec.labels;
        labels.contains_key(STANDBY) || labels.contains_key(BACKUP_TO)
    })
}

/// Returns the paths that the user has already included in the service's snapshots, or excluded from them.
fn listed_paths(spec: &ServiceSpec) -> Vec<&Path> {
    let mut paths = Vec::new();
    for label in [SNAPSHOT_BINDS, SNAPSHOT_SKIP] {
        if let Some(list) = spec.labels.get(label) {
            paths.extend(list.split(',').map(|path| Path::new(path.trim())));
        }
    }
    paths
}
