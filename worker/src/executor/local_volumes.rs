//! Keeps a task from starting on a local volume that is missing, has been replaced or is not mounted.

use shoal_proto::model::{AssignmentSet, MountKind, Task};
use shoal_volume::{VolumeError, Volumes};
use shoal_worker_core::{Failure, FailureKind};

use super::failure::temporary;

/// Returns the names of the task's volumes of which the managers have a record.
pub(super) fn recorded_names(task: &Task, assignments: &AssignmentSet) -> Vec<String> {
    let names = task.spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Volume { source, .. } => Some(source),
        MountKind::Bind { .. } | MountKind::Tmpfs { .. } | MountKind::Cluster { .. } | MountKind::Image { .. } => None,
    });
    names
        .filter(|name| assignments.local_volumes.contains_key(*name))
        .cloned()
        .collect()
}

/// Compares these volumes with the managers' records. A difference is a [`FailureKind::Early`] failure, so the task
/// waits instead of failing. It examines every volume even after a difference, because `identify` also updates what the
/// node reports to the managers. It blocks on the file system.
pub(super) fn check(volumes: &Volumes, names: &[String], assignments: &AssignmentSet) -> Result<(), Failure> {
    let mut result = Ok(());
    for name in names {
        let recorded = assignments.local_volumes[name];
        let found = match volumes.identify(name) {
            Ok(found) => found,
            Err(VolumeError::NotFound(_)) => None,
            Err(error) if recorded.identity.is_some() => return Err(temporary(&error)),
            // No identity is recorded, so there is nothing to compare. The engine reports this error when it creates
            // the container.
            Err(_) => continue,
        };
        if let Some(fault) = recorded.fault(found) {
            let message = format!("volume {name} {fault}: the task waits for its data; see 'shoal explain'");
            result = Err(Failure {
                message,
                kind: FailureKind::Early,
            });
        }
    }
    result
}
