//! The state machine of one move on its source or its target.
//!
//! The leader sets the move's phase, and [`State`] is what this node has done. The commit is the phase from which the
//! target's copy is authoritative. The outcomes are the final phases: `Started`, `Aborted` and `Abandoned`. The fence
//! keeps the source's copy from being started or changed, and publishing makes the target's copy usable.
//!
//! Before the commit, a step is tried once: its failure is reported, and the leader aborts the move. Later steps are
//! retried until they succeed.
//!
//! Invariants: the source lifts its fence only on an outcome, and drops its copy only on `Started`. The target
//! publishes only a verified copy, and discards one only on `Aborted`.

use std::sync::Arc;

use shoal_proto::model::{
    MountKind, MoveAssignment, MovePhase, MoveProgress, MoveReport, MoveSubject, NodeId, Task, Timestamp,
};

use super::step::{MoveRecord, MoveStage, MoveStep};
use crate::CoreLimits;
use crate::retry::Retry;

/// One move on this node.
#[derive(Debug, Clone)]
pub(super) struct MoveMachine {
    /// `None` if the leader has not listed the move, or no longer does.
    pub(super) assignment: Option<Arc<MoveAssignment>>,
    subject: MoveSubject,
    pub(super) progress: MoveProgress,
    pub(super) retry: Retry,
    is_source: bool,
    phase: MovePhase,
    state: State,
    running: Option<MoveStep>,
    /// Whether `Cancel` has been issued for the running transfer.
    is_cancelled: bool,
    /// Why this node cannot do its part before the commit.
    failure: Option<String>,
    /// Why the last step after the commit failed. That step is being retried.
    retry_error: Option<String>,
}

/// What this node has done. Between `New` and `Finished`, a source goes from `Offered` to `Sent`, and a target from
/// `Received` to `Started`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    Offered,
    /// The fence may exist.
    Fencing,
    Fenced,
    Sent,
    Received,
    Verified,
    Published,
    Started,
    Finished,
}

impl MoveMachine {
    /// Creates the machine of a move of which the node `this_node` has no record.
    pub(super) fn new(assignment: &MoveAssignment, this_node: NodeId) -> Self {
        Self::with_state(assignment.subject.clone(), assignment.source == this_node, State::New)
    }

    /// Creates the machine of a move that an earlier process began. A transfer does not survive its process, so the
    /// move fails unless the target's copy was already verified.
    pub(super) fn from_record(record: &MoveRecord) -> Self {
        let state = match record.stage {
            MoveStage::Fenced => State::Fenced,
            MoveStage::Staging => State::New,
            MoveStage::Verified => State::Verified,
            MoveStage::Published => State::Published,
        };
        let failure = matches!(state, State::New | State::Fenced).then(|| RESTARTED.to_owned());
        // A source records only its fence. All other stages are the target's.
        let is_source = state == State::Fenced;
        Self {
            failure,
            ..Self::with_state(record.subject.clone(), is_source, state)
        }
    }

    fn with_state(subject: MoveSubject, is_source: bool, state: State) -> Self {
        Self {
            assignment: None,
            subject,
            progress: MoveProgress::default(),
            retry: Retry::default(),
            is_source,
            phase: MovePhase::Checking,
            state,
            running: None,
            is_cancelled: false,
            failure: None,
            retry_error: None,
        }
    }

    pub(super) fn assign(&mut self, assignment: Arc<MoveAssignment>) {
        self.advance(assignment.phase);
        self.assignment = Some(assignment);
        let starting_phase = if self.is_source {
            MovePhase::Checking
        } else {
            MovePhase::Copying
        };
        // If this process has done nothing although the move is past the phase in which this node begins, an earlier
        // process began the work, and it is lost.
        let has_done_nothing = self.state == State::New && self.running.is_none();
        if has_done_nothing && self.phase > starting_phase {
            self.failure.get_or_insert_with(|| RESTARTED.to_owned());
            if !self.is_source && self.phase == MovePhase::Committed {
                self.retry_error = Some("the verified copy is missing".to_owned());
            }
        }
    }

    /// Moves on to a later phase, unless an outcome has been reached. An earlier phase, which a deposed leader may
    /// send, is ignored.
    pub(super) fn advance(&mut self, phase: MovePhase) {
        if !self.phase.is_outcome() && phase > self.phase {
            self.phase = phase;
            self.retry_error = None;
            self.retry.succeeded();
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state == State::Finished
    }

    /// Returns whether the move's subject is a standalone container, and not the volumes of a slot.
    pub(super) fn is_of_container(&self) -> bool {
        self.subject.slot().is_none()
    }

    /// Returns whether the move includes the task's slot. A service that has joined the moving group since the move
    /// began is not listed in the subject, so its tasks are recognized by the volumes that they mount.
    pub(super) fn affects(&self, task: &Task) -> bool {
        let is_group = !self.subject.members().is_empty();
        let mounts_moved_volume = || {
            let mut mounts = task.spec.container.mounts.iter();
            mounts.any(|mount| match &mount.kind {
                MountKind::Volume { source, .. } => self.subject.volumes().contains(source),
                MountKind::Bind { .. }
                | MountKind::Tmpfs { .. }
                | MountKind::Cluster { .. }
                | MountKind::Image { .. } => false,
            })
        };
        self.subject.includes(task) || (is_group && mounts_moved_volume())
    }

    /// Returns whether the volumes on this node are fenced or have not been published.
    pub(super) fn holds_slot(&self) -> bool {
        match self.state {
            State::New => !self.is_source,
            State::Fencing | State::Fenced | State::Sent | State::Received | State::Verified => true,
            State::Offered | State::Published | State::Started | State::Finished => false,
        }
    }

    /// Returns the step to perform now, if any. `is_stopped` tells whether the slot has no process on this node.
    pub(super) fn begin_step(&mut self, is_stopped: bool, now: Timestamp) -> Option<MoveStep> {
        if let Some(step) = &self.running {
            let is_transfer = matches!(
                step,
                MoveStep::Receive(_) | MoveStep::ReceiveFinal | MoveStep::SendFinal
            );
            if is_transfer && self.phase.is_outcome() && !self.is_cancelled {
                self.is_cancelled = true;
                return Some(MoveStep::Cancel);
            }
            return None;
        }
        let has_failed = self.failure.is_some() && self.phase < MovePhase::Committed;
        if has_failed || self.is_finished() || self.retry.wait(now).is_some() {
            return None;
        }
        self.running = if self.is_source {
            self.source_step(is_stopped)
        } else {
            self.target_step()
        };
        if self.running == Some(MoveStep::Fence) {
            self.state = State::Fencing;
        }
        self.running.clone()
    }

    fn source_step(&self, is_stopped: bool) -> Option<MoveStep> {
        match (self.phase, self.state) {
            (MovePhase::Checking, State::New) => self.assignment.clone().map(MoveStep::Offer),
            (MovePhase::Stopping, State::Offered) => Some(MoveStep::Fence),
            (MovePhase::Stopping, State::Fenced) if is_stopped => Some(MoveStep::SendFinal),
            (MovePhase::Started, _) => Some(MoveStep::DropOld),
            (MovePhase::Aborted, _) => Some(MoveStep::Release { restart: true }),
            (MovePhase::Abandoned, _) => Some(MoveStep::Release { restart: false }),
            _ => None,
        }
    }

    fn target_step(&self) -> Option<MoveStep> {
        match (self.phase, self.state) {
            (MovePhase::Copying, State::New) => self.assignment.clone().map(MoveStep::Receive),
            (MovePhase::Stopping, State::Received) => Some(MoveStep::ReceiveFinal),
            (MovePhase::Committed | MovePhase::Started | MovePhase::Abandoned, State::Verified) => {
                Some(MoveStep::Publish)
            }
            (MovePhase::Committed, State::Published) if self.is_of_container() => Some(MoveStep::Start),
            (phase, _) if phase.is_outcome() => Some(MoveStep::Discard),
            _ => None,
        }
    }

    /// Records the result of the step in progress.
    pub(super) fn step_done(&mut self, result: Result<(), String>, now: Timestamp, limits: &CoreLimits) {
        let Some(step) = self.running.take() else { return };
        let state = match step {
            MoveStep::Offer(_) => State::Offered,
            MoveStep::Fence => State::Fenced,
            MoveStep::SendFinal => State::Sent,
            MoveStep::Receive(_) => State::Received,
            MoveStep::ReceiveFinal => State::Verified,
            MoveStep::Publish => State::Published,
            MoveStep::Start => State::Started,
            MoveStep::Release { .. } | MoveStep::DropOld | MoveStep::Discard => State::Finished,
            MoveStep::Cancel => return,
        };
        // The steps to these states follow the commit or an outcome, when the move can no longer be aborted.
        let is_retried = matches!(state, State::Published | State::Started | State::Finished);
        match result {
            Ok(()) => {
                self.state = state;
                self.retry_error = None;
                self.retry.succeeded();
            }
            Err(reason) if is_retried => {
                self.retry_error = Some(reason);
                self.retry.failed(now, limits);
            }
            Err(reason) => self.failure = Some(reason),
        }
    }

    pub(super) fn report(&self) -> MoveReport {
        let completed = match self.state {
            State::New => None,
            State::Offered | State::Fencing | State::Fenced => Some(MovePhase::Checking),
            State::Received => Some(MovePhase::Copying),
            // A standalone container completes the phase `Committed` only once it has been started.
            State::Published if self.is_of_container() => Some(MovePhase::Stopping),
            State::Sent | State::Verified => Some(MovePhase::Stopping),
            State::Published | State::Started => Some(MovePhase::Committed),
            State::Finished => Some(self.phase),
        };
        let error = if self.phase < MovePhase::Committed {
            &self.failure
        } else {
            &self.retry_error
        };
        MoveReport {
            completed,
            error: error.clone(),
            progress: self.progress,
        }
    }
}

const RESTARTED: &str = "the daemon restarted during the copy";
