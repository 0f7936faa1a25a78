//! Where a slot's data is: on the host whose volumes the task before wrote into.
//!
//! Volumes of the driver `local` stay where they are made. So a successor goes there when it can; and where each slot has a
//! volume of its own, or the service says so, it waits for that host rather than begin with an empty one. Volumes that are
//! found anywhere, such as shares of NFS, bind nobody.

use shoal_proto::model::{Mount, MountKind, Node, Service, Task, TaskSpec};

use super::volume_name;
use crate::deciders::constraint::name_of;
use crate::store::{Slot, Tables};

/// The label of a service that says whether its tasks wait for the host that has their volumes: `true` or `false`.
pub(crate) const WAIT_FOR_VOLUMES: &str = "shoal.wait-for-volumes";

/// The host that has a task's data.
#[derive(Debug)]
pub(super) struct Home<'a> {
    pub(super) node: &'a Node,
    /// The task goes there or nowhere.
    pub(super) binds: bool,
    volume: String,
    /// Its name.
    service: &'a str,
}

impl<'a> Home<'a> {
    /// Of a task that has no node yet; `None`: it has no data anywhere.
    pub(super) fn of(tables: &'a Tables, task: &'a Task) -> Option<Self> {
        let volume = own_volume(&task.spec)?;
        let service = tables.service(task.service)?;
        let mut before = tables.slot_tasks((task.service, Slot::of(task))).into_iter().rev();
        let before = before.find(|other| {
            let has_run = other.id != task.id && other.status.running_since().is_some();
            has_run && own_volume(&other.spec).is_some_and(|written| written == volume)
        })?;
        // Data goes with a host that has left the swarm.
        let node = tables.node(before.node?)?;
        let volume = volume_name(task, &node.description, volume);
        Some(Self { node, binds: waits_for_data(service, &task.spec), volume, service: &service.spec.name })
    }

    /// Why the task has no host yet, given what its own has against it.
    pub(super) fn explain(&self, refusals: &str) -> String {
        let (volume, node) = (&self.volume, name_of(self.node));
        format!(
            "its volume {volume} is on {node}: {refusals}; to let it begin elsewhere with an empty one: service update \
             --label-add {WAIT_FOR_VOLUMES}=false {}",
            self.service
        )
    }
}

/// Whether a task has left data on its host that the next of its slot wants.
pub(crate) fn has_left_data(task: &Task) -> bool {
    task.status.running_since().is_some() && own_volume(&task.spec).is_some()
}

/// A volume of its host that such a task writes into and the next one finds again, as its spec names it: its slot's own, if
/// it has one.
fn own_volume(spec: &TaskSpec) -> Option<&str> {
    let written = spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Volume { source, .. } if !source.is_empty() && !mount.read_only && is_of_host(mount) => {
            Some(source.as_str())
        }
        _ => None,
    });
    let lasting = written.filter(|name| !name.contains(".Task.ID") && !name.contains(".Task.Name"));
    lasting.min_by_key(|name| !is_of_slot(name))
}

fn is_of_slot(volume: &str) -> bool {
    volume.contains(".Task.Slot")
}

/// Whether a mount is of a volume that one host has alone.
pub(crate) fn is_of_host(mount: &Mount) -> bool {
    let MountKind::Volume { options, .. } = &mount.kind else { return false };
    matches!(options.driver.as_str(), "" | "local") && !options.driver_options.contains_key("type")
}

/// Whether such tasks wait for the host that has their data.
pub(crate) fn waits_for_data(service: &Service, spec: &TaskSpec) -> bool {
    match service.spec.labels.get(WAIT_FOR_VOLUMES).map(String::as_str) {
        Some(word) => word == "true",
        // Whose volumes are named by slot has data that others can't do without.
        None => own_volume(spec).is_some_and(is_of_slot),
    }
}
