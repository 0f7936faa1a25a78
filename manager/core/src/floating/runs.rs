//! Decides when the administrator's command or an update of DNS runs.
//!
//! The *facts* are the input of a run, such as the current holders. Runs happen one at a time, and are repeated until a
//! run with the newest facts has succeeded. None of this is stored, so each new leader runs the work once more.

use shoal_proto::model::{FloatingCommandStatus, Timestamp};

use crate::limits::{FLOATING_COMMAND_BACKOFF, FLOATING_COMMAND_SETTLE};

/// The runs of one kind of work. `Work` holds the facts that a run acts on.
#[derive(Debug)]
pub(crate) struct Runs<Work> {
    /// The work with the newest facts, if it should run at all.
    wanted: Option<Work>,
    /// The log entry that must be committed before those facts are true.
    index: u64,
    /// When a run with those facts succeeded.
    succeeded_at: Option<Timestamp>,
    /// The run in progress.
    running: Option<Run<Work>>,
    failures: u32,
    error: Option<String>,
    /// The end of the pause after an election or a failure.
    not_before: Timestamp,
}

/// One run, which its start time identifies.
#[derive(Debug)]
struct Run<Work> {
    started: Timestamp,
    work: Work,
}

impl<Work: Clone + PartialEq> Runs<Work> {
    pub(super) fn new(now: Timestamp) -> Self {
        let not_before = now + FLOATING_COMMAND_SETTLE;
        Self {
            wanted: None,
            index: 0,
            succeeded_at: None,
            running: None,
            failures: 0,
            error: None,
            not_before,
        }
    }

    /// Ends the pause after an election or a failure, so that the next run starts at once.
    pub(super) fn hurry(&mut self, now: Timestamp) {
        self.not_before = now;
    }

    /// Replaces the facts, which hold once the log entry `index` is committed. New facts end the pause after a failure.
    pub(super) fn set_wanted(&mut self, wanted: Option<Work>, index: u64, now: Timestamp) {
        if wanted == self.wanted {
            return;
        }
        if self.failures > 0 {
            self.failures = 0;
            self.hurry(now);
        }
        if wanted.is_none() {
            self.error = None;
        }
        self.wanted = wanted;
        self.index = index;
        self.succeeded_at = None;
    }

    /// Starts a run if one is due, and returns its work. `committed` is the log index of the committed store.
    pub(crate) fn poll(&mut self, committed: u64, now: Timestamp) -> Option<Work> {
        let is_needed = self.running.is_none() && self.succeeded_at.is_none();
        let may_start = now >= self.not_before && committed >= self.index;
        if !is_needed || !may_start {
            return None;
        }
        let work = self.wanted.clone()?;
        self.running = Some(Run {
            started: now,
            work: work.clone(),
        });
        Some(work)
    }

    /// Notes the result of the run that began at `started`. A run with outdated facts is followed by another at once.
    pub(crate) fn on_end(&mut self, started: Timestamp, result: Result<(), String>, now: Timestamp) {
        let Some(finished) = self.running.take_if(|run| run.started == started) else {
            return;
        };
        let Some(wanted) = &self.wanted else { return };
        self.error = result.err();
        if finished.work != *wanted {
            return;
        }
        if self.error.is_none() {
            self.failures = 0;
            self.succeeded_at = Some(now);
        } else {
            self.not_before = now + FLOATING_COMMAND_BACKOFF.delay(self.failures);
            self.failures = self.failures.saturating_add(1);
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }

    /// Returns when the newest facts were published, or `None` if a run has yet to succeed with them. If there is
    /// nothing to publish, the result is the earliest possible time, so that nothing waits for a run.
    pub(super) fn idle_since(&self) -> Option<Timestamp> {
        if self.wanted.is_some() {
            self.succeeded_at
        } else {
            Some(Timestamp::default())
        }
    }

    pub(super) fn status(&self) -> FloatingCommandStatus {
        FloatingCommandStatus {
            is_current: self.succeeded_at.is_some(),
            error: self.error.clone(),
        }
    }
}
