//! How tasks come, follow each other and go: what restarts, updates, jobs and placement promise.
//!
//! Looked at when all changes of an entry are made. Whatever else the entry changed may have come before a decision or after
//! it: where a node changed, nothing is said of its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::Difference;
use shoal_manager_core::deciders::scheduler::REBALANCE;
use shoal_manager_core::limits::{STOP_GRACE, STOP_WAIT_MARGIN};
use shoal_manager_core::store::{Slot, SlotKey, is_active, occupies};
use shoal_proto::model::{
    Availability, Node, NodeId, NodeState, Service, ServiceId, ServiceMode, Task, TaskId, TaskState, Timestamp,
    UpdateConfig, UpdateOrder, UpdateState,
};

use super::Violation;
use super::claims::Claims;
use super::constraints::all_hold;
use crate::limits::HEARD_LONG_AGO;

/// All tasks by slot, and what the entry did to them.
#[derive(Debug, Default)]
pub(super) struct Conduct {
    /// Oldest first.
    slots: BTreeMap<SlotKey, BTreeSet<(Timestamp, TaskId)>>,
    steps: Vec<(TaskId, Step)>,
    /// Nodes that the entry changed.
    nodes: BTreeSet<NodeId>,
    /// Slots of which the entry forgets a task: it may have ended just before.
    pub(super) trimmed: BTreeSet<SlotKey>,
    /// Where tasks of a service have failed: others come first then.
    failed: BTreeSet<(ServiceId, NodeId)>,
    /// Tasks that were unschedulable before this entry changed them.
    were_unschedulable: BTreeSet<TaskId>,
}

/// What an entry did to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Made, and perhaps more.
    Made,
    /// Wanted running from now on.
    Begins,
    /// Told to stop while it runs.
    Stops,
    Placed,
}

impl Conduct {
    pub(super) fn node(&mut self, id: Option<NodeId>) {
        self.nodes.extend(id);
    }

    pub(super) fn task(&mut self, difference: &Difference<Task>) {
        let (before, after) = (difference.before.as_deref(), difference.after.as_deref());
        let Some(task) = after.or(before) else { return };
        let place = self.slots.entry((task.service, Slot::of(task))).or_default();
        if after.is_some() {
            place.insert((task.meta.created_at, task.id));
        } else {
            place.remove(&(task.meta.created_at, task.id));
            self.trimmed.insert((task.service, Slot::of(task)));
        }
        self.were_unschedulable.extend(before.filter(|task| is_unschedulable(task)).map(|task| task.id));
        let Some(after) = after else { return };
        let begins = |task: &Task| (TaskState::Running..=TaskState::Complete).contains(&task.desired);
        let is_placed = |task: &Task| task.status.state >= TaskState::Assigned;
        let steps = [
            (before.is_none(), Step::Made),
            (begins(after) && !before.is_some_and(begins), Step::Begins),
            (after.desired == TaskState::Shutdown && before.is_some_and(begins), Step::Stops),
            (occupies(after) && !before.is_some_and(is_placed), Step::Placed),
        ];
        self.steps.extend(steps.into_iter().filter(|(is_so, _)| *is_so).map(|(_, step)| (after.id, step)));
        if matches!(after.status.state, TaskState::Failed | TaskState::Rejected) {
            self.failed.extend(after.node.map(|node| (after.service, node)));
        }
    }

    /// All changes of an entry are made.
    pub(super) fn settle(&mut self, claims: &Claims) -> Result<(), Violation> {
        let steps = std::mem::take(&mut self.steps);
        let outcome = steps.iter().try_for_each(|(id, step)| {
            let (Some(task), Some(service)) = (claims.tasks.get(id), claims.service_of(*id)) else { return Ok(()) };
            let view = View { conduct: self, claims, service, task, steps: &steps };
            let found = match step {
                Step::Made => view.is_one_too_many(),
                Step::Begins => view.begins_too_soon(),
                Step::Stops => view.stops_too_soon(),
                Step::Placed => view.is_misplaced(),
            };
            let Some((invariant, found)) = found else { return Ok(()) };
            Err(Violation { invariant, found: format!("task {id} of {}: {found}", task.service_name) })
        });
        self.nodes.clear();
        self.trimmed.clear();
        self.were_unschedulable.clear();
        outcome
    }
}

/// One step, and all around it.
struct View<'a> {
    conduct: &'a Conduct,
    claims: &'a Claims,
    service: &'a Service,
    task: &'a Arc<Task>,
    steps: &'a [(TaskId, Step)],
}

/// An invariant that did not hold, and what was found instead.
type Fault = Option<(&'static str, String)>;

impl<'a> View<'a> {
    /// The tasks of a slot, oldest first; of a job, those of one run.
    fn slot(&self, slot: Slot) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> {
        let (claims, run) = (self.claims, self.task.job_iteration);
        let places = self.conduct.slots.get(&(self.service.id, slot)).into_iter().flatten();
        places.filter_map(|(_, id)| claims.tasks.get(id)).filter(move |task| task.job_iteration == run)
    }

    /// The tasks of each slot of the service.
    fn slots(&self) -> impl Iterator<Item = Vec<&'a Arc<Task>>> {
        let from = (self.service.id, FIRST);
        let keys = self.conduct.slots.range(from..).map(|(key, _)| *key).take_while(|key| key.0 == self.service.id);
        keys.map(|(_, slot)| self.slot(slot).collect())
    }

    /// Those before it in its slot, the newest first.
    fn earlier(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        let (id, own) = (self.task.id, (self.task.meta.created_at, self.task.id));
        let older = move |task: &&Arc<Task>| task.id != id && (task.meta.created_at, task.id) < own;
        self.slot(Slot::of(self.task)).rev().filter(older)
    }

    /// Whether the entry forgets another task of the slot, which may have ended just before.
    fn is_trimmed(&self, task: &Task) -> bool {
        self.conduct.trimmed.contains(&(task.service, Slot::of(task)))
    }

    fn did(&self, task: &Task, step: Step) -> bool {
        self.steps.contains(&(task.id, step))
    }

    /// Whether the task's node was there for it, all the time of the entry.
    fn has_its_node(&self, task: &Task) -> bool {
        task.node.is_none_or(|id| {
            let is_fit =
                |node: &Node| node.status.state != NodeState::Down && node.spec.availability != Availability::Drain;
            !self.conduct.nodes.contains(&id) && self.claims.nodes.get(&id).is_some_and(|node| is_fit(node))
        })
    }

    /// Whether nothing is heard of the task's node.
    fn is_silent(&self, task: &Task) -> bool {
        let node = task.node.and_then(|id| self.claims.nodes.get(&id));
        node.is_some_and(|node| node.status.state == NodeState::Down)
    }

    /// Whether a slot of the service may have two tasks for a while.
    fn may_double(&self) -> bool {
        let spec = &self.service.spec;
        [&spec.update, &spec.rollback].iter().any(|it| it.order == UpdateOrder::StartFirst)
            || self.service.spec.labels.contains_key(REBALANCE)
            || self.earlier().any(|task| self.claims.may_leave(task))
    }

    /// A task begins when what ran before it has stopped, and after the delay that its service names.
    fn begins_too_soon(&self) -> Fault {
        if self.service.spec.is_at_most_one() {
            return None;
        }
        let now = self.task.meta.updated_at;
        let stops = |other: &&Arc<Task>| {
            other.desired == TaskState::Shutdown
                && other.status.state >= TaskState::Assigned
                && !other.status.state.is_terminal()
                && self.has_its_node(other)
        };
        let is_awaited = |other: &&Arc<Task>| {
            let grace = other.spec.container.stop_grace_period.unwrap_or_default().max(STOP_GRACE);
            now < self.task.meta.created_at + grace + STOP_WAIT_MARGIN
        };
        if let Some(other) = self.earlier().filter(stops).find(is_awaited).filter(|_| !self.may_double()) {
            return Some(("a task begins when those before it have stopped", format!("{} stops still", other.id)));
        }
        let last = self.earlier().next()?;
        // An update does not wait, and one of ports or networks leaves the spec of tasks as it was.
        let is_updated = last.spec != self.task.spec
            || self.is_given_another_try()
            || (last.spec_version != self.task.spec_version && update_of(self.service).is_some());
        let delay = last.spec.restart.delay.filter(|_| ended_by_itself(last) && !is_updated)?;
        // Long after, where nothing could come meanwhile, there is nothing to wait for.
        let is_early = now < self.task.meta.created_at + delay && now < last.status.timestamp + delay;
        // What follows a task that has just lost its node does not wait, whatever was tried meanwhile.
        let is_uprooted = self.earlier().any(|task| self.did(task, Step::Stops) && !self.has_its_node(task));
        (is_early && !is_uprooted && self.has_its_node(last)).then(|| {
            let passed = now.since(self.task.meta.created_at);
            ("a task that ended is followed after a delay", format!("{passed:?} of {delay:?} after {}", last.id))
        })
    }

    /// A slot whose tasks end by themselves is filled again so often; updates, moves and jobs have so many tasks under way
    /// at once.
    fn is_one_too_many(&self) -> Fault {
        self.is_made_twice()
            .or_else(|| self.is_tried_too_often())
            .or_else(|| self.is_one_run_too_many())
            .or_else(|| self.is_one_change_too_many())
    }

    /// One that is on its way where it may run is enough.
    fn is_made_twice(&self) -> Fault {
        let is_coming = |task: &&Arc<Task>| {
            task.desired <= TaskState::Complete
                && task.status.state < TaskState::Running
                && task.spec_version == self.task.spec_version
                && self.has_its_node(task)
        };
        let twin = self.earlier().find(is_coming)?;
        Some(("the next task of a slot is made once", format!("{} is on its way", twin.id)))
    }

    /// A rollback fills the slots of a global service that had given up.
    fn is_given_another_try(&self) -> bool {
        let state = self.service.update_status.as_ref().map(|status| status.state);
        self.service.spec.mode.is_global()
            && matches!(state, Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused))
    }

    fn is_tried_too_often(&self) -> Fault {
        let most = self.task.spec.restart.max_attempts;
        let before: Vec<_> = self.earlier().filter(|task| task.desired != TaskState::Remove).collect();
        let last = before.first().filter(|last| ended_by_itself(last) && last.spec == self.task.spec)?;
        // The first is no restart.
        let attempts = before.iter().filter(|task| task.spec == last.spec).count() as u64;
        let found = || format!("after {attempts} before it, with {most} restarts");
        let is_over = most > 0 && attempts > most && !self.is_given_another_try() && self.has_its_node(last);
        is_over.then(|| ("a slot is filled again so often", found()))
    }

    fn is_one_run_too_many(&self) -> Fault {
        let ServiceMode::ReplicatedJob { max_concurrent, .. } = self.service.spec.mode else { return None };
        let is_open = |tasks: &Vec<&Arc<Task>>| {
            let is_done = tasks.iter().any(|task| task.status.state == TaskState::Complete);
            !is_done && tasks.iter().any(|it| it.desired <= TaskState::Complete && !it.status.state.is_terminal())
        };
        let open = self.slots().filter(is_open).count() as u64;
        (open > max_concurrent).then(|| ("a job runs so many tasks at once", format!("{open} of {max_concurrent}")))
    }

    fn is_one_change_too_many(&self) -> Fault {
        let spec = &self.service.spec;
        let is_live = |task: &Task| task.desired <= TaskState::Complete && !task.status.state.is_terminal();
        let is_moved = |tasks: &Vec<&Arc<Task>>| {
            let live: Vec<_> = tasks.iter().filter(|task| is_live(task)).collect();
            let same = live.iter().all(|task| task.spec == self.task.spec);
            let is_lost = live.iter().any(|task| self.is_silent(task));
            live.len() > 1
                && same
                && !is_lost
                && live.last().is_some_and(|newest| newest.status.state < TaskState::Running)
        };
        let own = self.slot(Slot::of(self.task)).collect();
        // An update of ports or networks leaves the spec of tasks as it was.
        if update_of(self.service).is_none() && spec.update.parallelism > 0 && is_moved(&own) {
            let moves = self.slots().filter(is_moved).count() as u64;
            let found = format!("{moves} of {}", spec.update.parallelism);
            return (moves > spec.update.parallelism).then_some(("so many tasks of a service move at once", found));
        }
        let (config, started) = update_of(self.service)?;
        // What follows a new task that ended, or lost its node, is a restart, though the old one goes on until one of them runs.
        let is_restart = self.earlier().next().is_some_and(|last| ended_by_itself(last) || !self.has_its_node(last));
        let is_change = !is_restart && self.earlier().any(|it| self.gives_way(it, self.task));
        if !is_change || self.is_trimmed(self.task) || config.parallelism == 0 || spec.mode.is_job() {
            return None;
        }
        let under_way: Vec<_> =
            self.slots().filter(|tasks| self.is_under_way(tasks, started, config.delay)).flatten().map(brief).collect();
        let slots = self.slots().filter(|tasks| self.is_under_way(tasks, started, config.delay)).count() as u64;
        let found = || format!("{slots} of {} since {started:?}: {}", config.parallelism, under_way.join(", "));
        let allowed = config.parallelism + self.surplus(config, started);
        (slots > allowed).then(|| ("an update takes up so many slots at once", found()))
    }

    /// How many slots an update may work on beyond its parallelism: one for each slot whose new task is unschedulable, up
    /// to the number of slots that had no node before the update. This applies only while an old task runs with the same
    /// placement and resources as the new spec, because only then does stopping it make room for a new task.
    fn surplus(&self, config: &UpdateConfig, started: Timestamp) -> u64 {
        let new = &self.service.spec.task;
        let is_live = |task: &Task| task.desired <= TaskState::Complete;
        let makes_room = |old: &Arc<Task>| {
            old.status.state == TaskState::Running
                && (is_live(old) || self.did(old, Step::Stops))
                && *old.spec != *new
                && (&old.spec.placement, &old.spec.resources) == (&new.placement, &new.resources)
        };
        if !self.slots().flatten().any(makes_room) {
            return 0;
        }
        let is_blocked = |tasks: &Vec<&Arc<Task>>| {
            let waits = |task: &&Arc<Task>| {
                let has_no_room = is_unschedulable(task) || self.conduct.were_unschedulable.contains(&task.id);
                has_no_room && is_live(task) && *task.spec == *new
            };
            tasks.iter().any(waits) && self.is_under_way(tasks, started, config.delay)
        };
        let had_no_node = |tasks: &Vec<&Arc<Task>>| {
            let is_new =
                |task: &Task| task.meta.created_at >= started && task.spec_version == self.service.spec_version;
            let is_scaled_away = tasks.iter().all(|task| task.desired == TaskState::Remove);
            !is_scaled_away && tasks.iter().rfind(|task| !is_new(task)).is_some_and(|task| task.node.is_none())
        };
        self.slots().filter(is_blocked).count().min(self.slots().filter(had_no_node).count()) as u64
    }

    /// Whether an update took the task's place. What follows one that ended, or lost its node, is no affair of the update's, and
    /// one that did not run was missed before.
    fn gives_way(&self, task: &Task, next: &Task) -> bool {
        let is_taken = task.desired <= TaskState::Complete || self.did(task, Step::Stops);
        let ran = task.status.state == TaskState::Running;
        ran && task.spec != next.spec && is_taken && self.has_its_node(task)
    }

    fn is_under_way(&self, tasks: &[&Arc<Task>], started: Timestamp, delay: std::time::Duration) -> bool {
        let made =
            tasks.iter().filter(|it| it.meta.created_at >= started && it.spec_version == self.service.spec_version);
        let Some(newest) = tasks.last().filter(|_| made.clone().next().is_some()) else { return false };
        if self.is_trimmed(newest) {
            return false;
        }
        let is_live = |task: &Arc<Task>| task.desired <= TaskState::Complete;
        // Nothing is wanted there any more.
        if !tasks.iter().any(|task| is_live(task)) && !ended_by_itself(newest) {
            return false;
        }
        // Whoever goes back to what was there before finds it.
        let is_right = |task: &Arc<Task>| is_live(task) && *task.spec == self.service.spec.task;
        let is_served = tasks.iter().any(|task| is_right(task) && task.status.state == TaskState::Running);
        match made.filter_map(|task| reached(task)).min() {
            Some(at) => self.task.meta.created_at < at + delay,
            None if is_served => false,
            None => {
                let is_restart = self.did(newest, Step::Made) && !tasks.iter().any(|task| self.gives_way(task, newest));
                newest.desired <= TaskState::Complete && newest.spec_version == self.service.spec_version && !is_restart
            }
        }
    }

    /// Where an update starts new tasks first, an old one goes on until one of them runs.
    fn stops_too_soon(&self) -> Fault {
        let (config, _) = update_of(self.service)?;
        let known = self.service.update_status.as_ref()?;
        let is_replaced = self.task.status.state == TaskState::Running
            && self.task.spec.container.image != self.service.spec.task.container.image
            && self.has_its_node(self.task);
        let is_ordered = config.order == UpdateOrder::StartFirst && known.stopped_first.is_empty();
        if !is_replaced || !is_ordered || self.service.spec.is_at_most_one() || self.service.spec.mode.is_job() {
            return None;
        }
        let live: Vec<_> = self.slot(Slot::of(self.task)).filter(|task| task.desired <= TaskState::Complete).collect();
        let is_served = live.iter().any(|task| task.status.state == TaskState::Running);
        let found = || format!("{} others, and none runs", live.len());
        (!live.is_empty() && !is_served).then(|| ("an old task goes when a new one runs", found()))
    }

    /// A task comes to a node that may have it, and to one that has few of its service.
    fn is_misplaced(&self) -> Fault {
        let id = self.task.node.filter(|id| !self.conduct.nodes.contains(id))?;
        let node = self.claims.nodes.get(&id)?;
        let constraints = &self.task.spec.placement.constraints;
        if node.spec.availability != Availability::Active || !all_hold(constraints, node) {
            return Some(("a task comes to a node that may have it", node.description.hostname.clone()));
        }
        let most = self.task.spec.placement.max_replicas;
        let is_there = |task: &&Arc<Task>| is_active(task) && task.node == Some(id);
        let there = self.slots().flatten().filter(is_there).count() as u64;
        if most > 0 && there > most {
            let found = format!("{there} of {most} on {}", node.description.hostname);
            return Some(("a node has so many tasks of a service", found));
        }
        let spec = &self.service.spec;
        let has_host_ports = !self.task.host_ports.is_empty();
        let is_plain = matches!(spec.mode, ServiceMode::Replicated { .. })
            && !has_host_ports
            && spec.task.resources.generic.is_empty()
            && self.task.spec.placement.max_replicas == 0;
        if !is_plain || !self.conduct.nodes.is_empty() || self.conduct.failed.contains(&(self.service.id, id)) {
            return None;
        }
        let mut copies: BTreeMap<NodeId, u64> = BTreeMap::new();
        let active = self.slots().flatten().filter(|task| is_active(task));
        active.filter_map(|task| task.node).for_each(|node| *copies.entry(node).or_default() += 1);
        let count = |id: &NodeId| copies.get(id).copied().unwrap_or(0);
        let now = self.task.meta.updated_at;
        let emptier = self.claims.nodes.values().find(|other| {
            other.spec.availability == Availability::Active
                && other.status.state == NodeState::Ready
                && now.since(other.status.since) > HEARD_LONG_AGO
                && all_hold(constraints, other)
                && !self.conduct.failed.contains(&(self.service.id, other.id))
                && count(&other.id) + 1 < count(&id)
        })?;
        let found = format!("{} have it there, {} on {}", count(&id), count(&emptier.id), emptier.description.hostname);
        Some(("tasks of a service are spread", found))
    }
}

/// Whether a task ended of its own accord, well or not.
pub(super) fn ended_by_itself(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// Whether the scheduler has tried to place the task and found no node.
fn is_unschedulable(task: &Task) -> bool {
    task.status.state == TaskState::Pending && !task.status.error.is_empty()
}

fn brief(task: &Arc<Task>) -> String {
    let (status, made) = (&task.status, task.meta.created_at);
    format!("{}.{} {:?}/{:?} made {made:?} {:?}", task.slot, task.id, status.state, task.desired, status.timestamp)
}

/// When a task first ran, or ended by itself; `None`: neither yet.
pub(super) fn reached(task: &Task) -> Option<Timestamp> {
    task.status.running_since().or_else(|| ended_by_itself(task).then_some(task.status.timestamp))
}

/// How the service is being updated, or brought back, and since when; `None`: it is not.
fn update_of(service: &Service) -> Option<(&UpdateConfig, Timestamp)> {
    let status = service.update_status.as_ref()?;
    match status.state {
        UpdateState::Updating => Some((&service.spec.update, status.started_at)),
        UpdateState::RollbackStarted => Some((&service.spec.rollback, status.started_at)),
        _ => None,
    }
}

/// Before all slots that a service can have.
const FIRST: Slot = Slot::Number(0);
