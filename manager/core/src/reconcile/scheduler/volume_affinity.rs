//! Keeps a slot on the node whose local volume its previous task wrote to.
//!
//! Volumes of the `local` driver stay on the node where they were created, so a replacement prefers that node. If each
//! slot has its own volume, or the service sets the label, the replacement waits for that node instead of starting with
//! an empty volume. Volumes that are available everywhere, such as NFS shares, create no affinity.

use shoal_proto::model::{Mount, MountKind, Node, Service, Task, TaskSpec};

use super::volume_name;
use crate::reconcile::constraint::display_name;
use crate::store::{Slot, Tables};

/// The service label that sets whether tasks wait for the node that has their volumes: `true` or `false`.
pub(crate) const WAIT_FOR_VOLUMES: &str = "shoal.wait-for-volumes";

/// The node that has a task's data.
#[derive(Debug)]
pub(super) struct VolumeAffinity<'a> {
    pub(super) node: &'a Node,
    /// The task must run on this node.
    pub(super) is_required: bool,
    volume: String,
    /// The service's name.
    service: &'a str,
}

impl<'a> VolumeAffinity<'a> {
    /// Returns the affinity of an unassigned task, or `None` if no node has data for it.
    pub(super) fn for_task(tables: &'a Tables, task: &'a Task) -> Option<Self> {
        let volume = persistent_local_volume(&task.spec)?;
        let service = tables.service(task.service)?;
        let mut before = tables.slot_tasks((task.service, Slot::of(task))).into_iter().rev();
        let before = before.find(|other| {
            let has_run = other.id != task.id && other.status.running_since().is_some();
            has_run && persistent_local_volume(&other.spec).is_some_and(|written| written == volume)
        })?;
        // The data is lost if its node has left the swarm.
        let node = tables.node(before.node?)?;
        let volume = volume_name(task, &node.description, volume);
        Some(Self { node, is_required: waits_for_data(service, &task.spec), volume, service: &service.spec.name })
    }

    /// Explains why the task is unassigned, given the reasons why its node was rejected.
    pub(super) fn explain(&self, reasons: &str) -> String {
        let (volume, node) = (&self.volume, display_name(self.node));
        format!(
            "its volume {volume} is on {node}: {reasons}; to start it elsewhere with an empty volume: service update --label-add {WAIT_FOR_VOLUMES}=false {}",
            self.service
        )
    }
}

/// Returns whether the task may have written local data that the next task in its slot needs.
pub(crate) fn has_left_data(task: &Task) -> bool {
    task.status.running_since().is_some() && persistent_local_volume(&task.spec).is_some()
}

/// Returns the unexpanded name of a writable local volume that the next task in the slot would reuse. A per-slot volume
/// is preferred.
fn persistent_local_volume(spec: &TaskSpec) -> Option<&str> {
    let written = spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Volume { source, .. } if !source.is_empty() && !mount.read_only && is_host_local(mount) => {
            Some(source.as_str())
        }
        _ => None,
    });
    let persistent = written.filter(|name| !name.contains(".Task.ID") && !name.contains(".Task.Name"));
    persistent.min_by_key(|name| !is_per_slot(name))
}

fn is_per_slot(volume: &str) -> bool {
    volume.contains(".Task.Slot")
}

/// Returns whether the mount is a volume that exists only on one host.
pub(crate) fn is_host_local(mount: &Mount) -> bool {
    let MountKind::Volume { options, .. } = &mount.kind else { return false };
    matches!(options.driver.as_str(), "" | "local") && !options.driver_options.contains_key("type")
}

/// Returns whether tasks with this spec wait for the node that has their data.
pub(crate) fn waits_for_data(service: &Service, spec: &TaskSpec) -> bool {
    match service.spec.labels.get(WAIT_FOR_VOLUMES).map(String::as_str) {
        Some(value) => value == "true",
        // A per-slot volume holds data that the task cannot do without.
        None => persistent_local_volume(spec).is_some_and(is_per_slot),
    }
}
