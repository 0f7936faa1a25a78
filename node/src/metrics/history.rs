//! Remembers what the store does not keep: how often each service's tasks were restarted, and the results of scheduled
//! jobs that have left the run history.
//!
//! Every manager follows its own change feed, so a new leader knows the results of jobs. Restarts are counted only
//! while this manager is the leader, which serves them. Otherwise a manager that becomes the leader again would repeat
//! the restarts that other leaders have reported meanwhile. Nothing is stored, so a manager that restarts begins at
//! zero.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use shoal_manager::problems::{is_restarted, last_run};
use shoal_manager::{Change, ChangeSet, Difference, ManagerHandle};
use shoal_proto::model::{RunEnd, RunOutcome, Service, ServiceId, Task, TaskState, Timestamp};
use tokio::sync::broadcast::error::RecvError;

use crate::swarm::{SwarmHandle, now};

/// What is known about the past of one service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ServiceHistory {
    pub(super) restarts: u64,
    /// When the last successful run of a scheduled job ended.
    pub(super) last_success: Option<Timestamp>,
    pub(super) last_run: Option<RunEnd>,
}

impl ServiceHistory {
    /// Adds the finished runs that the service has now.
    pub(super) fn add_runs(&mut self, service: &Service) {
        let runs = service.cron_state.iter().flat_map(|state| &state.runs);
        for end in runs.filter_map(|run| run.end) {
            if end.outcome == RunOutcome::Complete {
                self.last_success = self.last_success.max(Some(end.at));
            }
        }
        if let Some(end) = last_run(service) {
            let is_latest = self.last_run.is_none_or(|known| end.at >= known.at);
            if is_latest {
                self.last_run = Some(end);
            }
        }
    }
}

/// The histories of the swarm's services. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct History(Arc<Mutex<BTreeMap<ServiceId, ServiceHistory>>>);

impl History {
    pub(super) fn of(&self, service: ServiceId) -> ServiceHistory {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&service)
            .copied()
            .unwrap_or_default()
    }

    /// Follows whichever manager this node runs, until the swarm actor stops.
    pub(super) async fn follow(&self, swarm: &SwarmHandle) {
        let follow = |manager| async move {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
            self.follow_manager(&manager).await;
        };
        swarm.with_each_manager(follow).await;
    }

    async fn follow_manager(&self, manager: &ManagerHandle) {
        let mut changes = manager.subscribe_changes();
        let since = now();
        loop {
            match changes.recv().await {
                Ok(set) => {
                    let count_restarts_since = if manager.local_status().is_leader {
                        Some(since)
                    } else {
                        None
                    };
                    self.apply(&set, count_restarts_since);
                }
                Err(RecvError::Lagged(missed)) => tracing::warn!(missed, "metrics missed some swarm changes"),
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Updates the histories from a change set. Restarts are counted only if `since` is set, and only from that time
    /// on, because a starting manager replays old log entries, which would look like a burst of restarts.
    fn apply(&self, set: &ChangeSet, since: Option<Timestamp>) {
        let mut services = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A change set from a snapshot lists every service that still exists, and no removals. Set the histories aside,
        // and take back only those of the listed services.
        let mut previous = if set.resynced {
            std::mem::take(&mut *services)
        } else {
            BTreeMap::new()
        };
        for change in &set.changes {
            match change {
                Change::Service(Difference {
                    before,
                    after: Some(after),
                }) => {
                    let history = services
                        .entry(after.id)
                        .or_insert(previous.remove(&after.id).unwrap_or_default());
                    if let Some(before) = before {
                        history.add_runs(before);
                    }
                    history.add_runs(after);
                }
                Change::Service(Difference {
                    before: Some(removed),
                    after: None,
                }) => {
                    services.remove(&removed.id);
                }
                Change::Task(Difference {
                    before: Some(before),
                    after: Some(after),
                }) if since.is_some_and(|since| after.meta.updated_at >= since) && causes_restart(before, after) => {
                    services.entry(after.service).or_default().restarts += 1;
                }
                _ => {}
            }
        }
    }
}

/// Returns whether a task that should run has ended on its own, in a way for which its restart policy replaces it.
fn causes_restart(before: &Task, after: &Task) -> bool {
    is_restarted(after) && before.desired <= TaskState::Complete && !before.status.state.is_terminal()
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{CronState, JobRun, RestartCondition, Version};

    use super::*;
    use crate::convert::testing::{service, task};

    fn changed<T>(before: Option<T>, after: Option<T>) -> Difference<T> {
        Difference {
            before: before.map(Arc::new),
            after: after.map(Arc::new),
        }
    }

    fn set(changes: Vec<Change>) -> ChangeSet {
        ChangeSet {
            index: 1,
            resynced: false,
            authors: Vec::new(),
            changes,
        }
    }

    fn failure() -> ChangeSet {
        set(vec![Change::Task(changed(
            Some(task(TaskState::Running)),
            Some(task(TaskState::Failed)),
        ))])
    }

    fn job(runs: &[(i64, RunOutcome)]) -> Service {
        let run = |(at, outcome): &(i64, RunOutcome)| JobRun {
            iteration: Version(1),
            due: Timestamp(0),
            started_at: Timestamp(0),
            end: Some(RunEnd {
                at: Timestamp(*at),
                outcome: *outcome,
            }),
        };
        Service {
            cron_state: Some(CronState {
                runs: runs.iter().map(run).collect(),
                ..CronState::default()
            }),
            ..service()
        }
    }

    #[test]
    fn only_exits_that_the_restart_policy_replaces_are_restarts() {
        use RestartCondition::{Any, OnFailure};
        use TaskState::{Complete, Failed, Orphaned, Rejected, Running, Shutdown};
        let running = task(Running);
        for (state, condition, expected) in [
            (Failed, OnFailure, true),
            (Rejected, Any, true),
            (Complete, Any, true),
            (Complete, OnFailure, false),
            (Failed, RestartCondition::None, false),
            (Shutdown, Any, false),
            (Orphaned, Any, false),
            (Running, Any, false),
        ] {
            let mut after = task(state);
            Arc::make_mut(&mut after.spec).restart.condition = condition;
            assert_eq!(causes_restart(&running, &after), expected, "{state:?} {condition:?}");
        }
        assert!(!causes_restart(
            &running,
            &Task {
                job_iteration: Some(Version(1)),
                ..task(Complete)
            }
        ));
        assert!(!causes_restart(
            &Task {
                desired: Shutdown,
                ..task(Running)
            },
            &task(Failed)
        ));
        assert!(!causes_restart(
            &task(Failed),
            &Task {
                desired: Shutdown,
                ..task(Failed)
            }
        ));
    }

    #[test]
    fn replayed_restarts_and_those_under_another_leader_are_not_counted() {
        let history = History::default();
        let written = task(TaskState::Failed).meta.updated_at;
        history.apply(&failure(), Some(Timestamp(written.0 + 1)));
        history.apply(&failure(), None);
        assert_eq!(history.of(service().id).restarts, 0);
        history.apply(&failure(), Some(written));
        assert_eq!(history.of(service().id).restarts, 1);
    }

    #[test]
    fn a_history_lasts_as_long_as_its_service() {
        let snapshot = |changes| ChangeSet {
            resynced: true,
            ..set(changes)
        };
        for (change, restarts) in [
            (snapshot(vec![Change::Service(changed(None, Some(service())))]), 1),
            (snapshot(Vec::new()), 0),
            (set(vec![Change::Service(changed(Some(service()), None))]), 0),
        ] {
            let history = History::default();
            history.apply(&failure(), Some(Timestamp(0)));
            history.apply(&change, None);
            assert_eq!(history.of(service().id).restarts, restarts);
        }
    }

    #[test]
    fn results_outlast_the_run_history() {
        let history = History::default();
        let before = job(&[(10, RunOutcome::Complete), (20, RunOutcome::Failed)]);
        history.apply(&set(vec![Change::Service(changed(Some(before), Some(job(&[]))))]), None);
        let found = history.of(service().id);
        assert_eq!(found.last_success, Some(Timestamp(10)));
        assert_eq!(
            found.last_run,
            Some(RunEnd {
                at: Timestamp(20),
                outcome: RunOutcome::Failed
            })
        );
    }
}
