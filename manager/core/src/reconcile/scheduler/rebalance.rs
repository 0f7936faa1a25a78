//! Rebalances tasks onto nodes that have joined or returned, which would otherwise stay idle.
//!
//! Rebalancing is off unless a label enables it, or a planned reboot has just emptied a node.
//!
//! A *move* creates a replacement task, and the original stops once that runs. Tasks with local data do not move.
//!
//! A *branch* is a set of nodes with the same values for the labels in the service's spread preferences. A move must
//! even out one of these counts without worsening an earlier one: the service's tasks per branch, its tasks per node,
//! and all tasks per node other than those of jobs. A moving task counts on its destination. Every move therefore makes progress, and none is
//! undone.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    MountKind, Node, NodeId, NodeState, Service, Task, TaskSpec, TaskState, Timestamp, UpdateState,
};
use shoal_syntax::label::{REBALANCE, REBOOT_FROM, SLOTS_ON};

use super::candidate::Candidate;
use super::filter::first_rejection;
use super::spread::{has_spread_label, label_value};
use crate::limits::{REBALANCE_COOLDOWN, REBALANCED_AT_ONCE};
use crate::plan::{Plan, Step, backoff};
use crate::predicates::{
    accepts_tasks, exited_on_its_own, is_current, is_disconnected, is_in_maintenance, is_live, may_start_first,
    update_state,
};
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::unreachable::is_presumed_running;
use crate::store::mounts::writes_local_data;
use crate::store::{Slot, Tables, is_active};
use crate::volumes::groups::earlier_home;
use crate::volumes::records;

/// Returns whether rebalancing is enabled for the service. The service's label overrides the swarm's.
#[must_use]
pub fn is_rebalance_enabled(tables: &Tables, service: &Service) -> bool {
    chosen_setting(tables, service).unwrap_or(false)
}

/// Returns the value of the service's or the swarm's label, or `None` if neither is set.
fn chosen_setting(tables: &Tables, service: &Service) -> Option<bool> {
    let swarm_label = || tables.cluster().and_then(|cluster| cluster.spec.labels.get(REBALANCE));
    service
        .spec
        .labels
        .get(REBALANCE)
        .or_else(swarm_label)
        .map(|value| value == "true")
}

/// Returns whether `node reboot` is waiting for tasks to return to its nodes, with none of them in maintenance.
pub(crate) fn is_refilling(tables: &Tables) -> bool {
    tables.has_rebooted_nodes() && !tables.nodes().any(|node| is_in_maintenance(node))
}

fn has_rebooted(node: &Node) -> bool {
    node.spec.labels.contains_key(REBOOT_FROM)
}

/// Starts rebalancing moves, at most one per service.
#[must_use]
pub fn rebalance(tables: &Tables, cache: &LeaderCache, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let is_refill = is_refilling(tables);
    let is_enabled = |service: &Service| {
        chosen_setting(tables, service).unwrap_or_else(|| is_refill && !writes_local_data(&service.spec.task))
    };
    let services: Vec<&Arc<Service>> = tables.services().filter(|service| is_enabled(service)).collect();
    if services.is_empty() {
        return plan;
    }
    let mut nodes: Vec<Candidate<'_>> = tables
        .loaded_nodes()
        .map(|(_, node, load)| Candidate::new(tables, node, load))
        .collect();
    leave_out_jobs(tables, &mut nodes);
    let mut moves_left = REBALANCED_AT_ONCE;
    let mut stable = Vec::new();
    for service in services {
        match assess_stability(tables, service, now) {
            Stability::Stable(tasks) => stable.push((service, tasks)),
            Stability::Changing { leaving } => {
                moves_left = moves_left.saturating_sub(leaving.len());
                for task in leaving {
                    remove_from_load(&mut nodes, task);
                }
            }
        }
    }
    for (service, tasks) in stable {
        if moves_left == 0 {
            break;
        }
        let failures = cache.failures(service.id, service.spec_version, now);
        for node in &mut nodes {
            node.service_tasks = tables.active_on(service.id, node.node.id);
            node.failures = failures.get(&node.node.id).copied().unwrap_or(0);
        }
        if let Some((task, to)) = best_move(service, &tasks, &nodes, now) {
            let slot = Slot::of(task);
            plan.push(Step::Create {
                service: service.id,
                slot,
                run: None,
                desired: TaskState::Running,
            });
            nodes[to].add_task(task);
            remove_from_load(&mut nodes, task);
            moves_left -= 1;
        }
    }
    plan
}

/// Whether a service may start a rebalancing move.
enum Stability<'a> {
    /// Each slot has one running, movable task, and no change is pending. These are the tasks.
    Stable(Vec<&'a Arc<Task>>),
    /// No move may start. `leaving` holds the tasks whose replacements have been created already.
    Changing { leaving: Vec<&'a Arc<Task>> },
}

fn assess_stability<'a>(tables: &'a Tables, service: &Service, now: Timestamp) -> Stability<'a> {
    let mut tasks = Vec::new();
    let mut leaving = Vec::new();
    let mut is_stable = !matches!(
        update_state(service),
        Some(UpdateState::Updating | UpdateState::RollbackStarted | UpdateState::Paused | UpdateState::RollbackPaused)
    );
    for (_, slot_tasks) in tables.service_slots(service.id) {
        is_stable &= !slot_tasks.last().is_some_and(|last| failed_recently(last, now));
        let mut live = slot_tasks.into_iter().filter(|task| is_live(task));
        let Some(oldest) = live.next() else { continue };
        let has_replacement = live.next().is_some();
        if has_replacement {
            leaving.push(oldest);
        }
        is_stable &= is_movable(tables, service, oldest);
        tasks.push(oldest);
    }
    if is_stable && leaving.is_empty() {
        Stability::Stable(tasks)
    } else {
        Stability::Changing { leaving }
    }
}

/// Returns whether the task runs with the current spec on a reachable node, and nothing ties it to that node.
fn is_movable(tables: &Tables, service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Running
        && may_start_first(service, &task.spec)
        && !has_data(tables, task)
        && task.compose_container().is_none()
        && !service.spec.has_home()
        && !is_presumed_running(tables, service, task)
        && !task.node.is_some_and(|node| is_disconnected(tables, node))
        && is_current(tables, service, task)
}

/// Returns whether the task exited on its own too recently for another move.
fn failed_recently(task: &Task, now: Timestamp) -> bool {
    exited_on_its_own(task) && now < backoff::retry_at(task).max(task.status.timestamp + REBALANCE_COOLDOWN)
}

/// Returns whether a move would leave data behind. That is so if the task writes to a named volume, stays on the node
/// where it ran in Docker, needs a volume that a task has written, or writes to host paths on an earlier home.
fn has_data(tables: &Tables, task: &Task) -> bool {
    let writes = task.spec.container.mounts.iter().any(|mount| match &mount.kind {
        MountKind::Volume { source, .. } => !source.is_empty() && !mount.read_only,
        _ => false,
    });
    let is_migrated = task.service_labels.contains_key(SLOTS_ON);
    let reads = records::node_of_read_data(tables, task).is_some();
    writes
        || reads
        || is_migrated
        || !records::needed_by(tables, task).is_empty()
        || earlier_home(tables, task).is_some()
}

/// Returns the worst-placed task that is worth moving, and the index of its best destination.
fn best_move<'a>(
    service: &Service,
    tasks: &[&'a Arc<Task>],
    nodes: &[Candidate<'_>],
    now: Timestamp,
) -> Option<(&'a Arc<Task>, usize)> {
    let scores = SpreadScore::all(&service.spec.task, nodes);
    let index_of = |task: &Task| nodes.iter().position(|node| Some(node.node.id) == task.node);
    let mut placed: Vec<_> = tasks.iter().filter_map(|task| Some((*task, index_of(task)?))).collect();
    // Among equally placed tasks, the newest has the least to lose.
    placed.sort_by_key(|(task, index)| Reverse((&scores[*index].task_counts, task.meta.created_at, task.id)));
    // If the worst-placed task of a branch cannot move, neither can its others, so only that one is tried.
    let mut branches = BTreeSet::new();
    for (task, from) in placed {
        let is_first_of_branch = branches.insert(&scores[from].path);
        if is_first_of_branch && let Some(to) = better_node(task, from, &scores, nodes, now) {
            return Some((task, to));
        }
    }
    None
}

/// Returns the source node if `next` is the replacement in a rebalancing move and the service has spread preferences.
/// The preferences alone would send it to the emptiest branch, even if the move is within a branch.
pub(super) fn rebalance_source(tables: &Tables, next: &Task) -> Option<NodeId> {
    if !has_spread_label(&next.spec.placement.preferences) {
        return None;
    }
    let service = tables.service(next.service)?;
    let tasks = tables.slot_tasks((service.id, Slot::of(next)));
    let is_being_moved =
        |task: &Task| is_live(task) && task.status.state == TaskState::Running && is_current(tables, service, task);
    let original = tasks.iter().find(|task| is_being_moved(task))?;
    let node = tables.node(original.node?)?;
    accepts_tasks(node).then_some(node.id)
}

/// Returns the best node for the task among those that are better than node `from`. Both are indexes into `nodes`.
pub(super) fn destination(task: &Task, from: usize, nodes: &[Candidate<'_>], now: Timestamp) -> Option<usize> {
    better_node(task, from, &SpreadScore::all(&task.spec, nodes), nodes, now)
}

/// Like [`destination`], with the scores already computed. A node that became ready only recently gets no task, unless
/// it is back from a planned reboot.
fn better_node(
    task: &Task,
    from: usize,
    scores: &[SpreadScore],
    nodes: &[Candidate<'_>],
    now: Timestamp,
) -> Option<usize> {
    let is_settled = |node: &Node| {
        let is_steady = now.since(node.status.since) >= REBALANCE_COOLDOWN || has_rebooted(node);
        node.status.state == NodeState::Ready && is_steady
    };
    let fits = |index: &usize| {
        let node = &nodes[*index];
        is_settled(node.node) && node.has_few_failures() && first_rejection(task, node).is_none()
    };
    let better = (0..nodes.len()).filter(|index| scores[from].is_worse_than(&scores[*index]));
    better
        .filter(fits)
        .min_by_key(|index| (&scores[*index].task_counts, nodes[*index].node.id))
}

/// The task counts around a node, from the outermost spread preference down to the node itself.
#[derive(Debug)]
struct SpreadScore {
    /// The node's values for the preference labels.
    path: Vec<String>,
    /// The service's task count for each prefix of the path, then its count on the node, then the node's total task
    /// count.
    task_counts: Vec<u64>,
}

impl SpreadScore {
    /// Returns the score of each node, in the order of `nodes`.
    fn all(spec: &TaskSpec, nodes: &[Candidate<'_>]) -> Vec<Self> {
        let labels = &spec.placement.preferences;
        let path = |node: &Node| -> Vec<String> {
            labels
                .iter()
                .map(|label| label_value(&label.spread, node).unwrap_or_default().to_owned())
                .collect()
        };
        let paths: Vec<Vec<String>> = nodes.iter().map(|node| path(node.node)).collect();
        let mut counts: BTreeMap<&[String], u64> = BTreeMap::new();
        for (path, node) in paths.iter().zip(nodes) {
            for length in 1..=path.len() {
                *counts.entry(&path[..length]).or_default() += node.service_tasks;
            }
        }
        let mut task_counts: Vec<Vec<u64>> = Vec::with_capacity(nodes.len());
        for (path, node) in paths.iter().zip(nodes) {
            let branch_counts = (1..=path.len()).map(|length| counts[&path[..length]]);
            task_counts.push(branch_counts.chain([node.service_tasks, node.load.active]).collect());
        }
        paths
            .into_iter()
            .zip(task_counts)
            .map(|(path, task_counts)| Self { path, task_counts })
            .collect()
    }

    /// Returns whether moving a task from this node to `other` evens out some level without worsening an outer one.
    fn is_worse_than(&self, other: &Self) -> bool {
        for (level, (here, there)) in self.task_counts.iter().zip(&other.task_counts).enumerate() {
            // A move within one branch does not change that branch's count.
            if level < self.path.len() && self.path[..=level] == other.path[..=level] {
                continue;
            }
            // A difference of two or more shrinks by the move. A difference of one only swaps the counts, so the next
            // level decides.
            match here.cmp(&(there + 1)) {
                Ordering::Greater => return true,
                Ordering::Equal => {}
                Ordering::Less => return false,
            }
        }
        false
    }
}

/// A job's tasks end by themselves. If they counted, each run would move a task away and the next would move it back.
fn leave_out_jobs(tables: &Tables, nodes: &mut [Candidate<'_>]) {
    let mut counts: BTreeMap<Option<NodeId>, u64> = BTreeMap::new();
    for job in tables.services().filter(|service| service.spec.mode.is_job()) {
        for task in tables.service_tasks(job.id).filter(|task| is_active(task)) {
            *counts.entry(task.node).or_default() += 1;
        }
    }
    for node in nodes {
        if let Some(count) = counts.get(&Some(node.node.id)) {
            let load = node.load.to_mut();
            load.active = load.active.saturating_sub(*count);
        }
    }
}

fn remove_from_load(nodes: &mut [Candidate<'_>], task: &Task) {
    if let Some(node) = nodes.iter_mut().find(|node| Some(node.node.id) == task.node) {
        let load = node.load.to_mut();
        load.active = load.active.saturating_sub(1);
    }
}
