//! Brings cluster volumes to the nodes whose tasks have them, and takes them back.
//!
//! Leaves who has which to the scheduler. Invariant: a volume that one node may have at a time is attached to the next
//! only after the one before has unmounted it, or was removed from the swarm, and its plugin has detached it there.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Availability, Labels, NodeId, PayloadKind, Publication, PublicationState, Task, TaskState, Volume, VolumeBrief,
    VolumeOrder, VolumeScope, VolumeSharing,
};

use super::condition::node_name;
use super::plan::{Plan, Step};
use crate::store::{Tables, occupies};

/// Takes a volume from tasks that have ended, and ends those of one that is drained.
#[must_use]
pub fn decide_users(tables: &Tables, volume: &Volume) -> Plan {
    let mut plan = Plan::default();
    for task in volume.users.keys().copied() {
        if !tables.task(task).is_some_and(|task| occupies(task)) {
            plan.push(Step::Release { volume: volume.id, task });
        } else if volume.spec.availability == Availability::Drain {
            plan.push(Step::Observe { task, state: TaskState::Rejected, message: "its volume is drained" });
        }
    }
    plan
}

/// Begins the ways of a volume to nodes and back.
#[must_use]
pub fn decide_publications(tables: &Tables, volume: &Volume) -> Plan {
    use PublicationState::{PendingNodeUnpublish, PendingPublish, PendingUnpublish, Published};
    let mut plan = Plan::default();
    let mut lead =
        |node, publication| plan.push(Step::Attach { volume: volume.id, node, publication: Box::new(publication) });
    let wanted: BTreeSet<NodeId> = volume.users.values().map(|user| user.node).collect();
    for (node, publication) in &volume.publications {
        let state = match publication.state {
            // The controller may be at it.
            PendingPublish if !wanted.contains(node) => PendingUnpublish,
            Published if !wanted.contains(node) => PendingNodeUnpublish,
            PendingNodeUnpublish if tables.node(*node).is_none() => PendingUnpublish,
            _ => continue,
        };
        lead(*node, Publication { state, ..publication.clone() });
    }
    let may_come = |node: &NodeId| !volume.publications.contains_key(node) && holder(volume, *node).is_none();
    for node in wanted.into_iter().filter(may_come) {
        if let Some(plugin) = tables.node(node).and_then(|node| node.description.csi.get(&volume.spec.driver)) {
            let (since, node_handle) = (volume.meta.version, plugin.handle.clone());
            lead(node, Publication { state: PendingPublish, since, node_handle, context: Labels::new() });
        }
    }
    plan
}

/// Another node that must give the volume up before this one gets it.
fn holder(volume: &Volume, node: NodeId) -> Option<NodeId> {
    let access = &volume.spec.access;
    let is_exclusive = access.scope == VolumeScope::Single || access.sharing == VolumeSharing::None;
    volume.publications.keys().copied().find(|other| is_exclusive && *other != node)
}

/// What controllers are to do. Of several orders for one volume, each may be carried out first.
#[must_use]
pub fn orders(tables: &Tables) -> Vec<(VolumeBrief, VolumeOrder)> {
    let of_node = |(node, publication): (&NodeId, &Publication)| {
        let (node, handle) = (*node, publication.node_handle.clone());
        match publication.state {
            PublicationState::PendingPublish => Some(VolumeOrder::Publish { node, handle }),
            PublicationState::PendingUnpublish => Some(VolumeOrder::Unpublish { node, handle }),
            PublicationState::Published | PublicationState::PendingNodeUnpublish => None,
        }
    };
    let of_volume = |volume: &Volume| match volume.info {
        // Also of one that is removed: it may be half made, and only its handle has it deleted.
        None => vec![VolumeOrder::Create],
        Some(_) if volume.removed && volume.publications.is_empty() => vec![VolumeOrder::Delete],
        Some(_) => volume.publications.iter().filter_map(of_node).collect(),
    };
    tables.volumes().flat_map(|it| of_volume(it).into_iter().map(|order| (brief(tables, it), order))).collect()
}

/// What its plugin is told of a volume.
pub(crate) fn brief(tables: &Tables, volume: &Volume) -> VolumeBrief {
    let data = |name: &str| Some(tables.payload_named(PayloadKind::Secret, name)?.spec.data.clone());
    let secrets = volume.spec.secrets.iter().filter_map(|(key, name)| Some((key.clone(), data(name)?))).collect();
    VolumeBrief { id: volume.id, spec: volume.spec.clone(), info: volume.info.clone().unwrap_or_default(), secrets }
}

/// Why a volume of a placed task is not on its node yet, and what helps.
pub(crate) fn delay(tables: &Tables, task: &Task) -> Option<(String, String)> {
    let node = task.node?;
    let is_there = |it: &Volume| it.publications.get(&node).is_some_and(|it| it.state == PublicationState::Published);
    let volume = tables.task_volumes(task).find(|volume| !is_there(volume))?;
    let (name, driver) = (&volume.spec.name, &volume.spec.driver);
    Some(match holder(volume, node).map(|other| node_name(tables, other)) {
        _ if !volume.error.is_empty() => (
            format!("waits for volume {name}: {}", volume.error),
            format!("see to plugin {driver} on the leader's host"),
        ),
        Some(other) => (
            format!("waits for {other} to give up volume {name}"),
            format!("if {other} is off for good: node rm --force {other}"),
        ),
        None => (format!("waits for plugin {driver} to attach volume {name}"), String::new()),
    })
}
