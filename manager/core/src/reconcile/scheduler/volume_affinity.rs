//! Keeps a slot on the node whose local volume its previous task wrote to.
//!
//! Volumes of the `local` driver stay on the node where they were created, so a replacement prefers that node. If each
//! slot has its own volume, or the service sets the label, the replacement waits for that node instead of starting with
//! an empty volume. Volumes that are available everywhere, such as NFS shares, create no affinity.
//!
//! A move that holds the slot overrides all this: the task may run only on the move's home, even if that is drained.

use shoal_proto::model::{
    Mount, MountKind, Move, MovePhase, MoveSubject, Node, NodeId, Service, Task, TaskSpec, TaskState,
};

use super::filter_reasons::FilterReason;
use super::volume_name;
use crate::reconcile::constraint::display_name;
use crate::reconcile::predicates::{accepts_tasks, is_stopped, is_stopping, node_name};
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
    /// The move that holds the slot.
    held_by: Option<&'a Move>,
}

impl<'a> VolumeAffinity<'a> {
    /// Returns the affinity of an unassigned task, or `None` if no node has data for it.
    pub(super) fn for_task(tables: &'a Tables, task: &'a Task) -> Option<Self> {
        let service = tables.service(task.service)?;
        if let Some(object) = tables.move_holding(task)
            && let MoveSubject::Task { volumes, .. } = &object.subject
        {
            let (node, volume) = (tables.node(object.home)?, volumes.join(", "));
            return Some(Self { node, is_required: true, volume, service: &service.spec.name, held_by: Some(object) });
        }
        let volume = persistent_local_volume(&task.spec)?;
        let mut before = tables.slot_tasks((task.service, Slot::of(task))).into_iter().rev();
        let before = before.find(|other| {
            let has_run = other.id != task.id && other.status.running_since().is_some();
            has_run && persistent_local_volume(&other.spec).is_some_and(|written| written == volume)
        })?;
        // The data is lost if its node has left the swarm.
        let node = tables.node(before.node?)?;
        let volume = volume_name(task, &node.description, volume);
        let is_required = waits_for_data(service, &task.spec);
        Some(Self { node, is_required, volume, service: &service.spec.name, held_by: None })
    }

    /// Explains why a move keeps the task from being placed at all, if it does.
    pub(super) fn wait_for_move(&self, tables: &Tables, task: &Task) -> Option<String> {
        let (object, volume) = (self.held_by?, &self.volume);
        let tasks = tables.slot_tasks((task.service, Slot::of(task)));
        let is_in_use = tasks.iter().any(|other| !is_stopped(tables, other));
        let is_fenced = object.phase.is_outcome() && object.awaits(object.home);
        if object.phase == MovePhase::Stopping || (is_in_use && object.phase < MovePhase::Stopping) {
            Some(format!("its volume {volume} is being moved to {}", node_name(tables, object.target)))
        } else if is_in_use {
            Some(self.explain("another task of its slot has not stopped"))
        } else {
            is_fenced.then(|| self.explain("that node has not cleaned up after a move"))
        }
    }

    /// Explains why the task must not start yet if an earlier one is still stopping on its volume. That happens when a
    /// node returns whose task was given up.
    pub(super) fn wait_for_stop(&self, tables: &Tables, task: &Task) -> Option<String> {
        if task.desired <= TaskState::Ready || !accepts_tasks(self.node) {
            return None;
        }
        let mut tasks = tables.slot_tasks((task.service, Slot::of(task))).into_iter();
        let earlier = tasks.find(|other| other.node == Some(self.node.id) && is_stopping(tables, other))?;
        Some(format!(
            "its volume {} is on {}: waiting for task {} to stop",
            self.volume,
            display_name(self.node),
            earlier.id
        ))
    }

    /// Returns whether the task goes to its node despite this rejection. A failed move restarts what it stopped.
    pub(super) fn overrides(&self, reason: &FilterReason<'_>) -> bool {
        self.held_by.is_some() && matches!(reason, FilterReason::Drained | FilterReason::Paused)
    }

    /// Explains why the task is unassigned, given the reasons why its node was rejected.
    pub(super) fn explain(&self, reasons: &str) -> String {
        let (volume, node) = (&self.volume, display_name(self.node));
        if let Some(object) = self.held_by.filter(|object| !object.phase.is_outcome()) {
            return format!("its volume {volume} is on {node}: {reasons}; move {} is in progress", object.id);
        }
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
    let written = local_volumes(spec).filter(|(_, mount)| !mount.read_only);
    written.map(|(name, _)| name).min_by_key(|name| !is_per_slot(name))
}

/// Returns the mounts of the local volumes that outlive a task, each with the volume's unexpanded name.
pub(crate) fn local_volumes(spec: &TaskSpec) -> impl Iterator<Item = (&str, &Mount)> {
    let named = spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Volume { source, .. } if !source.is_empty() && is_host_local(mount) => {
            Some((source.as_str(), mount))
        }
        _ => None,
    });
    named.filter(|(name, _)| !name.contains(".Task.ID") && !name.contains(".Task.Name"))
}

/// Returns the node that has the data for an unassigned task.
pub(crate) fn data_node(tables: &Tables, task: &Task) -> Option<NodeId> {
    VolumeAffinity::for_task(tables, task).map(|affinity| affinity.node.id)
}

/// Returns whether the user has allowed the service's tasks to start without their local data, or they have none.
pub(crate) fn may_leave_data(service: &Service) -> bool {
    service.spec.labels.get(WAIT_FOR_VOLUMES).is_some_and(|value| value != "true")
        || persistent_local_volume(&service.spec.task).is_none()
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
