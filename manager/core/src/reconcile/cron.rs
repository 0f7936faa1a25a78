//! Starts the runs of scheduled jobs and records their outcomes.
//!
//! Each run is stored with its due time. The next leader continues after that time, whatever its own clock says, so no
//! run starts twice. Missed runs are either caught up with a single run or skipped, as the labels specify. All times
//! here are wall-clock times.

use shoal_proto::model::{CronState, JobRun, RunEnd, RunOutcome, Service, SkippedRun, Timestamp, Version};

use super::job;
use crate::cron::{Concurrency, Schedule};
use crate::limits::{MISSED_RUNS_PER_PASS, RUNS_AT_ONCE};
use crate::plan::{Plan, Step};
use crate::store::Tables;

const NO_REPLICAS: &str = "the job had 0 replicas";

/// Plans the runs of one service. The plan's wake time is also a wall-clock time.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    // Admission validates the labels, so unparsable ones were written by another version.
    let (Some(stored), Ok(Some(schedule))) = (&service.cron_state, Schedule::from_labels(&service.spec.labels)) else {
        return plan;
    };
    let mut state = stored.clone();
    for run in state.runs.iter_mut().filter(|run| run.end.is_none()) {
        run.end = job::outcome(tables, service, run.iteration).map(|outcome| RunEnd { at: now, outcome });
    }
    if state.runs != stored.runs {
        keep_finished(&mut state.runs, schedule.history);
    }
    // A new schedule starts from now, and does not catch up on earlier due times.
    if state.processed_until == Timestamp::default() {
        state.processed_until = now;
    }
    let mut context = CronContext {
        schedule: &schedule,
        has_tasks: !job::is_scaled_to_zero(&service.spec),
        state,
        now,
    };
    context.evaluate(&mut plan);
    if context.state != *stored {
        plan.push(Step::Schedule {
            service: service.id,
            cron_state: Box::new(context.state),
        });
    }
    plan
}

/// A job's schedule, and the state that is being updated from it.
struct CronContext<'a> {
    schedule: &'a Schedule,
    /// False if the job is scaled to zero.
    has_tasks: bool,
    state: CronState,
    now: Timestamp,
}

/// The result of the search for the latest due time that has passed.
enum LastDue {
    /// No run is due before `first`, which is in the future.
    NotYet { first: Timestamp },
    /// One run at `due` catches up for all earlier ones. `next` is the due time after it, if there is one.
    Found { due: Timestamp, next: Option<Timestamp> },
    /// Too many runs were missed for one pass. The times up to `superseded_until` need no run, because a later one has
    /// passed too.
    Unfinished { superseded_until: Timestamp },
}

impl CronContext<'_> {
    /// Starts a run that is due, skips one that is too late, or sets the next wake time.
    fn evaluate(&mut self, plan: &mut Plan) {
        if self.state.run_requested && !self.is_busy() {
            self.state.run_requested = false;
            if self.has_tasks {
                self.start_run(self.now);
            } else {
                self.state.last_skipped = Some(SkippedRun {
                    due: self.now,
                    reason: NO_REPLICAS.to_owned(),
                });
            }
        }
        let Some(first) = self.schedule.after(self.state.processed_until) else {
            return;
        };
        match self.last_due(first) {
            LastDue::NotYet { first } => plan.wake_at(first),
            LastDue::Found { due, next } => {
                plan.wake = next;
                self.handle_due_run(due, plan);
            }
            LastDue::Unfinished { superseded_until } => {
                // The next pass continues the search at once.
                self.state.processed_until = superseded_until;
                plan.wake_at(self.now);
            }
        }
    }

    /// Starts the run, skips it if it is too late or has no tasks, or leaves it waiting for an earlier run to end.
    fn handle_due_run(&mut self, due: Timestamp, plan: &mut Plan) {
        let late = self.now.since(due);
        if !self.has_tasks || self.schedule.start_deadline.is_some_and(|deadline| late > deadline) {
            let reason = if !self.has_tasks {
                NO_REPLICAS
            } else if self.is_busy() {
                "the previous run was still running"
            } else {
                "no manager could start it in time"
            };
            self.state.last_skipped = Some(SkippedRun {
                due,
                reason: reason.to_owned(),
            });
            self.state.processed_until = due;
        } else if !self.is_busy() {
            // A run is identified by the version of its log entry, so two runs must not start in the same one. All
            // rounds of a pass have the same time and may share an entry, so wait for a later time.
            let has_just_started_run = self.state.runs.last().is_some_and(|run| run.started_at == self.now);
            if has_just_started_run {
                plan.wake_at(self.now + std::time::Duration::from_nanos(1));
                return;
            }
            self.state.processed_until = due;
            self.start_run(due);
        } else if let Some(deadline) = self.schedule.start_deadline {
            // The end of the current run triggers a reconcile anyway. This wake is for the next run's deadline.
            plan.wake_at(due + deadline + std::time::Duration::from_nanos(1));
        }
    }

    /// Searches for the latest due time that has passed, starting from the due time `first`.
    fn last_due(&self, first: Timestamp) -> LastDue {
        if first > self.now {
            return LastDue::NotYet { first };
        }
        let mut due = first;
        let mut superseded_until = self.state.processed_until;
        for _ in 0..MISSED_RUNS_PER_PASS {
            match self.schedule.after(due) {
                Some(next) if next <= self.now => {
                    superseded_until = due;
                    due = next;
                }
                next => return LastDue::Found { due, next },
            }
        }
        LastDue::Unfinished { superseded_until }
    }

    /// Returns whether the job's concurrency policy forbids another run now.
    fn is_busy(&self) -> bool {
        let running = self.state.runs.iter().filter(|run| run.end.is_none()).count();
        match self.schedule.concurrency {
            Concurrency::Forbid => running > 0,
            Concurrency::Allow => running >= RUNS_AT_ONCE,
            Concurrency::Replace => false,
        }
    }

    /// Adds a run, ends the runs that it replaces, and trims the history.
    fn start_run(&mut self, due: Timestamp) {
        let now = self.now;
        let runs = &mut self.state.runs;
        if self.schedule.concurrency == Concurrency::Replace {
            let running = runs.iter_mut().filter(|run| run.end.is_none());
            for run in running {
                run.end = Some(RunEnd {
                    at: now,
                    outcome: RunOutcome::Replaced,
                });
            }
        }
        // Leave room in the history for the new run. Keep the last result even in a history of 1, because the alert
        // for a job whose runs leave no gap needs it.
        keep_finished(runs, self.schedule.history.saturating_sub(1).max(1));
        // The default iteration marks a run that is starting. The executor replaces it with the version of its write.
        runs.push(JobRun {
            iteration: Version::default(),
            due,
            started_at: now,
            end: None,
        });
    }
}

/// Keeps only the `count` finished runs that ended last. If runs overlap, those need not be the ones that began last.
fn keep_finished(runs: &mut Vec<JobRun>, count: usize) {
    let mut finished: Vec<_> = runs
        .iter()
        .filter_map(|run| Some((run.end?.at, run.iteration)))
        .collect();
    finished.sort_unstable();
    finished.truncate(finished.len().saturating_sub(count));
    runs.retain(|run| finished.iter().all(|(_, expired)| *expired != run.iteration));
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Labels;
    use shoal_syntax::label::{SCHEDULE, SCHEDULE_CONCURRENCY};

    use super::*;

    fn minute(number: usize) -> Timestamp {
        Timestamp(i64::try_from(number).unwrap() * 60_000_000_000)
    }

    fn every_minute(concurrency: &str) -> Schedule {
        let labels = Labels::from([
            (SCHEDULE.to_owned(), "* * * * *".to_owned()),
            (SCHEDULE_CONCURRENCY.to_owned(), concurrency.to_owned()),
        ]);
        Schedule::from_labels(&labels).unwrap().unwrap()
    }

    /// Evaluates a job that is due every minute, and was last handled at minute 1, until it asks for no further pass
    /// at `now`. Returns the due times of its runs.
    fn catch_up(concurrency: &str, now: Timestamp) -> Vec<Timestamp> {
        let schedule = every_minute(concurrency);
        let state = CronState {
            processed_until: minute(1),
            ..CronState::default()
        };
        let mut context = CronContext {
            schedule: &schedule,
            has_tasks: true,
            state,
            now,
        };
        for _ in 0..10 {
            let mut plan = Plan::default();
            context.evaluate(&mut plan);
            if plan.wake != Some(now) {
                return context.state.runs.iter().map(|run| run.due).collect();
            }
        }
        panic!("{concurrency}: the job never caught up");
    }

    #[test]
    fn one_run_catches_up_even_if_the_search_takes_several_passes() {
        let limit = MISSED_RUNS_PER_PASS;
        for concurrency in ["forbid", "allow", "replace"] {
            for missed in [1, limit, limit + 1, limit + 2, 3 * limit] {
                let now = minute(1 + missed);
                assert_eq!(catch_up(concurrency, now), [now], "{concurrency}, {missed} missed");
            }
        }
    }

    #[test]
    fn the_history_keeps_the_run_that_ended_last() {
        let run = |iteration: u64, start: usize, end: Option<usize>| JobRun {
            iteration: Version(iteration),
            due: minute(start),
            started_at: minute(start),
            end: end.map(|end| RunEnd {
                at: minute(end),
                outcome: RunOutcome::Failed,
            }),
        };
        let mut runs = vec![run(1, 1, Some(4)), run(2, 2, Some(3)), run(3, 3, None)];
        keep_finished(&mut runs, 1);
        assert_eq!(runs, [run(1, 1, Some(4)), run(3, 3, None)]);
    }

    #[test]
    fn a_manual_run_without_tasks_is_skipped() {
        let mut context = CronContext {
            schedule: &every_minute("forbid"),
            has_tasks: false,
            state: CronState {
                processed_until: minute(1),
                run_requested: true,
                ..CronState::default()
            },
            now: minute(1),
        };
        context.evaluate(&mut Plan::default());
        assert_eq!(context.state.runs, []);
        assert_eq!(context.state.last_skipped.unwrap().reason, NO_REPLICAS);
    }

    #[test]
    fn a_manual_run_and_a_due_run_start_in_separate_passes() {
        for concurrency in ["allow", "replace"] {
            let schedule = every_minute(concurrency);
            let state = CronState {
                processed_until: minute(1),
                run_requested: true,
                ..CronState::default()
            };
            let now = minute(2);
            let mut context = CronContext {
                schedule: &schedule,
                has_tasks: true,
                state,
                now,
            };
            let later = Timestamp(now.0 + 1);
            for _round in 0..2 {
                let mut plan = Plan::default();
                context.evaluate(&mut plan);
                assert_eq!(context.state.runs.len(), 1, "{concurrency}");
                assert_eq!(plan.wake, Some(later), "{concurrency}");
            }
            context.now = later;
            context.evaluate(&mut Plan::default());
            assert_eq!(context.state.runs.len(), 2, "{concurrency}");
        }
    }
}
