//! Finds tasks that would stand better elsewhere: when hosts come, or come back, the others have all there is to do.
//!
//! Off unless a label asks for it. A move must make its service more even by a whole task, by its preferences first and then by
//! node; or, where it leaves the service as even as it was, all that runs. Tasks stay with what they wrote on their host. What is
//! on the move counts where it goes. So every move is a step towards an end, and none is taken back.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    MountKind, Node, NodeId, NodeState, Service, Task, TaskSpec, TaskState, Timestamp, UpdateState,
};

use super::candidate::Candidate;
use super::filter::refusal;
use super::tree::{label_value, spreads};
use crate::deciders::backoff;
use crate::deciders::condition::{ended_by_itself, is_current, is_live, may_double, takes_tasks};
use crate::deciders::memory::Memory;
use crate::deciders::plan::{Plan, Step};
use crate::deciders::silence::outlasts_silence;
use crate::limits::{REBALANCE_REST, REBALANCED_AT_ONCE};
use crate::store::{Slot, Tables};

/// The label of a service, or of the swarm for all its services, that turns it on: `true`.
pub const REBALANCE: &str = "shoal.rebalance";

/// Whether the service wishes for it; what a service says goes before what the swarm says.
#[must_use]
pub fn wants_balance(tables: &Tables, service: &Service) -> bool {
    let of_swarm = || tables.cluster().and_then(|cluster| cluster.spec.labels.get(REBALANCE));
    service.spec.labels.get(REBALANCE).or_else(of_swarm).is_some_and(|value| value == "true")
}

/// For all services: begins moves, one a service at most.
#[must_use]
pub fn rebalance(tables: &Tables, memory: &Memory, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let services: Vec<&Arc<Service>> = tables.services().filter(|service| wants_balance(tables, service)).collect();
    if services.is_empty() {
        return plan;
    }
    let mut nodes: Vec<Candidate<'_>> =
        tables.loaded_nodes().map(|(_, node, load)| Candidate::new(tables, node, load)).collect();
    let mut places = REBALANCED_AT_ONCE;
    let mut resting = Vec::new();
    for service in services {
        match tasks_at_rest(tables, service, now) {
            Ok(tasks) => resting.push((service, tasks)),
            Err(leaving) => {
                places = places.saturating_sub(leaving.len());
                leaving.into_iter().for_each(|task| give_back(&mut nodes, task));
            }
        }
    }
    for (service, tasks) in resting {
        if places == 0 {
            break;
        }
        let failures = memory.failures(service.id, service.spec_version, now);
        for node in &mut nodes {
            node.of_service = tables.active_on(service.id, node.node.id);
            node.failures = failures.get(&node.node.id).copied().unwrap_or(0);
        }
        if let Some((task, to)) = best_move(service, &tasks, &nodes, now) {
            let slot = Slot::of(task);
            plan.push(Step::Create { service: service.id, slot, run: None, desired: TaskState::Running });
            nodes[to].take(task);
            give_back(&mut nodes, task);
            places -= 1;
        }
    }
    plan
}

/// The service's tasks when all of them run, one a slot, and nothing is about to change; else those that are about to be
/// followed elsewhere.
fn tasks_at_rest<'a>(
    tables: &'a Tables,
    service: &Service,
    now: Timestamp,
) -> Result<Vec<&'a Arc<Task>>, Vec<&'a Arc<Task>>> {
    let (mut tasks, mut leaving) = (Vec::new(), Vec::new());
    let state = service.update_status.as_ref().map(|status| status.state);
    let mut rests = !matches!(
        state,
        Some(UpdateState::Updating | UpdateState::RollbackStarted | UpdateState::Paused | UpdateState::RollbackPaused)
    );
    for (_, of_slot) in tables.service_slots(service.id) {
        rests &= !of_slot.last().is_some_and(|last| failed_lately(last, now));
        let mut live = of_slot.into_iter().filter(|task| is_live(task));
        let Some(first) = live.next() else { continue };
        if live.next().is_some() {
            leaving.push(first);
        }
        rests &= first.status.state == TaskState::Running
            && may_double(service, &first.spec)
            && !has_data(&first.spec)
            && !outlasts_silence(tables, service, first)
            && is_current(tables, service, first);
        tasks.push(first);
    }
    if rests && leaving.is_empty() { Ok(tasks) } else { Err(leaving) }
}

/// Whether it ended by itself, and a successor would still wait.
fn failed_lately(task: &Task, now: Timestamp) -> bool {
    ended_by_itself(task) && now < backoff::retry_at(task).max(task.status.timestamp + REBALANCE_REST)
}

/// Whether it wrote into a volume of its host, which would stay behind.
fn has_data(spec: &TaskSpec) -> bool {
    spec.container.mounts.iter().any(|mount| match &mount.kind {
        MountKind::Volume { source, .. } => !source.is_empty() && !mount.read_only,
        _ => false,
    })
}

/// The task that stands worst of those for which a move is worth it, and the node where it would stand best.
fn best_move<'a>(
    service: &Service,
    tasks: &[&'a Arc<Task>],
    nodes: &[Candidate<'_>],
    now: Timestamp,
) -> Option<(&'a Arc<Task>, usize)> {
    let standings = Standing::all(&service.spec.task, nodes);
    let place_of = |task: &Task| nodes.iter().position(|node| Some(node.node.id) == task.node);
    let mut placed: Vec<_> = tasks.iter().filter_map(|task| Some((*task, place_of(task)?))).collect();
    // The youngest of those that stand alike has the least to lose.
    placed.sort_by_key(|(task, place)| Reverse((&standings[*place].weights, task.meta.created_at, task.id)));
    // Where the worst of a branch stays, its others do.
    let mut branches = BTreeSet::new();
    let mut worst = placed.into_iter().filter(|(_, place)| branches.insert(&standings[*place].path));
    worst.find_map(|(task, from)| Some((task, better_place(task, from, (&standings, nodes), now)?)))
}

/// The node that a task is to leave for a better one, when `next` was made for that and spreads by preferences: these alone
/// would take it to the branch that has fewest, also when the move is one within a branch.
pub(super) fn left_for(tables: &Tables, next: &Task) -> Option<NodeId> {
    if !spreads(&next.spec.placement.preferences) {
        return None;
    }
    let service = tables.service(next.service).filter(|service| wants_balance(tables, service))?;
    let tasks = tables.slot_tasks((service.id, Slot::of(next)));
    let moves = |task: &&&Arc<Task>| {
        is_live(task) && task.status.state == TaskState::Running && is_current(tables, service, task)
    };
    let node = tables.node(tasks.iter().find(moves)?.node?)?;
    takes_tasks(node).then_some(node.id)
}

/// Where a task would stand best of the nodes where it stands better than on `from`.
pub(super) fn destination(task: &Task, from: usize, nodes: &[Candidate<'_>], now: Timestamp) -> Option<usize> {
    better_place(task, from, (&Standing::all(&task.spec, nodes), nodes), now)
}

fn better_place(
    task: &Task,
    from: usize,
    (standings, nodes): (&[Standing], &[Candidate<'_>]),
    now: Timestamp,
) -> Option<usize> {
    let has_rested =
        |node: &Node| node.status.state == NodeState::Ready && now.since(node.status.since) >= REBALANCE_REST;
    let fits = |place: &usize| {
        let node = &nodes[*place];
        has_rested(node.node) && node.fails_seldom() && refusal(task, node).is_none()
    };
    let better = (0..nodes.len()).filter(|place| standings[from].is_worse_than(&standings[*place]));
    better.filter(fits).min_by_key(|place| &standings[*place].weights)
}

/// How much there is where a node stands, from the outermost preference to the node itself.
#[derive(Debug)]
struct Standing {
    /// Values of the preferences' labels.
    path: Vec<String>,
    /// Tasks of the service for each part of the path, on the node, and all tasks on the node.
    weights: Vec<u64>,
}

impl Standing {
    fn all(spec: &TaskSpec, nodes: &[Candidate<'_>]) -> Vec<Self> {
        let labels = &spec.placement.preferences;
        let path = |node: &Node| -> Vec<String> {
            labels.iter().map(|label| label_value(&label.spread, node).unwrap_or_default().to_owned()).collect()
        };
        let paths: Vec<Vec<String>> = nodes.iter().map(|node| path(node.node)).collect();
        let mut counts: BTreeMap<&[String], u64> = BTreeMap::new();
        for (path, node) in paths.iter().zip(nodes) {
            (1..=path.len()).for_each(|length| *counts.entry(&path[..length]).or_default() += node.of_service);
        }
        let weights = |(path, node): (&Vec<String>, &Candidate<'_>)| {
            let branches = (1..=path.len()).map(|length| counts[&path[..length]]);
            branches.chain([node.of_service, node.load.active]).collect()
        };
        let weights: Vec<Vec<u64>> = paths.iter().zip(nodes).map(weights).collect();
        paths.into_iter().zip(weights).map(|(path, weights)| Self { path, weights }).collect()
    }

    /// Whether a task that goes from here to there leaves both more even than they were, and nothing before that less so.
    fn is_worse_than(&self, other: &Self) -> bool {
        for (level, (here, there)) in self.weights.iter().zip(&other.weights).enumerate() {
            if level < self.path.len() && self.path[..=level] == other.path[..=level] {
                continue;
            }
            match here.cmp(&(there + 1)) {
                Ordering::Greater => return true,
                Ordering::Equal => {}
                Ordering::Less => return false,
            }
        }
        false
    }
}

fn give_back(nodes: &mut [Candidate<'_>], task: &Task) {
    if let Some(node) = nodes.iter_mut().find(|node| Some(node.node.id) == task.node) {
        let load = node.load.to_mut();
        load.active = load.active.saturating_sub(1);
    }
}
