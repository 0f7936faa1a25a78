//! Tracks what must be written to disk and which actions wait for it. The core's owner does the writing.
//!
//! Each [`StateUpdate`] is stored twice. It is first recorded without a sync, which survives a crash of the daemon. It
//! is then written durably, which also survives a power loss.
//!
//! Container and network actions do not wait for the durable write, because after a power loss the containers and the
//! kernel state are gone too. Only task reports wait for it, and only for terminal states: the managers never run a
//! finished task again, so the host must not either.
//!
//! Invariant: reports are released in their original order.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{AssignmentSet, TaskId, TaskStatus};

use crate::{Action, PersistedState};

/// The changed parts of [`PersistedState`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StateUpdate {
    /// From the last `PersistAssignments`. It must be written before `ended`, which drops tasks that are no longer
    /// assigned.
    pub assignments: Option<Arc<AssignmentSet>>,
    /// From the last `PersistEnded`.
    pub ended: Option<Arc<BTreeMap<TaskId, TaskStatus>>>,
}

/// The updates that are not on disk yet, and the reports that wait for them.
#[derive(Debug, Clone, Default)]
pub struct WriteQueue {
    next: PendingWrite,
    in_progress: Option<PendingWrite>,
}

/// One write and the reports that wait for it.
#[derive(Debug, Clone, Default)]
struct PendingWrite {
    update: StateUpdate,
    reports: Vec<Action>,
}

impl WriteQueue {
    /// Takes the actions from one call of the core. Returns the update to record and the actions that may start once it
    /// is recorded, or earlier if [`Action::can_precede_record`]. Recording must survive a daemon crash, but need not be
    /// synced.
    pub fn submit(&mut self, actions: Vec<Action>) -> (StateUpdate, Vec<Action>) {
        let mut update = StateUpdate::default();
        let mut ready = Vec::new();
        for action in actions {
            match action {
                Action::PersistAssignments(set) => update.assignments = Some(set),
                Action::PersistEnded(ended) => update.ended = Some(ended),
                Action::Report { .. } if update.ended.is_some() || self.next.holds_reports() => {
                    self.next.reports.push(action);
                }
                Action::Report { .. } => match self.in_progress.as_mut().filter(|entry| entry.holds_reports()) {
                    Some(entry) => entry.reports.push(action),
                    None => ready.push(action),
                },
                action => ready.push(action),
            }
        }
        self.next.update.merge(update.clone());
        (update, ready)
    }

    /// Returns the next update to write, unless there is none or a write is in progress.
    pub fn begin(&mut self) -> Option<StateUpdate> {
        if self.in_progress.is_some() || self.next.update.is_empty() {
            return None;
        }
        let entry = self.in_progress.insert(std::mem::take(&mut self.next));
        Some(entry.update.clone())
    }

    /// Completes the write in progress and returns the reports that waited for it.
    pub fn saved(&mut self) -> Vec<Action> {
        self.in_progress.take().map(|entry| entry.reports).unwrap_or_default()
    }

    /// Requeues a failed write. It releases all waiting reports anyway, because a failing disk must not keep the
    /// managers from learning what happened to the tasks.
    pub fn failed(&mut self) -> Vec<Action> {
        let Some(mut entry) = self.in_progress.take() else {
            return Vec::new();
        };
        entry.update.merge(std::mem::take(&mut self.next.update));
        self.next.update = entry.update;
        entry.reports.append(&mut self.next.reports);
        entry.reports
    }
}

impl PendingWrite {
    /// Returns whether reports must wait for this write, which they must if it has terminal task states.
    fn holds_reports(&self) -> bool {
        self.update.ended.is_some()
    }
}

impl StateUpdate {
    /// Returns whether nothing changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.assignments.is_none() && self.ended.is_none()
    }

    /// Merges a later update into this one.
    fn merge(&mut self, later: Self) {
        self.assignments = later.assignments.or(self.assignments.take());
        self.ended = later.ended.or(self.ended.take());
    }
}

impl Action {
    /// Returns whether this action may start while the update from the same call is still being recorded. That is safe
    /// for these actions: if the daemon is killed in between, the next daemon returns the data path to the previous
    /// record, and the leader has not been told of the change.
    #[must_use]
    pub fn can_precede_record(&self) -> bool {
        matches!(
            self,
            Self::Pull { .. }
                | Self::EnsureNetwork { .. }
                | Self::SetPeers { .. }
                | Self::SetServices(_)
                | Self::CreateEndpoint(_)
        )
    }
}

impl PersistedState {
    /// Applies an update.
    pub fn apply(&mut self, update: &StateUpdate) {
        if let Some(set) = &update.assignments {
            self.assignments = Some(Arc::clone(set));
        }
        if let Some(ended) = &update.ended {
            self.ended = Arc::clone(ended);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(sequence: u64) -> Action {
        Action::Report {
            sequence,
            reports: Vec::new(),
        }
    }

    fn ended() -> Action {
        Action::PersistEnded(Arc::default())
    }

    #[test]
    fn only_reports_wait_and_only_for_terminal_states() {
        let mut queue = WriteQueue::default();
        let applied = Action::Applied {
            revision: shoal_proto::model::Revision(1),
        };
        let (update, ready) = queue.submit(vec![
            Action::PersistAssignments(Arc::default()),
            applied.clone(),
            report(1),
        ]);
        assert!(update.assignments.is_some());
        assert_eq!(ready, [applied.clone(), report(1)]);
        assert_eq!(queue.begin(), Some(update));
        let (_, ready) = queue.submit(vec![ended(), report(2), applied.clone()]);
        assert_eq!(
            (ready, queue.begin()),
            (vec![applied], None),
            "a write is already in progress"
        );
        assert_eq!(queue.saved(), []);
        assert!(queue.begin().unwrap().assignments.is_none());
        assert_eq!(
            queue.submit(vec![report(3)]).1,
            [],
            "it must not overtake the second report"
        );
        assert_eq!(queue.saved(), [report(2), report(3)]);
        assert_eq!(
            (queue.begin(), queue.submit(vec![report(4)]).1),
            (None, vec![report(4)])
        );
    }

    #[test]
    fn a_failed_write_releases_reports_and_is_retried() {
        let mut queue = WriteQueue::default();
        queue.submit(vec![Action::PersistAssignments(Arc::default()), ended(), report(1)]);
        let first = queue.begin().unwrap();
        queue.submit(vec![ended(), report(2)]);
        assert_eq!(queue.failed(), [report(1), report(2)]);
        assert_eq!(queue.begin(), Some(first));
    }
}
