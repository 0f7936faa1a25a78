//! Detects when one task blocks another by holding a resource that they cannot share.
//!
//! Throughout, `task` is an update's new task, and `holder` is the active task of the same service that it replaces.
//! The holder is therefore among the service's tasks on its node. Each function serves one decision:
//!
//! - [`exclusive_conflict`]: must a start-first update stop the holder first after all? That causes downtime, so only
//!   resources that the two can never share count. Capacity does not, including a node's limit on volumes.
//! - [`capacity_conflict`]: why does a start-first update wait? It blames CPU or memory, so it reports nothing while a
//!   volume is in the way too.
//! - [`fits_after`]: may a stop-first update stop the holder? Everything that the holder releases counts, including its
//!   share of a node's limit on volumes.

use shoal_proto::model::{GenericAmount, Node, PortConfig, Task};
use shoal_syntax::human::counted;

use super::candidate::Candidate;
use super::filter::rejections;
use super::filter_reasons::FilterReason;
use super::units::{Cpus, Mebibytes};
use super::volume_affinity::VolumeAffinity;
use super::volumes::ObstacleCause;
use crate::store::{Tables, occupies};

/// Describes the exclusive resource that `holder` holds and `task` needs, if that is all that keeps `task` off the
/// holder's node.
pub(crate) fn exclusive_conflict(tables: &Tables, task: &Task, holder: &Task) -> Option<String> {
    let node = tables.node(holder.node?)?;
    let candidate = Candidate::for_service(tables, node, task.service);
    let first_rejection = rejections(task, &candidate).next()?;
    let is_only_obstacle = rejections(task, &candidate).all(|reason| is_caused_by(tables, &reason, holder));
    is_only_obstacle.then(|| first_rejection.detail())
}

/// Returns whether the rejection is about an exclusive resource that `holder` releases when it stops.
fn is_caused_by(tables: &Tables, reason: &FilterReason<'_>, holder: &Task) -> bool {
    match *reason {
        FilterReason::HostPort { protocol, port } => {
            let is_same_port = |config: &PortConfig| config.protocol == protocol && config.published_port == port;
            holder.host_ports.iter().any(is_same_port)
        }
        FilterReason::MaxReplicas { limit, current } => {
            let without_holder = current.saturating_sub(1);
            without_holder < limit
        }
        FilterReason::Generic { kind, needed, free, .. } => {
            free + holder.generic.get(kind).map_or(0, GenericAmount::count) >= needed
        }
        FilterReason::NamedGeneric { kind, name, .. } => {
            matches!(holder.generic.get(kind), Some(GenericAmount::Names(names)) if names.contains(name))
        }
        FilterReason::Volume(obstacle) => {
            obstacle.cause == ObstacleCause::InUse && tables.task_volumes(holder).next().is_some()
        }
        _ => false,
    }
}

/// Describes the CPU or memory that `task` lacks on the holder's node, if it would fit once `holder` is gone. This is
/// no reason to stop `holder` first, because capacity may free up soon.
pub(crate) fn capacity_conflict(tables: &Tables, task: &Task, holder: &Task) -> Option<String> {
    if !occupies(holder) {
        return None;
    }
    let node = tables.node(holder.node?)?;
    let load = tables.load(node.id);
    let lacking = rejections(task, &Candidate::new(tables, node, Some(&load))).find_map(|reason| match reason {
        FilterReason::Cpus { needed, free, .. } => Some(counted(Cpus(needed - free), "CPU")),
        FilterReason::Memory { needed, free, .. } => {
            const MEBIBYTE: i64 = 1 << 20;
            let rounded_up = needed - free + MEBIBYTE - 1;
            Some(format!("{} of memory", Mebibytes(rounded_up)))
        }
        _ => None,
    })?;
    let without_holder = candidate_without(tables, holder, node);
    rejections(task, &without_holder).next().is_none().then_some(lacking)
}

/// Returns whether `task` could be placed once `holder`, which it replaces, has stopped.
pub(crate) fn fits_after(tables: &Tables, task: &Task, holder: &Task) -> bool {
    // A move places the slot's tasks by its own rules.
    if tables.move_holding(holder).is_some() {
        return true;
    }
    let fits = |node: &Node| fits_without(tables, task, holder, node);
    let holder_node = holder.node.and_then(|node| tables.node(node));
    // Slot number 0 marks a global service's task, which can run only on the holder's node.
    if task.slot == 0 {
        return holder_node.is_some_and(|node| fits(node));
    }
    match VolumeAffinity::for_task(tables, task) {
        VolumeAffinity::Node(data) if data.is_required => fits(data.node),
        // A remedy means that the user must act, so stopping the holder would not help.
        VolumeAffinity::Blocked { remedy, .. } if !remedy.is_empty() => false,
        VolumeAffinity::Anywhere | VolumeAffinity::Node(_) | VolumeAffinity::Blocked { .. } => {
            holder_node.is_some_and(|node| fits(node)) || tables.nodes().any(|node| fits(node))
        }
    }
}

/// Returns whether `task` would fit on the node if `holder` had stopped.
fn fits_without(tables: &Tables, task: &Task, holder: &Task, node: &Node) -> bool {
    let candidate = candidate_without(tables, holder, node);
    // The holder releases its cluster volumes when it stops. That does not help if a volume is missing or unusable.
    rejections(task, &candidate).all(|reason| {
        let FilterReason::Volume(obstacle) = reason else {
            return false;
        };
        holder.has_cluster_volumes() && matches!(obstacle.cause, ObstacleCause::InUse | ObstacleCause::NodeFull)
    })
}

/// Returns the node without the holder's load and replica. Its cluster volumes still count as used.
fn candidate_without<'a>(tables: &'a Tables, holder: &Task, node: &'a Node) -> Candidate<'a> {
    let mut candidate = Candidate::for_service(tables, node, holder.service);
    if holder.node == Some(node.id) {
        candidate.load.to_mut().subtract(holder);
        candidate.service_tasks = candidate.service_tasks.saturating_sub(1);
    }
    candidate
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Availability, Id, Mount, MountKind, NodeId, NodeState, Role, ServiceSpec, Timestamp};

    use super::*;
    use crate::plan::tasks::sample_task;
    use crate::store::new_node;

    #[test]
    fn stopping_a_task_does_not_provide_a_missing_cluster_volume() {
        let tables = Tables::default();
        let mut node = new_node(NodeId::from_random(1), Role::Worker, Availability::Active, Timestamp(1));
        node.status.state = NodeState::Ready;
        node.description.format_version = shoal_proto::format::FormatVersion::CURRENT;
        let mounting = |source: &str| {
            let mut spec = ServiceSpec::default();
            let kind = MountKind::Cluster {
                source: source.to_owned(),
            };
            spec.task.container.mounts.push(Mount::new(kind, "/data"));
            sample_task(&tables, &spec)
        };
        let holder = mounting("data");
        let without_volume = sample_task(&tables, &ServiceSpec::default());
        assert!(fits_without(&tables, &without_volume, &holder, &node));
        assert!(!fits_without(&tables, &mounting("missing"), &holder, &node));
    }
}
