//! Detects when one task blocks another by holding a resource that they cannot share.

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
    let is_due_to_holder = |reason: &FilterReason<'_>| match *reason {
        FilterReason::HostPort { protocol, port } => {
            let is_same_port = |config: &PortConfig| config.protocol == protocol && config.published_port == port;
            holder.host_ports.iter().any(is_same_port)
        }
        FilterReason::MaxReplicas { limit, current } => current <= limit,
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
    };
    let first_rejection = rejections(task, &candidate).next()?;
    rejections(task, &candidate)
        .all(|reason| is_due_to_holder(&reason))
        .then(|| first_rejection.detail())
}

/// Describes the CPU or memory that `task` lacks on the holder's node, if it would fit once `holder` is gone. This is
/// no reason to stop `holder` first, because capacity may free up soon.
pub(crate) fn capacity_conflict(tables: &Tables, task: &Task, holder: &Task) -> Option<String> {
    if !occupies(holder) {
        return None;
    }
    let node = tables.node(holder.node?)?;
    let mut load = tables.load(node.id);
    let lacking = rejections(task, &Candidate::new(tables, node, Some(&load))).find_map(|reason| match reason {
        FilterReason::Cpus { needed, free, .. } => Some(counted(Cpus(needed - free), "CPU")),
        FilterReason::Memory { needed, free, .. } => {
            let rounded_up = needed - free + (1 << 20) - 1;
            Some(format!("{} of memory", Mebibytes(rounded_up)))
        }
        _ => None,
    })?;
    load.subtract(holder);
    let mut without_holder = Candidate::new(tables, node, Some(&load));
    without_holder.service_tasks = tables.active_on(task.service, node.id).saturating_sub(1);
    rejections(task, &without_holder).next().is_none().then_some(lacking)
}

/// Returns whether `task` could be placed once `holder`, which it replaces, has stopped.
pub(crate) fn fits_after(tables: &Tables, task: &Task, holder: &Task) -> bool {
    let fits = |node: &Node| {
        let mut load = tables.load(node.id);
        let mut service_tasks = tables.active_on(task.service, node.id);
        if holder.node == Some(node.id) {
            load.subtract(holder);
            service_tasks = service_tasks.saturating_sub(1);
        }
        let candidate = Candidate {
            service_tasks,
            ..Candidate::new(tables, node, Some(&load))
        };
        // A rejection for cluster volumes is ignored if the holder has some, because it releases them when it stops.
        rejections(task, &candidate)
            .all(|reason| matches!(reason, FilterReason::Volume(_)) && holder.has_cluster_volumes())
    };
    let fits_in_place = || {
        holder
            .node
            .and_then(|node| tables.node(node))
            .is_some_and(|node| fits(node))
    };
    match VolumeAffinity::for_task(tables, task) {
        // A move places the slot's tasks by its own rules.
        _ if tables.move_holding(holder).is_some() => true,
        // Slot number 0 marks a global service's task, which can run only on the holder's node.
        _ if task.slot == 0 => fits_in_place(),
        VolumeAffinity::Node(data) if data.is_required => fits(data.node),
        // A remedy means that the user must act, so stopping the holder would not help.
        VolumeAffinity::Blocked { remedy, .. } if !remedy.is_empty() => false,
        VolumeAffinity::Anywhere | VolumeAffinity::Node(_) | VolumeAffinity::Blocked { .. } => {
            fits_in_place() || tables.nodes().any(|node| fits(node))
        }
    }
}
