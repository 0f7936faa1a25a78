//! Tracks which task statuses must be reported to the leader, numbers the reports, and resends them until they are
//! acknowledged.
//!
//! It stores no statuses. A report contains the status at the time of sending, which coalesces changes. Reports are
//! idempotent, so each session starts by reporting everything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::{TaskId, Timestamp};

/// The tasks whose status must be reported.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outbox {
    connected: bool,
    changed: BTreeSet<TaskId>,
    /// The tasks reported in this session but not acknowledged, with the report's sequence number.
    sent: BTreeMap<TaskId, u64>,
    sent_at: Timestamp,
    sequence: u64,
}

impl Outbox {
    /// Starts a session and queues all of these tasks.
    pub(crate) fn connect(&mut self, all: impl Iterator<Item = TaskId>) {
        self.connected = true;
        self.sent.clear();
        self.changed = all.collect();
    }

    /// Returns whether a session is up.
    pub(crate) fn is_connected(&self) -> bool {
        self.connected
    }

    /// Ends the session. Later changes are reported to the next leader.
    pub(crate) fn disconnect(&mut self) {
        self.connected = false;
        self.sent.clear();
    }

    /// Queues a task whose status changed.
    pub(crate) fn changed(&mut self, task: TaskId) {
        self.changed.insert(task);
    }

    /// Drops a task that the managers have deleted.
    pub(crate) fn forget(&mut self, task: TaskId) {
        self.changed.remove(&task);
        self.sent.remove(&task);
    }

    /// Records that the leader has received all reports up to `sequence`.
    pub(crate) fn acknowledged(&mut self, sequence: u64) {
        self.sent.retain(|_, sent| *sent > sequence);
    }

    /// Requeues the reports that were not acknowledged in time.
    pub(crate) fn repeat(&mut self, now: Timestamp, after: Duration) {
        if self.repeat_at(after).is_some_and(|at| now >= at) {
            self.changed.extend(std::mem::take(&mut self.sent).into_keys());
        }
    }

    /// Returns when unacknowledged reports are due to be resent.
    pub(crate) fn repeat_at(&self, after: Duration) -> Option<Timestamp> {
        (self.connected && !self.sent.is_empty()).then(|| self.sent_at + after)
    }

    /// Takes the tasks to report now, with the report's sequence number.
    pub(crate) fn take(&mut self, now: Timestamp) -> Option<(u64, BTreeSet<TaskId>)> {
        if !self.connected || self.changed.is_empty() {
            return None;
        }
        let tasks = std::mem::take(&mut self.changed);
        self.sequence += 1;
        self.sent_at = now;
        self.sent.extend(tasks.iter().map(|task| (*task, self.sequence)));
        Some((self.sequence, tasks))
    }
}
