//! Simulates the swarm for a dry run. The real reconcilers run on a copy of the leader's state, and no further requests
//! arrive. There are two ways to run a sandbox:
//!
//! - [`Sandbox::run`] forecasts one change for `plan_result`. It alternates between rounds of the reconcilers and
//!   simulated workers, which act instantly and never fail, until nothing changes any more.
//! - [`Sandbox::replace_lost`] serves `failure_analysis`, which asks for each failure domain whether its tasks would
//!   find other nodes. It only creates and schedules the replacements. No worker acts, and no time passes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use shoal_proto::model::{NodeId, NodeState, ServiceId, Task, TaskId, TaskState, Timestamp};

use crate::dirty::Dirty;
use crate::limits::{DRY_RUN_STEP, PASS_ROUNDS};
use crate::plan::{Plan, Step};
use crate::predicates::{ASSUMED_LOST, is_assumed_lost, is_down_or_removed};
use crate::random::Random;
use crate::reconcile::allocator::AllocatorCursor;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::{execute, execute_all};
use crate::reconcile_round::{ReconcileTarget, replace_lost, run_round, slots_to_examine};
use crate::store::{Change, PendingState, Tables};

/// The leader state that a sandbox starts from.
pub(crate) struct SandboxInit<'a> {
    pub(crate) tables: &'a Tables,
    /// The index of the next log entry.
    pub(crate) next: u64,
    pub(crate) now: Timestamp,
    pub(crate) random: Random,
    pub(crate) cursor: AllocatorCursor,
}

/// The simulated state of a dry run.
#[derive(Debug)]
pub(crate) struct Sandbox {
    pub(super) pending_state: PendingState,
    pub(super) random: Random,
    cursor: AllocatorCursor,
    started_at: Timestamp,
    dirty: Dirty,
    timers: BTreeMap<ServiceId, Timestamp>,
    /// The tasks that a worker may still have to act on.
    unsettled: BTreeSet<TaskId>,
    /// The tasks that were unsettled at the start.
    initially_unsettled: BTreeSet<TaskId>,
    /// The number of running tasks of each service at the start.
    initially_running: BTreeMap<ServiceId, u64>,
    /// The services that have changed, or whose tasks have.
    touched: BTreeMap<ServiceId, RunningCounts>,
}

/// A service's number of running tasks: at the start, now, and at its lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunningCounts {
    pub(super) before: u64,
    pub(super) now: u64,
    pub(super) fewest: u64,
}

/// The number of reconcilers that examine every slot of a service.
const SLOT_RECONCILERS: usize = 3;

/// The remaining units of work. The last round may exceed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget(pub(crate) u64);

/// Why [`Sandbox::reconcile`] returned.
enum ReconcileEnd {
    /// The reconcilers have nothing left to do.
    Settled,
    /// [`PASS_ROUNDS`] rounds have run, and work may be left.
    RoundsExhausted,
    BudgetSpent,
}

/// A sandbox as the target of a reconcile round.
struct SandboxTarget<'a> {
    sandbox: &'a mut Sandbox,
    cache: &'a LeaderCache,
}

impl ReconcileTarget for SandboxTarget<'_> {
    type Stop = Infallible;

    fn tables(&self) -> &Tables {
        self.sandbox.pending_state.tables()
    }

    fn now(&self) -> Timestamp {
        self.sandbox.pending_state.now()
    }

    fn wall_clock(&self) -> Option<Timestamp> {
        // Disable schedules, because a recurring job would keep the dry run from ever finishing.
        None
    }

    fn cache(&self) -> &LeaderCache {
        self.cache
    }

    fn lagging(&self, _: ServiceId) -> Vec<NodeId> {
        Vec::new()
    }

    fn cursor(&mut self) -> &mut AllocatorCursor {
        &mut self.sandbox.cursor
    }

    fn perform(&mut self, plan: Plan) -> Result<(), Infallible> {
        execute_all(&mut self.sandbox.pending_state, &mut self.sandbox.random, plan.steps);
        Ok(())
    }

    fn spend_and_may_continue(&mut self, _: usize) -> bool {
        // The budget is checked between rounds.
        true
    }

    fn set_timer(&mut self, service: ServiceId, at: Option<Timestamp>) {
        match at {
            None => {
                self.sandbox.timers.remove(&service);
            }
            Some(at) => {
                let timer = self.sandbox.timers.entry(service).or_insert(at);
                *timer = (*timer).min(at);
            }
        }
    }
}

impl Budget {
    pub(super) fn spend(&mut self, work: u64) {
        self.0 = self.0.saturating_sub(work);
    }

    pub(super) fn is_spent(self) -> bool {
        self.0 == 0
    }
}

impl Sandbox {
    /// Creates a sandbox from the current state.
    pub(crate) fn new(init: SandboxInit<'_>) -> Self {
        let unsettled = init
            .tables
            .tasks()
            .filter(|task| next_worker_state(init.tables, task).is_some());
        let unsettled: BTreeSet<TaskId> = unsettled.map(|task| task.id).collect();
        Self {
            pending_state: PendingState::new(init.tables.clone(), init.next, init.now),
            random: init.random,
            cursor: init.cursor,
            started_at: init.now,
            dirty: Dirty::default(),
            timers: BTreeMap::new(),
            unsettled: unsettled.clone(),
            initially_unsettled: unsettled,
            initially_running: count_running(init.tables),
            touched: BTreeMap::new(),
        }
    }

    /// Returns the simulated state.
    pub(super) fn tables(&self) -> &Tables {
        self.pending_state.tables()
    }

    /// Returns the simulated time that has passed.
    pub(super) fn elapsed(&self) -> Duration {
        self.pending_state.now().since(self.started_at)
    }

    /// Returns the services that have changed.
    pub(super) fn touched(&self) -> &BTreeMap<ServiceId, RunningCounts> {
        &self.touched
    }

    /// Simulates the loss of a node by marking it down.
    pub(super) fn lose(&mut self, node: NodeId) {
        let running: Vec<ServiceId> = self
            .tables()
            .node_tasks(node)
            .filter(|task| runs(self.tables(), task))
            .map(|task| task.service)
            .collect();
        for service in running {
            let counts = self.touch(service);
            counts.now = counts.now.saturating_sub(1);
            counts.fewest = counts.fewest.min(counts.now);
        }
        // If the node is already down, no change would mark its services dirty.
        self.dirty
            .services
            .extend(self.pending_state.tables().node_tasks(node).map(|task| task.service));
        // The scheduler and `explain` recognize the message `ASSUMED_LOST` with `is_assumed_lost`. They then neither
        // ask the user to repair the node nor count it as rejecting a task. A node that is really down must not get it.
        let is_really_down = self
            .tables()
            .node(node)
            .is_some_and(|node| node.status.state == NodeState::Down && !is_assumed_lost(node));
        let message = if is_really_down { "lost" } else { ASSUMED_LOST };
        let step = Step::SetNodeState {
            node,
            state: NodeState::Down,
            message,
        };
        execute(&mut self.pending_state, &mut self.random, step);
    }

    /// Runs until nothing changes any more. Returns false if the budget ran out; the run can be resumed with a new one.
    pub(crate) fn run(&mut self, cache: &LeaderCache, budget: &mut Budget) -> bool {
        loop {
            match self.reconcile(cache, budget) {
                ReconcileEnd::Settled | ReconcileEnd::RoundsExhausted => {}
                ReconcileEnd::BudgetSpent => return false,
            }
            let next = self.pending_state.now() + DRY_RUN_STEP;
            let workers_acted = self.simulate_workers();
            if workers_acted {
                self.pending_state.set_now(next);
                continue;
            }
            // Only timers are left, so skip ahead to the first one.
            let Some(due) = self.timers.values().min().copied() else {
                return true;
            };
            let now = next.max(due);
            self.pending_state.set_now(now);
            let expired = self.timers.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id);
            self.dirty.services.extend(expired);
        }
    }

    /// Returns the simulated time.
    pub(super) fn now(&self) -> Timestamp {
        self.pending_state.now()
    }

    /// Reverts the store to its initial state.
    pub(super) fn undo(&mut self) {
        self.pending_state.revert();
    }

    /// Resets the whole sandbox so that it can simulate another change.
    pub(super) fn reset(&mut self, cursor: &AllocatorCursor) {
        self.undo();
        self.pending_state.set_now(self.started_at);
        self.cursor.clone_from(cursor);
        self.dirty = Dirty::default();
        self.timers.clear();
        self.unsettled.clone_from(&self.initially_unsettled);
        self.touched.clear();
    }

    /// Returns the allocator's round-robin positions.
    pub(super) fn cursor(&self) -> &AllocatorCursor {
        &self.cursor
    }

    /// Reschedules the tasks that lost their node, as far as capacity allows.
    pub(super) fn replace_lost(&mut self, cache: &LeaderCache, budget: &mut Budget) {
        // No time passes here, so commit the automatic volume failovers at once. Their tasks can then be placed.
        crate::backups::switch::assume_failovers(&mut self.pending_state, &mut self.random);
        self.absorb_changes();
        // The other dirty flags select the steps of a full round. The steps below run regardless of them.
        let services = std::mem::take(&mut self.dirty).services;
        let tables = self.tables();
        let slots: usize = services.iter().map(|id| slots_to_examine(tables, *id)).sum();
        let scheduling = tables.nodes().count() * services.len();
        budget.spend((slots + scheduling + 1) as u64);
        let Ok(()) = replace_lost(&mut SandboxTarget { sandbox: self, cache }, services);
    }

    /// Runs rounds of the reconcilers until they have nothing left to do, or a limit is reached.
    fn reconcile(&mut self, cache: &LeaderCache, budget: &mut Budget) -> ReconcileEnd {
        for _ in 0..PASS_ROUNDS {
            self.absorb_changes();
            if self.dirty.is_empty() {
                return ReconcileEnd::Settled;
            }
            if budget.is_spent() {
                return ReconcileEnd::BudgetSpent;
            }
            budget.spend(self.estimate_work());
            let mut dirty = std::mem::take(&mut self.dirty);
            let Ok(()) = run_round(&mut SandboxTarget { sandbox: self, cache }, &mut dirty);
            self.dirty = dirty;
        }
        ReconcileEnd::RoundsExhausted
    }

    /// Estimates the cost of the next round, as the number of objects examined.
    fn estimate_work(&self) -> u64 {
        let tables = self.tables();
        let orchestrated: usize = self.dirty.services.iter().map(|id| slots_to_examine(tables, *id)).sum();
        let waiting: BTreeSet<ServiceId> = tables.unplaced_tasks().map(|task| task.service).collect();
        let scheduling = if self.dirty.schedule {
            tables.nodes().count() * (1 + waiting.len())
        } else {
            0
        };
        (orchestrated * SLOT_RECONCILERS + scheduling + self.dirty.slots.len() + 1) as u64
    }

    /// Updates the counts and the dirty set from the latest changes.
    fn absorb_changes(&mut self) {
        for change in self.pending_state.take_changes() {
            match &change {
                Change::Task(task) => {
                    let before = task.before.as_deref();
                    let after = task.after.as_deref();
                    let Some(changed_task) = after.or(before) else { continue };
                    let tables = self.pending_state.tables();
                    let ran = before.is_some_and(|task| runs(tables, task));
                    let runs_now = after.is_some_and(|task| runs(tables, task));
                    let id = changed_task.id;
                    let service = changed_task.service;
                    let counts = self.touch(service);
                    if runs_now {
                        counts.now += 1;
                    }
                    if ran {
                        counts.now = counts.now.saturating_sub(1);
                    }
                    match after {
                        Some(_) => self.unsettled.insert(id),
                        None => self.unsettled.remove(&id),
                    };
                }
                Change::Service(service) => {
                    if let Some(id) = service.id(|service| service.id) {
                        self.touch(id);
                    }
                }
                _ => {}
            }
            self.dirty.mark(&change, self.pending_state.tables());
        }
        for counts in self.touched.values_mut() {
            counts.fewest = counts.fewest.min(counts.now);
        }
    }

    /// Returns a service's counts, and marks the service as changed.
    fn touch(&mut self, service: ServiceId) -> &mut RunningCounts {
        let before = self.initially_running.get(&service).copied().unwrap_or(0);
        self.touched.entry(service).or_insert(RunningCounts {
            before,
            now: before,
            fewest: before,
        })
    }

    /// Moves every task on a ready node to its desired state. Returns false if there was nothing to do.
    fn simulate_workers(&mut self) -> bool {
        let mut has_acted = false;
        for id in std::mem::take(&mut self.unsettled) {
            let Some(task) = self.tables().task(id) else { continue };
            let Some(state) = next_worker_state(self.tables(), task) else {
                continue;
            };
            let now = self.pending_state.now();
            self.pending_state.change(id, |task| {
                task.status.ran_from = task.status.running_since();
                task.status.state = state;
                task.status.timestamp = now;
                task.status.error.clear();
                task.status.stored_reason = None;
            });
            has_acted = true;
        }
        has_acted
    }
}

/// Returns the state that a worker would move the task to, or `None` if it is already there or its node is not ready.
fn next_worker_state(tables: &Tables, task: &Task) -> Option<TaskState> {
    let node = tables.node(task.node?)?;
    let state = task.status.state;
    if node.status.state != NodeState::Ready || state < TaskState::Assigned || state.is_terminal() {
        return None;
    }
    let wanted = match task.desired {
        TaskState::Ready => TaskState::Ready,
        desired if desired <= TaskState::Complete => TaskState::Running,
        _ => TaskState::Shutdown,
    };
    (state < wanted).then_some(wanted)
}

fn count_running(tables: &Tables) -> BTreeMap<ServiceId, u64> {
    let mut counts = BTreeMap::new();
    for task in tables.tasks().filter(|task| runs(tables, task)) {
        *counts.entry(task.service).or_default() += 1;
    }
    counts
}

/// Returns whether the task is running on a node that is not down.
fn runs(tables: &Tables, task: &Task) -> bool {
    task.status.state == TaskState::Running && !task.node.is_some_and(|node| is_down_or_removed(tables, node))
}
