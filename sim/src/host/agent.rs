//! A simulated worker process: the real core, its pending disk writes, its operations in progress, and its search for
//! the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_backoff::Delays;
use shoal_manager_core::SessionId;
use shoal_proto::model::{ImageGrant, NodeDescription, NodeId, Revision, TaskId, Timestamp};
use shoal_worker_core::{Action, CoreConfig, PersistedState, PullId, StateUpdate, WorkerCore, WriteQueue};

use crate::limits::{RECONNECT, REDIRECTS};

/// A simulated worker process.
#[derive(Debug)]
pub(crate) struct AgentProcess {
    pub(crate) core: WorkerCore,
    /// The state that has yet to be written to disk.
    pub(crate) write_queue: WriteQueue,
    /// The record being written.
    pub(crate) saving: Option<StateUpdate>,
    /// The operations in progress, by the number that [`Self::begin`] gave them.
    pub(crate) operations: BTreeMap<u64, Action>,
    pub(crate) operations_started: u64,
    /// The state of moves that is lost with the process.
    pub(crate) transfers: super::moves::Transfers,
    /// The data jobs that have not been cancelled, each with the snapshot that it took when it began. The snapshot is
    /// `None` if one of the job's volumes was missing or had been replaced.
    pub(crate) data_jobs: BTreeMap<shoal_proto::model::DataJobId, Option<super::moves::Copies>>,
    /// Which other nodes may fetch which images from this one.
    pub(crate) grants: BTreeSet<ImageGrant>,
    /// This worker's image fetches that their source has accepted, because it held a grant for them at some point.
    pub(crate) admitted_fetches: BTreeSet<PullId>,
    /// The last timer that the core requested, by the host's clock.
    pub(crate) timer: Option<Timestamp>,
    /// When each renewal that has not been granted was requested, by the host's clock.
    pub(crate) lease_requests: BTreeMap<u64, Timestamp>,
    /// When the newest of the granted renewals was requested. The lease counts from this time.
    pub(crate) lease_start: Timestamp,
    pub(crate) leader_search: LeaderSearch,
    pub(crate) session: Option<LiveSession>,
    /// The host is shutting down, and powers off once the tasks have stopped.
    pub(crate) is_shutting_down: bool,
}

/// The state of the search for the leader.
#[derive(Debug)]
pub(crate) struct LeaderSearch {
    /// Counts attempts. Responses to earlier ones are ignored.
    pub(crate) attempt: u64,
    /// The leader's address, from a manager that redirected the worker.
    pub(crate) hint: Option<String>,
    /// The position of the manager to try next, modulo the number of known managers.
    pub(crate) next_manager: usize,
    /// How many redirects in a row have been followed.
    pub(crate) redirects: u32,
    /// The pauses between attempts, before jitter.
    pub(crate) pauses: Delays,
    /// The stream that has been opened but not accepted yet.
    pub(crate) opening: Option<SessionId>,
}

/// A session that the leader has accepted.
#[derive(Debug)]
pub(crate) struct LiveSession {
    pub(crate) id: SessionId,
    /// When the last message from the leader arrived, in simulated time.
    pub(crate) last_received: Timestamp,
    /// For each heartbeat in flight, the last report sent before it. The heartbeat's response acknowledges that report.
    pub(crate) heartbeats: VecDeque<Option<u64>>,
    pub(crate) last_report: Option<u64>,
    /// The revision and the tasks with open requests that were last reported.
    pub(crate) applied: (Revision, BTreeSet<TaskId>),
    /// The volumes that were last reported.
    pub(crate) volumes: Option<shoal_proto::model::VolumeReport>,
}

impl AgentProcess {
    /// Creates a process that has just started with the saved state.
    pub(crate) fn new(node: NodeId, saved: PersistedState) -> Self {
        Self {
            core: WorkerCore::new(CoreConfig::new(node, NodeDescription::default()), saved),
            write_queue: WriteQueue::default(),
            saving: None,
            operations: BTreeMap::new(),
            operations_started: 0,
            transfers: super::moves::Transfers::new(),
            data_jobs: BTreeMap::new(),
            grants: BTreeSet::new(),
            admitted_fetches: BTreeSet::new(),
            timer: None,
            lease_requests: BTreeMap::new(),
            lease_start: Timestamp::default(),
            leader_search: LeaderSearch {
                attempt: 0,
                hint: None,
                next_manager: 0,
                redirects: 0,
                pauses: RECONNECT.start(),
                opening: None,
            },
            session: None,
            is_shutting_down: false,
        }
    }

    /// Registers an operation in progress and returns its number.
    pub(crate) fn begin(&mut self, action: Action) -> u64 {
        self.operations_started += 1;
        self.operations.insert(self.operations_started, action);
        self.operations_started
    }

    /// Returns the stop operation in progress for this task, if any.
    pub(crate) fn stop_of(&self, task: TaskId) -> Option<u64> {
        let is_stop = |action: &Action| matches!(action, Action::StopContainer { task: of, .. } if *of == task);
        self.operations
            .iter()
            .find(|(_, action)| is_stop(action))
            .map(|(number, _)| *number)
    }
}

impl LiveSession {
    pub(crate) fn new(id: SessionId, now: Timestamp) -> Self {
        Self {
            id,
            last_received: now,
            heartbeats: VecDeque::new(),
            last_report: None,
            applied: Default::default(),
            volumes: None,
        }
    }
}

impl LeaderSearch {
    /// Ends the search. If the session is lost, the same manager is tried first.
    pub(crate) fn on_welcome(&mut self) {
        self.pauses.reset();
        self.redirects = 0;
        self.next_manager = self.next_manager.wrapping_sub(1);
    }

    /// Makes `leader` the manager to try next, and returns `true`. Returns `false` if no leader was named or the
    /// redirect limit is reached.
    pub(crate) fn redirect(&mut self, leader: Option<String>) -> bool {
        if leader.is_none() || self.redirects >= REDIRECTS {
            self.redirects = 0;
            return false;
        }
        self.redirects += 1;
        self.hint = leader;
        true
    }

    /// Picks the manager to try next.
    pub(crate) fn next(&mut self, managers: &[String]) -> Option<String> {
        if let Some(hint) = self.hint.take() {
            return Some(hint);
        }
        let candidate = managers.get(self.next_manager % managers.len().max(1)).cloned();
        self.next_manager = self.next_manager.wrapping_add(1);
        candidate
    }
}
