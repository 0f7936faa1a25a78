//! All leader-only state and behaviour, in one value that is created on election and dropped when leadership ends.
//!
//! A [`LeaderState`] owns the pending state that runs ahead of the committed store, the worker sessions, the requests
//! that wait for a quorum, and the leader's caches. None of it outlives the term: the next leader builds its own from
//! the store.
//!
//! There are three times. *Manager time* comes with each input. *Swarm time* is the leader's `now`, which [`clock`]
//! derives from manager time. Schedules follow the *wall clock*.

mod barrier;
mod clock;
mod dry_runs;
mod floating;
mod heartbeats;
mod leases;
mod membership;
mod moves;
mod node_liveness;
mod problems;
mod proposals;
mod read_index;
mod reconcile_loop;
mod requests;
mod sanitize;
mod sessions;
mod throttle;
mod verification;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::model::{ControlError, ControlErrorKind, NodeId, RevisionId, SecretOrConfigId, ServiceId, Timestamp};

use crate::dirty::{Dirty, Sweep};
use crate::dispatch::{Dispatcher, DriverResponse};
use crate::distribution::Distribution;
use crate::dry_run::FailureAnalysis;
use crate::limits::{ASSIGNMENT_BATCH_DELAY, FULL_PASS_PERIOD};
use crate::names::node_name;
use crate::raft::{Committed, RaftNode};
use crate::random::Random;
use crate::reconcile::allocator::AllocatorCursor;
use crate::reconcile::clock_skew::ClockOffsets;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::liveness::heartbeat_timeout;
use crate::reconcile::membership::MembersView;
use crate::reconcile::network_faults::FaultReports;
use crate::store::{PendingState, PreparedCommand, Tables};
use crate::{Answer, Change, CloseReason, Output, RequestId, RestoreError};

use barrier::{AwaitedChange, Barrier};
use clock::SwarmClock;
use dry_runs::DryRuns;
use heartbeats::Heartbeats;
use leases::Leases;
use membership::PendingConfChange;
use read_index::ReadIndex;
use throttle::Throttle;
use verification::PendingVerification;

pub(crate) use sessions::Hello;

/// The leader's state for one term.
#[derive(Debug)]
pub(crate) struct LeaderState {
    term: u64,
    now: Timestamp,
    clock: SwarmClock,
    /// How far the wall clock is ahead of manager time, in nanoseconds. `clock.ahead()` is the offset of swarm time.
    clock_ahead: i64,
    /// The committed store plus all writes that have not been committed yet.
    pending_state: PendingState,
    random: Random,
    /// Commands that are prepared but not yet proposed, with the log indexes that they will get.
    prepared: VecDeque<(u64, PreparedCommand)>,
    /// Commands that are proposed but not yet committed, in log order.
    inflight: VecDeque<crate::ChangeSet>,
    /// Replies that wait for their log entry to commit, by index.
    pending: BTreeMap<u64, Vec<(RequestId, PendingReply)>>,
    /// Replies to committed changes that wait for every node to apply them.
    barriers: Vec<Barrier>,
    verifications: Vec<PendingVerification>,
    dry_runs: DryRuns,
    conf_changes: VecDeque<PendingConfChange>,
    /// The objects that the next reconcile round must visit.
    dirty: Dirty,
    /// The position of the full resync, which marks every object as dirty, a few on each tick.
    sweep: Sweep,
    sweep_due: bool,
    /// The work done in the current call into the core, which `ITERATION_WORK` limits.
    effort: usize,
    throttle: Throttle,
    cache: LeaderCache,
    cursor: AllocatorCursor,
    heartbeats: Heartbeats,
    /// The data-path faults that each worker has reported.
    fault_reports: FaultReports,
    /// The offsets of the workers' clocks from this manager's.
    clock_offsets: ClockOffsets,
    /// When each service must next be reconciled even if nothing changes.
    timers: BTreeMap<ServiceId, Timestamp>,
    /// When the next full resync begins.
    full_pass_at: Timestamp,
    /// When the releases in progress are polled next.
    releases_due: Timestamp,
    /// The releases that advance before their next poll, because something that they wait for has changed.
    woken_releases: BTreeSet<RevisionId>,
    backups: crate::backups::controller::Controller,
    traffic: crate::traffic::controller::Controller,
    floating: crate::floating::controller::Controller,
    problems: crate::problems::controller::Controller,
    problems_due: bool,
    /// The simulation of node losses that is in progress for the list of problems, and its deadline.
    survival: Option<(FailureAnalysis, Timestamp)>,
    dispatcher: Dispatcher,
    distribution: Distribution,
    leases: Leases,
    read_index: ReadIndex,
    /// Outputs that close the sessions of nodes that reconciliation has marked down.
    closed_sessions: Vec<Output>,
    /// Since when pending assignments have been held back for batching.
    batching_since: Option<Timestamp>,
}

/// A reply whose log entry has not been committed yet.
#[derive(Debug)]
enum PendingReply {
    Ready(Answer),
    /// Replies with the Raft members as of the commit.
    Joined {
        raft_id: u64,
    },
    /// Replies once every node has applied the service's new endpoints.
    AfterBarrier {
        service: ServiceId,
        change: AwaitedChange,
    },
}

/// Leadership was lost or a proposal was rejected, so the leader state must be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeadershipLost;

/// The inputs for a new leader.
pub(crate) struct LeaderInit<'a> {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) tables: &'a Tables,
    pub(crate) raft: &'a RaftNode,
    pub(crate) random: Random,
    pub(crate) now: Timestamp,
}

impl LeaderState {
    /// Creates the state of a newly elected leader. The pending state is the committed store plus the unapplied log
    /// entries.
    pub(crate) fn begin(init: LeaderInit<'_>) -> Result<Self, RestoreError> {
        let LeaderInit {
            term,
            node,
            tables,
            raft: raft_node,
            random,
            now,
        } = init;
        let mut latest = tables.clone();
        for entry in raft_node.unapplied() {
            proposals::apply_entry(&mut latest, &Committed::from_entry(entry))?;
        }
        let last_written_at = latest.written_at();
        let clock = SwarmClock::new(now, last_written_at);
        let now = clock.now();
        let mut heartbeats = Heartbeats::new(node);
        let timeout = heartbeat_timeout(latest.cluster().map(AsRef::as_ref));
        for node in latest.nodes() {
            heartbeats.expect(node.id, timeout);
        }
        let mut leader = Self {
            term,
            now,
            clock,
            clock_ahead: 0,
            heartbeats,
            dirty: Dirty::default(),
            sweep: Sweep::Done,
            sweep_due: false,
            effort: 0,
            throttle: Throttle::default(),
            dispatcher: Dispatcher::new(tables),
            distribution: Distribution::new(tables, now),
            leases: Leases::new(now),
            read_index: ReadIndex::default(),
            traffic: crate::traffic::controller::Controller::new(&latest, now),
            floating: crate::floating::controller::Controller::new(node, now),
            problems: crate::problems::controller::Controller::new(&latest, now),
            problems_due: false,
            survival: None,
            pending_state: PendingState::new(latest, raft_node.next_index(), now),
            random,
            prepared: VecDeque::new(),
            inflight: VecDeque::new(),
            pending: BTreeMap::new(),
            barriers: Vec::new(),
            verifications: Vec::new(),
            dry_runs: DryRuns::default(),
            conf_changes: VecDeque::new(),
            cache: LeaderCache::default(),
            cursor: AllocatorCursor::default(),
            fault_reports: FaultReports::default(),
            clock_offsets: ClockOffsets::default(),
            timers: BTreeMap::new(),
            full_pass_at: now + FULL_PASS_PERIOD,
            releases_due: now,
            woken_releases: BTreeSet::new(),
            backups: Default::default(),
            closed_sessions: Vec::new(),
            batching_since: None,
        };
        leader.take_over_leases(last_written_at);
        leader.begin_sweep();
        Ok(leader)
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Steps down. Pending requests fail so that they can be retried at the next leader, and sessions are closed so
    /// that workers look for it.
    pub(crate) fn end(mut self) -> Vec<Output> {
        let index = self.pending_state.index().saturating_sub(1);
        let waiting = self.pending.into_values().flatten().map(|(id, _)| id);
        let conf_changes = self.conf_changes.into_iter().map(|change| change.id);
        let verifications = self.verifications.into_iter().map(|verification| verification.id);
        let dry_runs = self.dry_runs.ids();
        let reads = self.read_index.requests();
        let replies = waiting
            .chain(conf_changes)
            .chain(verifications)
            .chain(dry_runs)
            .chain(reads)
            .map(|id| Output::Reply {
                id,
                outcome: Err(leader_changed_error()),
                index,
            });
        let mut outputs: Vec<Output> = replies.collect();
        // The changes behind barriers are already committed, so those requests succeed.
        outputs.extend(self.barriers.into_iter().map(|barrier| barrier.into_reply(index, None)));
        outputs.append(&mut self.closed_sessions);
        outputs.extend(self.dispatcher.close_all(CloseReason::NotLeader));
        outputs
    }

    /// Runs the reconcilers and proposes the resulting changes.
    ///
    /// # Errors
    /// Returns [`LeadershipLost`] if Raft rejects a proposal.
    pub(crate) fn decide(
        &mut self,
        raft_node: &mut RaftNode,
        members: &MembersView,
    ) -> Result<Vec<Output>, LeadershipLost> {
        self.read_index.start_check(raft_node);
        self.reconcile_pass(raft_node)?;
        self.advance_problems(raft_node, members)?;
        self.propose(raft_node)?;
        let mut outputs = self.step_membership(raft_node, members)?;
        self.propose(raft_node)?;
        outputs.append(&mut self.closed_sessions);
        Ok(outputs)
    }

    /// Advances time to `own`, a reading of this manager's clock, and resets the work counter for a new call.
    pub(crate) fn set_now(&mut self, own: Timestamp) {
        let previous_now = self.now;
        self.now = self.clock.set(own);
        self.heartbeats.advance(self.now.since(previous_now));
        self.pending_state.set_now(self.now);
        self.effort = 0;
    }

    /// Sets the wall clock's offset, and re-evaluates scheduled jobs because a run may now be due.
    pub(crate) fn wall_clock_set(&mut self, ahead: i64) {
        if ahead != self.clock_ahead {
            self.clock_ahead = ahead;
            let scheduled = self
                .pending_state
                .tables()
                .services()
                .filter(|service| service.cron_state.is_some());
            self.dirty.services.extend(scheduled.map(|service| service.id));
        }
    }

    /// Converts the current swarm time (see `clock`) to wall-clock time, which schedules use.
    fn wall_clock(&self) -> Timestamp {
        let manager_time = self.now.0.saturating_sub(self.clock.ahead());
        Timestamp(manager_time.saturating_add(self.clock_ahead))
    }

    /// Handles a tick by scheduling the periodic work, including the heartbeat check.
    pub(crate) fn tick(&mut self) {
        self.dirty.liveness = true;
        self.dry_runs.are_due = true;
        self.sweep_due = true;
        self.problems_due = true;
        self.floating.tick();
        self.read_index.tick();
    }

    /// Sends workers their pending assignments. While reconciliation is ongoing, new tasks are batched for a bounded
    /// time.
    pub(crate) fn flush_assignments(&mut self, tables: &Tables) -> Vec<Output> {
        let since = *self.batching_since.get_or_insert(self.now);
        let can_wait = !self.dirty.is_empty() && !self.dispatcher.is_urgent();
        if can_wait && self.now.since(since) < ASSIGNMENT_BATCH_DELAY {
            return Vec::new();
        }
        self.batching_since = None;
        self.dispatcher.flush(tables)
    }

    /// Returns the secret driver requests that are due.
    pub(crate) fn poll_driver_requests(&mut self, tables: &Tables) -> impl Iterator<Item = Output> {
        self.dispatcher.poll_driver_requests(tables, self.now)
    }

    /// Handles the result of a secret driver request.
    pub(crate) fn on_driver_response(
        &mut self,
        id: SecretOrConfigId,
        response: DriverResponse,
        tables: &Tables,
        own: NodeId,
    ) {
        let manager = node_name(tables, own);
        self.dispatcher
            .on_driver_response(id, response, &manager, tables, self.now);
    }

    /// Handles a committed change. If a node was removed, returns the output that closes its session.
    pub(crate) fn on_change(&mut self, change: &Change, tables: &Tables) -> Option<Output> {
        self.distribution.on_change(change, self.pending_state.tables());
        self.dispatcher.on_change(change, tables)
    }

    /// Returns the image plans that have changed.
    pub(crate) fn distribute_images(&mut self, tables: &Tables) -> Vec<Output> {
        self.distribution.step(tables, self.now)
    }
}

fn leader_changed_error() -> ControlError {
    let text = "the leader changed before the request was committed: it may or may not have taken effect; check, then try again";
    ControlError::new(ControlErrorKind::Unavailable, text)
}
