//! Publishes cluster volumes to the nodes whose tasks use them, and unpublishes them afterwards.
//!
//! The scheduler decides which task gets which volume. Invariant: a single-node volume is attached to the next node
//! only after the previous node has unmounted it (or was removed from the swarm) and the plugin has detached it.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Availability, CsiVolume, Labels, NodeId, Publication, PublicationState, SecretOrConfigKind, Task, TaskState,
    Volume, VolumeOperation, VolumeScope, VolumeSharing,
};

use crate::names::node_name;
use crate::plan::{Plan, Step};
use crate::predicates::is_live;
use crate::store::{Tables, occupies};

/// Releases a volume from tasks that have exited, and stops the tasks of a drained volume.
#[must_use]
pub fn decide_users(tables: &Tables, volume: &Volume) -> Plan {
    let mut plan = Plan::default();
    for id in volume.users.keys().copied() {
        let Some(task) = tables.task(id).filter(|task| occupies(task)) else {
            plan.push(Step::Release {
                volume: volume.id,
                task: id,
            });
            continue;
        };
        if volume.spec.availability != Availability::Drain {
            continue;
        }
        if !task.is_leased() {
            plan.push(Step::SetObserved {
                task: id,
                state: TaskState::Rejected,
                message: "its volume is drained",
            });
        } else if is_live(task) {
            // A rejected task would count as stopped. Only the worker's report or the expiry of the lease proves that.
            plan.push(Step::SetDesired {
                task: id,
                state: TaskState::Shutdown,
            });
        }
    }
    plan
}

/// Starts publishing a volume to nodes that need it, and unpublishing it from nodes that do not.
#[must_use]
pub fn decide_publications(tables: &Tables, volume: &Volume) -> Plan {
    use PublicationState::{PendingNodeUnpublish, PendingPublish, PendingUnpublish, Published};
    let mut plan = Plan::default();
    let mut set_publication = |node, publication| {
        plan.push(Step::Attach {
            volume: volume.id,
            node,
            publication: Box::new(publication),
        })
    };
    let wanted: BTreeSet<NodeId> = volume.users.values().map(|user| user.node).collect();
    for (node, publication) in &volume.publications {
        let state = match publication.state {
            // The CSI controller may already be publishing it.
            PendingPublish if !wanted.contains(node) => PendingUnpublish,
            Published if !wanted.contains(node) => PendingNodeUnpublish,
            PendingNodeUnpublish if tables.node(*node).is_none() => PendingUnpublish,
            _ => continue,
        };
        set_publication(
            *node,
            Publication {
                state,
                ..publication.clone()
            },
        );
    }
    let may_publish = |node: &NodeId| !volume.publications.contains_key(node) && holder(volume, *node).is_none();
    for node in wanted.into_iter().filter(may_publish) {
        if let Some(plugin) = tables
            .node(node)
            .and_then(|node| node.description.csi_node(&volume.spec.driver))
        {
            let since = volume.meta.version;
            let node_handle = plugin.handle.clone();
            set_publication(
                node,
                Publication {
                    state: PendingPublish,
                    since,
                    node_handle,
                    context: Labels::new(),
                },
            );
        }
    }
    plan
}

/// Returns another node that must release the volume before this node can have it.
fn holder(volume: &Volume, node: NodeId) -> Option<NodeId> {
    let access = &volume.spec.access;
    let is_exclusive = access.scope == VolumeScope::Single || access.sharing == VolumeSharing::None;
    if !is_exclusive {
        return None;
    }
    volume.publications.keys().copied().find(|other| *other != node)
}

/// Returns the pending CSI controller operations. The operations for one volume may run in any order.
#[must_use]
pub fn controller_operations(tables: &Tables) -> Vec<(CsiVolume, VolumeOperation)> {
    let mut operations = Vec::new();
    for volume in tables.volumes() {
        for operation in pending_operations(volume) {
            operations.push((plugin_view(tables, volume), operation));
        }
    }
    operations
}

fn pending_operations(volume: &Volume) -> Vec<VolumeOperation> {
    // Create even a removed volume: it may be half created, and deleting it requires its handle.
    if volume.info.is_none() {
        return vec![VolumeOperation::Create];
    }
    if volume.removed && volume.publications.is_empty() {
        return vec![VolumeOperation::Delete];
    }
    let mut operations = Vec::new();
    for (&node, publication) in &volume.publications {
        let handle = publication.node_handle.clone();
        match publication.state {
            PublicationState::PendingPublish => operations.push(VolumeOperation::Publish { node, handle }),
            PublicationState::PendingUnpublish => operations.push(VolumeOperation::Unpublish { node, handle }),
            PublicationState::Published | PublicationState::PendingNodeUnpublish => {}
        }
    }
    operations
}

/// Returns the volume data that is passed to its plugin, including the secrets.
pub(crate) fn plugin_view(tables: &Tables, volume: &Volume) -> CsiVolume {
    let secret_data = |name: &str| {
        let secret = tables.secret_or_config_named(SecretOrConfigKind::Secret, name)?;
        Some(secret.spec.data.clone())
    };
    let secrets = volume
        .spec
        .secrets
        .iter()
        .filter_map(|(key, name)| Some((key.clone(), secret_data(name)?)))
        .collect();
    CsiVolume {
        id: volume.id,
        spec: volume.spec.clone(),
        info: volume.info.clone().unwrap_or_default(),
        secrets,
    }
}

/// Explains why an assigned task's volume is not published on its node yet. Returns the reason and a suggested fix.
pub(crate) fn publish_delay(tables: &Tables, task: &Task) -> Option<(String, String)> {
    let node = task.node?;
    let is_published = |volume: &Volume| {
        let publication = volume.publications.get(&node);
        publication.is_some_and(|publication| publication.state == PublicationState::Published)
    };
    let volume = tables.task_volumes(task).find(|volume| !is_published(volume))?;
    let name = &volume.spec.name;
    let driver = &volume.spec.driver;
    if !volume.error.is_empty() {
        let reason = format!("waiting for volume {name}: {}", volume.error);
        let fix = format!("check plugin {driver} on the leader's host");
        return Some((reason, fix));
    }
    if let Some(other) = holder(volume, node).map(|other| node_name(tables, other)) {
        let reason = format!("waiting for {other} to release volume {name}");
        let fix = format!("if {other} is permanently down: node rm --force {other}");
        return Some((reason, fix));
    }
    let reason = format!("waiting for plugin {driver} to attach volume {name}");
    Some((reason, String::new()))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{AT_MOST_ONE, Id, ServiceSpec, Timestamp, VolumeId, VolumeSpec, VolumeUse};

    use super::*;
    use crate::plan::tasks::sample_task;
    use crate::store::PendingState;

    #[test]
    fn a_drain_waits_for_a_leased_task_to_stop() {
        let mut pending = PendingState::new(Tables::default(), 1, Timestamp(1));
        let node = NodeId::from_random(1);
        let mut task = sample_task(pending.tables(), &ServiceSpec::default());
        task.node = Some(node);
        task.status.state = TaskState::Running;
        task.service_labels.insert(AT_MOST_ONE.to_owned(), "true".to_owned());
        pending.put(task.clone());
        let mut volume = Volume::new(VolumeId::from_random(1), VolumeSpec::default());
        volume.spec.availability = Availability::Drain;
        let user = VolumeUse {
            node,
            mounts: BTreeSet::new(),
            writes: true,
        };
        volume.users.insert(task.id, user);
        let stop = Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        };
        assert_eq!(decide_users(pending.tables(), &volume).steps, [stop]);

        task.desired = TaskState::Shutdown;
        pending.put(task);
        assert!(decide_users(pending.tables(), &volume).is_empty());
    }
}
