//! Assigns tasks to nodes. Filters determine where a task may run. It then goes to the node with the fewest tasks of
//! its service, and after that the fewest tasks overall.
//!
//! Tasks of the same service version are placed as a batch. Each placement counts against the node immediately. A task
//! that fits nowhere reports which filters rejected how many nodes, and why.

mod candidate;
mod conflicts;
mod filter;
mod filter_reasons;
mod filter_results;
mod handover;
mod home;
mod known_rejections;
mod move_target;
mod node_set;
mod rebalance;
mod requirements;
mod split_data;
mod spread;
#[cfg(test)]
mod tests;
mod units;
mod volume_affinity;
mod volumes;

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;

use shoal_proto::model::{NodeId, Task, TaskReason, Timestamp};

use super::compose::predecessor;
use super::isolation;
use super::leader_cache::LeaderCache;
use crate::limits::PLAN_STEPS;
use crate::names::task_name;
use crate::plan::{Plan, Step};
use crate::store::Tables;
use crate::store::mounts::has_local_volumes;
use crate::volumes::lost_placement::can_collide;

use handover::FormerWriters;
use node_set::NodeSet;
use volume_affinity::{VolumeAffinity, lacks_home};

pub(crate) use conflicts::{capacity_conflict, exclusive_conflict, fits_after};
pub(crate) use filter::has_room_for;
pub(crate) use filter_results::evaluate_filters;
pub(crate) use home::{NoHome, Occasion, can_host, choose_home};
pub use known_rejections::KnownRejections;
pub(crate) use move_target::{MoveTargets, check_room};
pub(crate) use rebalance::is_refilling;
pub use rebalance::{is_rebalance_enabled, rebalance};
pub(crate) use spread::label_value;
pub(crate) use volume_affinity::is_pinned_by_data;
pub(crate) use volumes::chosen_volumes;

/// Schedules pending tasks until the plan is full. At most one task with cluster volumes is placed per pass, because
/// its volume claims are known only after the step is executed, which triggers the next pass.
#[must_use]
pub fn decide(tables: &Tables, cache: &LeaderCache, now: Timestamp) -> Plan {
    decide_next(tables, cache, now, &mut KnownRejections::default())
}

/// Like [`decide`], for one of a series of passes. `known` is left empty unless the plan is full.
#[must_use]
pub fn decide_next(tables: &Tables, cache: &LeaderCache, now: Timestamp, known: &mut KnownRejections) -> Plan {
    let mut previous = std::mem::take(known);
    let mut plan = Plan::default();
    if tables.unplaced_tasks().next().is_none() {
        return plan;
    }
    let mut node_set = NodeSet::new(tables);
    node_set.recall(&mut previous);
    let mut volume_task_placed = false;
    let mut taken_over = BTreeSet::new();
    let former_writers = FormerWriters::new(tables);
    for task in tables.preassigned_tasks() {
        if is_refused_in_drill(tables, task, &mut plan) || awaits_handover(&former_writers, task, &mut plan) {
            continue;
        }
        if !task.has_cluster_volumes() {
            confirm_preassigned(task, &mut node_set, &mut plan);
        } else if !volume_task_placed {
            volume_task_placed = plan.assigns_any(|plan| confirm_preassigned(task, &mut node_set, plan));
        }
    }
    let mut waiting = tables.unassigned_tasks().peekable();
    while !plan.is_full()
        && let Some(first) = waiting.next()
    {
        let service = first.service;
        let version = first.spec_version;
        let mut tasks = take_batch(first, &mut waiting);
        tasks.retain(|task| !is_refused_in_drill(tables, task, &mut plan));
        tasks.retain(|task| !awaits_handover(&former_writers, task, &mut plan));
        node_set.select_service(tables, service, &cache.failures(service, version, now));
        if first.has_cluster_volumes() {
            if !volume_task_placed {
                volume_task_placed = place_one_volume_task(tables, &tasks, &mut node_set, &mut taken_over, &mut plan);
            }
            continue;
        }
        // Each rule in turn removes the tasks that it has dealt with. `place` spreads the rest over the nodes.
        tasks.retain(|task| !place_with_data(tables, task, &mut node_set, &mut taken_over, &mut plan));
        tasks.retain(|task| !place_with_files(tables, task, &mut node_set, &mut plan));
        tasks.retain(|task| !place_woken(tables, task, &mut node_set, &mut plan));
        tasks.retain(|task| !place_rebalanced(tables, task, &mut node_set, now, &mut plan));
        if can_collide(tables, first) {
            for task in tasks {
                place(&[task], &mut node_set, &mut plan);
            }
        } else {
            place(&tasks, &mut node_set, &mut plan);
        }
    }
    if plan.is_full() {
        *known = node_set.into_rejections();
    }
    plan
}

/// Returns `first` and the tasks that follow it with the same service and spec version, as many as fit in a plan.
fn take_batch<'a>(
    first: &'a Arc<Task>,
    waiting: &mut Peekable<impl Iterator<Item = &'a Arc<Task>>>,
) -> Vec<&'a Arc<Task>> {
    let is_same_version = |next: &Task| next.service == first.service && next.spec_version == first.spec_version;
    let mut tasks = vec![first];
    while tasks.len() < PLAN_STEPS
        && let Some(next) = waiting.next_if(|next| is_same_version(next))
    {
        tasks.push(next);
    }
    tasks
}

/// Tries tasks with cluster volumes in turn, and stops at the first that gets a node. Returns whether one did.
fn place_one_volume_task<'a>(
    tables: &'a Tables,
    tasks: &[&'a Arc<Task>],
    node_set: &mut NodeSet<'a>,
    taken_over: &mut BTreeSet<String>,
    plan: &mut Plan,
) -> bool {
    for &task in tasks {
        let is_placed = plan.assigns_any(|plan| {
            let is_handled = place_with_data(tables, task, node_set, taken_over, plan);
            if !is_handled {
                place_with_cluster_volumes(tables, task, node_set, plan);
            }
        });
        if is_placed {
            return true;
        }
    }
    false
}

/// Keeps a task pending if the swarm is a drill and the task could reach the outside. Returns whether it does.
fn is_refused_in_drill(tables: &Tables, task: &Task, plan: &mut Plan) -> bool {
    let Some(error) = isolation::refusal(tables, &task.spec) else {
        return false;
    };
    set_error(task, TaskReason::Isolation, &error, plan);
    true
}

/// A service may replace another that uses the same data. This makes the new service's task wait until the old
/// service's tasks have stopped writing. Returns whether it waits.
fn awaits_handover(former_writers: &FormerWriters<'_>, task: &Task, plan: &mut Plan) -> bool {
    let Some(writer) = former_writers.blocking_task(task) else {
        return false;
    };
    let error = format!(
        "waiting for task {} to stop, because it writes to the same data",
        writer.id
    );
    set_error(task, TaskReason::LocalVolume, &error, plan);
    true
}

/// Confirms that a global service's task fits on its preassigned node.
fn confirm_preassigned<'a>(task: &'a Arc<Task>, node_set: &mut NodeSet<'a>, plan: &mut Plan) {
    match node_set.confirm(task) {
        None => {}
        Some(Ok(node)) => {
            let message = "scheduler confirmed task can run on preassigned node";
            plan.push(Step::Assign {
                task: task.id,
                node,
                message,
            });
        }
        Some(Err(why)) => set_error(task, why.reason, &why.error, plan),
    }
}

/// Places a task on the node that has its local volumes, or makes it wait. Returns whether it did either.
///
/// A task may take over an existing volume that no service uses. `taken_over` names the volumes that were taken over in
/// this pass. A second task that could take one of them is left for the next pass, which sees the new volume record.
fn place_with_data<'a>(
    tables: &'a Tables,
    task: &'a Arc<Task>,
    node_set: &mut NodeSet<'a>,
    taken_over: &mut BTreeSet<String>,
    plan: &mut Plan,
) -> bool {
    // The task waits until `reconcile::homes` has chosen a home for its group.
    if lacks_home(tables, task) {
        return true;
    }
    let data = match VolumeAffinity::for_task(tables, task) {
        VolumeAffinity::Anywhere => return false,
        VolumeAffinity::Node(data) => data,
        VolumeAffinity::Blocked { reason, remedy } => {
            let error = if remedy.is_empty() {
                reason
            } else {
                with_explain_hint(&reason, task)
            };
            wait_for_data(tables, task, &error, plan);
            return true;
        }
    };
    if data.is_takeover && data.copies.iter().any(|copy| taken_over.contains(&copy.name)) {
        return true;
    }
    // Only the rejections that the data does not override keep the task off its node.
    let is_placed = node_set.place_unless(data.node.id, task, |reason| !data.overrides(reason));
    if is_placed {
        if data.is_takeover {
            taken_over.extend(data.copies.iter().map(|copy| copy.name.clone()));
        }
        plan.push(Step::Assign {
            task: task.id,
            node: data.node.id,
            message: AT_VOLUMES,
        });
        return true;
    }
    if data.is_required {
        let error = format!("{}; {}", data.reason(tables, task), data.safe_remedy(tables, task));
        wait_for_data(tables, task, &with_explain_hint(&error, task), plan);
    }
    data.is_required
}

/// Records in the task's status that it waits for its data.
fn wait_for_data(tables: &Tables, task: &Task, error: &str, plan: &mut Plan) {
    let reason = if has_local_volumes(&task.spec) {
        TaskReason::LocalVolume
    } else if let Some(service) = tables.service(task.service)
        && service.spec.has_home()
    {
        TaskReason::Home
    } else {
        // Its bind mounts tie it to a node.
        TaskReason::NodeUnavailable
    };
    set_error(task, reason, error, plan);
}

/// Places a task that resumes a Compose container on the node that has that container's files. Returns whether it did.
fn place_with_files<'a>(tables: &Tables, task: &'a Task, node_set: &mut NodeSet<'a>, plan: &mut Plan) -> bool {
    let last = predecessor(tables, task).filter(|last| task.shares_container_with(last));
    let Some(node) = last.and_then(|last| last.node) else {
        return false;
    };
    let is_placed = node_set.place_at(node, task);
    if is_placed {
        plan.push(Step::Assign {
            task: task.id,
            node,
            message: AT_FILES,
        });
    }
    is_placed
}

/// Places the only task of a service that is waking from zero replicas on the node where it last ran. That node has the
/// image, so no request waits for a download. Returns whether it placed the task.
fn place_woken<'a>(tables: &Tables, task: &'a Task, node_set: &mut NodeSet<'a>, plan: &mut Plan) -> bool {
    let scale = tables.service(task.service).and_then(|service| service.scale.as_ref());
    let Some(node) = scale
        .filter(|scale| scale.replicas == 1)
        .and_then(|scale| scale.last_node)
    else {
        return false;
    };
    let has_placed_task = tables.nodes_with(task.service).next().is_some();
    if has_placed_task || node_set.fails_often(node) {
        return false;
    }
    let is_placed = node_set.place_at(node, task);
    if is_placed {
        plan.push(Step::Assign {
            task: task.id,
            node,
            message: ASSIGNED,
        });
    }
    is_placed
}

/// Places the replacement in a rebalancing move on a better node than the one it leaves. Returns whether it did.
fn place_rebalanced<'a>(
    tables: &Tables,
    task: &'a Task,
    node_set: &mut NodeSet<'a>,
    now: Timestamp,
    plan: &mut Plan,
) -> bool {
    let Some(source) = rebalance::rebalance_source(tables, task) else {
        return false;
    };
    let Some(node) = node_set.place_better(source, task, now) else {
        return false;
    };
    plan.push(Step::Assign {
        task: task.id,
        node,
        message: ASSIGNED,
    });
    true
}

/// Appends a pointer to `shoal explain` to an error. Commands that lose data are suggested only there, because task
/// lists show the error to users who have not asked for advice.
fn with_explain_hint(error: &str, task: &Task) -> String {
    format!("{error}; see shoal explain {}", task_name(task))
}

/// Places a task with cluster volumes, preferably on a node where its volumes are idle.
fn place_with_cluster_volumes<'a>(
    tables: &'a Tables,
    task: &'a Arc<Task>,
    node_set: &mut NodeSet<'a>,
    plan: &mut Plan,
) {
    for node in volumes::nodes_with_idle_volumes(tables, task) {
        if node_set.fails_often(node) {
            continue;
        }
        let is_placed = node_set.place_at(node, task);
        if is_placed {
            plan.push(Step::Assign {
                task: task.id,
                node,
                message: AT_VOLUMES,
            });
            return;
        }
    }
    place(&[task], node_set, plan);
}

/// Spreads tasks of one service version over the nodes, and records an error for those that fit nowhere.
fn place<'a>(tasks: &[&'a Arc<Task>], node_set: &mut NodeSet<'a>, plan: &mut Plan) {
    let Some(first) = tasks.first() else { return };
    let nodes = node_set.place(tasks.len(), first);
    let unplaced = &tasks[nodes.len()..];
    for (node, task) in nodes.into_iter().zip(tasks) {
        plan.push(Step::Assign {
            task: task.id,
            node,
            message: ASSIGNED,
        });
    }
    if unplaced.is_empty() {
        return;
    }
    // Compute the reasons now, after the placements above have taken up capacity.
    let why = node_set.reasons(first);
    for task in unplaced.iter() {
        set_error(task, why.reason, &why.error, plan);
    }
}

/// Records why a task cannot be placed, unless it has that error already. The reason is not compared, because the error
/// implies it. An older leader stored no reasons, and its statuses would otherwise all be rewritten.
fn set_error(task: &Task, reason: TaskReason, error: &str, plan: &mut Plan) {
    if task.status.error != error {
        plan.push(Step::SetError {
            task: task.id,
            reason,
            error: error.to_owned(),
        });
    }
}

const ASSIGNED: &str = "scheduler assigned task to node";
const AT_FILES: &str = "scheduler assigned task to the node that has its container's files";
const AT_VOLUMES: &str = "scheduler assigned task to the node that has its volumes";

/// The node that a task was assigned to.
type AssignedNode = NodeId;
