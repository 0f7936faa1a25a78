//! The leader's reconcile loop. It reconciles what changed, then what that changed in turn, until nothing is dirty.
//!
//! - An *iteration* is one call into the leader. Its work is counted in `effort`, and limited by `ITERATION_WORK`.
//! - A *pass* is the reconciliation that an iteration does. It consists of at most `PASS_ROUNDS` rounds.
//! - A *round* runs each reconciler on what is dirty. Its changes make objects dirty for the next round.
//! - A *sweep*, also called a full resync, recovers from missed changes. It starts every `FULL_PASS_PERIOD` and marks
//!   every object as dirty, one batch per tick, so it can span many passes.

use shoal_proto::model::{NodeId, NodeState, ServiceId, Task, TaskState, Timestamp};

use super::{LeaderState, LeadershipLost};
use crate::dirty::Sweep;
use crate::dispatch::Dispatcher;
use crate::limits::{
    BATCH_WEIGHT, FULL_PASS_PERIOD, ITERATION_WORK, PASS_ROUNDS, PLAN_STEPS, PROPOSALS_IN_FLIGHT, STEP_WORK,
};
use crate::output::CloseReason;
use crate::plan::{Plan, Step};
use crate::raft::RaftNode;
use crate::reconcile::allocator::AllocatorCursor;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::{ca_rotation, execute, node_status};
use crate::reconcile_round::{ReconcileFn, ReconcileTarget, run_round, slots_to_examine};
use crate::releases::advance::{advance_release, advance_woken_release, release_to_wake};
use crate::store::{Change, Tables};

/// The leader state as the target of a reconcile round, with the Raft node that takes its proposals.
struct ReconcileCtx<'a> {
    leader: &'a mut LeaderState,
    raft: &'a mut RaftNode,
}

impl ReconcileTarget for ReconcileCtx<'_> {
    type Stop = LeadershipLost;

    fn tables(&self) -> &Tables {
        self.leader.pending_state.tables()
    }

    fn now(&self) -> Timestamp {
        self.leader.now
    }

    fn wall_clock(&self) -> Option<Timestamp> {
        Some(self.leader.wall_clock())
    }

    fn cache(&self) -> &LeaderCache {
        &self.leader.cache
    }

    fn lagging(&self, service: ServiceId) -> Vec<NodeId> {
        let tables = self.tables();
        // Reconciliation runs ahead of the log, but workers are sent only committed state. While the decision to stop a
        // running task is uncommitted, no node can have applied it, so all of them count as lagging.
        let is_uncommitted = |task: &Task| task.meta.version.0 > self.raft.applied();
        let is_told_to_stop =
            |task: &Task| task.status.state == TaskState::Running && task.desired > TaskState::Running;
        if tables
            .service_tasks(service)
            .any(|task| is_told_to_stop(task) && is_uncommitted(task))
        {
            return Dispatcher::all_lagging(tables);
        }
        self.leader.dispatcher.lagging(service, tables).collect()
    }

    fn cursor(&mut self) -> &mut AllocatorCursor {
        &mut self.leader.cursor
    }

    fn perform(&mut self, plan: Plan) -> Result<(), LeadershipLost> {
        self.leader.perform(self.raft, plan)
    }

    /// Adds to the effort of this iteration. Returns whether the effort is still below the limit.
    fn spend_and_may_continue(&mut self, work: usize) -> bool {
        self.leader.effort += work;
        self.leader.effort < ITERATION_WORK
    }

    /// Returns false if the service has work left and must stay dirty for the next round. For a service that the
    /// throttle has paused, it returns true, because a timer makes the service dirty again when the pause ends.
    fn reconcile_throttled(
        &mut self,
        service: ServiceId,
        reconcile: ReconcileFn<Self>,
    ) -> Result<bool, LeadershipLost> {
        let now = self.leader.now;
        let effort_before = self.leader.effort;
        if let Some(end) = self.leader.throttle.paused_until(service, now) {
            self.set_timer(service, Some(end));
            return Ok(true);
        }
        let slots = slots_to_examine(self.tables(), service);
        let step_limit = self.leader.throttle.step_limit(service, slots, now);
        let is_complete = reconcile(self, service, step_limit)?;
        self.leader.effort += slots;
        self.leader
            .throttle
            .record_work(service, self.leader.effort - effort_before, now);
        Ok(is_complete)
    }

    /// Sets the service's timer to `at`, unless it is already set to an earlier time. `None` cancels the timer.
    fn set_timer(&mut self, service: ServiceId, at: Option<Timestamp>) {
        let timers = &mut self.leader.timers;
        match at {
            None => {
                timers.remove(&service);
            }
            Some(at) => {
                let timer = timers.entry(service).or_insert(at);
                *timer = (*timer).min(at);
            }
        }
    }
}

impl LeaderState {
    /// Runs one pass: starts the work that is due, and then reconciles what is dirty.
    pub(super) fn reconcile_pass(&mut self, raft_node: &mut RaftNode) -> Result<(), LeadershipLost> {
        self.wake();
        self.advance_controllers();
        self.run_rounds(raft_node)
    }

    /// Advances the controllers that run once per pass: those of releases, traffic and backups.
    fn advance_controllers(&mut self) {
        self.advance_releases();
        // The traffic and backup controllers learn of changes only when those are absorbed.
        self.absorb_changes();
        self.traffic.advance(&mut self.pending_state, &mut self.random);
        let wall = self.wall_clock();
        let unreachable = self.problems.unreachable_managers();
        self.backups
            .advance(&mut self.pending_state, &mut self.random, wall, unreachable);
    }

    /// Runs reconcile rounds until nothing is dirty, the log is too far behind, or this iteration's work limit is
    /// reached. Before each round, woken releases and floating addresses react to the latest changes.
    fn run_rounds(&mut self, raft_node: &mut RaftNode) -> Result<(), LeadershipLost> {
        for _ in 0..PASS_ROUNDS {
            // Mark as dirty whatever the controllers or the previous round have changed.
            self.absorb_changes();
            self.advance_woken_releases();
            // This precedes the check below, so that a floating address gets a new holder even while the log is behind.
            self.advance_floating();
            let behind = raft_node.next_index().saturating_sub(raft_node.applied()) > PROPOSALS_IN_FLIGHT;
            let is_idle = self.dirty.is_empty() && self.woken_releases.is_empty();
            if is_idle || behind || self.effort >= ITERATION_WORK {
                return Ok(());
            }
            let mut dirty = std::mem::take(&mut self.dirty);
            if std::mem::take(&mut dirty.liveness) {
                self.reconcile_nodes(raft_node)?;
            }
            run_round(
                &mut ReconcileCtx {
                    leader: self,
                    raft: raft_node,
                },
                &mut dirty,
            )?;
            // The round has left its unfinished work in `dirty`. Put that back for a later round.
            self.dirty = dirty;
            // Propose only between rounds, so that a round's successive changes to one object enter the log together.
            if self.pending_state.weight() >= PLAN_STEPS {
                self.propose(raft_node)?;
            }
        }
        Ok(())
    }

    /// Updates the nodes' states and status messages, and completes a root CA rotation if all nodes are ready for it.
    fn reconcile_nodes(&mut self, raft_node: &mut RaftNode) -> Result<(), LeadershipLost> {
        let plan = self.decide_liveness();
        self.perform(raft_node, plan)?;
        let plan = node_status::decide(
            self.pending_state.tables(),
            &self.fault_reports,
            &self.clock_offsets,
            &self.floating.leaving,
            self.now,
        );
        self.perform(raft_node, plan)?;
        let plan = ca_rotation::decide(self.pending_state.tables());
        self.perform(raft_node, plan)
    }

    /// Polls all releases in progress if that is due. The release with the shortest pause sets the next poll.
    fn advance_releases(&mut self) {
        if self.now < self.releases_due {
            return;
        }
        let active: Vec<_> = self
            .pending_state
            .tables()
            .active_revisions()
            .map(|revision| revision.id)
            .collect();
        let mut pauses = Vec::new();
        for revision in active {
            // Each step gets its own log entry, as the request for a release does.
            self.prepare_command();
            let reports = self.problems.probe_reports();
            let pause = advance_release(&mut self.pending_state, &mut self.random, reports, revision);
            pauses.push(pause);
        }
        self.releases_due = self.now + pauses.into_iter().min().unwrap_or_default();
    }

    /// Advances the releases that a change has woken, without waiting for their next poll.
    fn advance_woken_releases(&mut self) {
        while let Some(revision) = self.woken_releases.pop_first() {
            self.prepare_command();
            let reports = self.problems.probe_reports();
            advance_woken_release(&mut self.pending_state, &mut self.random, reports, revision);
        }
        // Mark what the releases have changed as dirty, so that the coming round reconciles it.
        self.absorb_changes();
    }

    /// Marks the work that is due because time has passed.
    fn wake(&mut self) {
        if self.now >= self.full_pass_at && matches!(self.sweep, Sweep::Done) {
            self.full_pass_at = self.now + FULL_PASS_PERIOD;
            self.begin_sweep();
        }
        if std::mem::take(&mut self.sweep_due) {
            self.sweep.advance(&mut self.dirty, self.pending_state.tables());
        }
        let now = self.now;
        let due: Vec<ServiceId> = self
            .timers
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            self.timers.remove(&id);
            self.dirty.services.insert(id);
        }
    }

    /// Starts a sweep.
    pub(super) fn begin_sweep(&mut self) {
        self.dirty.allocate = true;
        self.dirty.schedule = true;
        self.dirty.liveness = true;
        self.dirty.volume_upgrade = true;
        self.sweep = Sweep::Services(None);
        self.sweep_due = true;
    }

    /// Takes the changes made since the last call, and passes them to the caches, the controllers and the dirty set.
    fn absorb_changes(&mut self) {
        for change in self.pending_state.take_changes() {
            match &change {
                Change::Task(task) => self
                    .cache
                    .observe(task.before.as_deref(), task.after.as_deref(), self.now),
                Change::Service(service) if service.after.is_none() => {
                    if let Some(id) = service.id(|service| service.id) {
                        self.cache.forget_service(id);
                        self.timers.remove(&id);
                    }
                }
                // A session that times out keeps its report during the grace period, but no longer.
                Change::Node(node)
                    if node
                        .after
                        .as_ref()
                        .is_some_and(|node| node.status.state == NodeState::Down) =>
                {
                    if let Some(id) = node.id(|node| node.id) {
                        self.cache.volumes.forget(id);
                    }
                }
                Change::Node(node) if node.after.is_none() => {
                    if let Some(id) = node.id(|node| node.id) {
                        self.heartbeats.forget(id);
                        self.cache.volumes.forget(id);
                    }
                }
                _ => {}
            }
            self.woken_releases
                .extend(release_to_wake(self.pending_state.tables(), &change));
            self.backups.on_change(&change);
            self.floating.on_change(&change);
            self.traffic.on_change(&change, self.pending_state.tables(), self.now);
            self.problems.on_change(&change, self.pending_state.tables(), self.now);
            self.dirty.mark(&change, self.pending_state.tables());
        }
    }

    /// Closes the node's session, forgets its reports, and stores the latest time at which its lease can expire.
    fn on_heartbeat_timeout(&mut self, node: NodeId) {
        self.closed_sessions
            .extend(self.dispatcher.close(node, CloseReason::HeartbeatTimeout));
        self.fault_reports.remove(node);
        self.clock_offsets.remove(node);
        self.problems.on_report(node, None);
        self.update_suspects();
        let until = self.leases.until(node);
        self.pending_state.change(node, |node| node.status.leased_until = until);
    }

    /// Executes a plan, splitting it into log entries of bounded size.
    pub(super) fn perform(&mut self, raft_node: &mut RaftNode, plan: Plan) -> Result<(), LeadershipLost> {
        self.effort += plan.steps.len() * STEP_WORK;
        for step in plan.steps {
            // Only the liveness reconciler plans this step, for a node that has stopped sending heartbeats.
            let timed_out = if let Step::SetNodeState { node, .. } = &step {
                Some(*node)
            } else {
                None
            };
            execute(&mut self.pending_state, &mut self.random, step);
            if let Some(node) = timed_out {
                self.on_heartbeat_timeout(node);
            }
            if self.pending_state.weight() >= BATCH_WEIGHT {
                self.propose(raft_node)?;
            }
        }
        Ok(())
    }
}
