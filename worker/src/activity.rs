//! Samples what the tasks of a failing site are doing: their CPU use, the servers for which they wait, the errors that
//! they log, the state of their mounts, and when users have run commands in them. The leader selects the tasks, and no
//! timer runs while it selects none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use shoal_engine::{ContainerUsage, Engine, RunState};
use shoal_network::WaitObserver;
use shoal_proto::model::{
    AssignmentSet, LoggedError, PeerWait, TaskActivity, TaskId, TaskLoad, TaskState, UserCommand,
};
use shoal_spawn::spawn_blocking;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::executor::task_of;
use crate::limits::{
    ACTIVITY_PAUSE_FACTOR, ACTIVITY_PERIOD, ACTIVITY_SAMPLES, ACTIVITY_TASKS_MAX, BUSY_CPUS, IDLE_CPUS,
    LOGGED_ERROR_PERIOD,
};
use crate::logged_errors::ErrorWatch;
use crate::mount_faults::MountWatch;

/// Runs until the future is dropped.
pub(crate) async fn sample_activity(
    engine: Engine,
    mut assignments: watch::Receiver<Arc<AssignmentSet>>,
    report: watch::Sender<Vec<TaskActivity>>,
) {
    let mut windows = BTreeMap::new();
    loop {
        let began = Instant::now();
        let selected = selected_tasks(&assignments.borrow_and_update());
        let is_sampling = !selected.is_empty();
        windows = sample(&engine, selected, windows).await;
        let activity: Vec<TaskActivity> = windows
            .iter()
            .filter_map(|(task, window)| window.activity(*task))
            .collect();
        let activity_count = activity.len();
        if *report.borrow() != activity {
            report.send_replace(activity);
        }
        // A task's first report must be ready before its site's alert, even on a busy node.
        let awaits_first_report = activity_count < windows.len();
        if awaits_first_report {
            sleep(ACTIVITY_PERIOD).await;
        } else if is_sampling {
            sleep(ACTIVITY_PERIOD.max(began.elapsed() * ACTIVITY_PAUSE_FACTOR)).await;
        } else if assignments.changed().await.is_err() {
            return;
        }
    }
}

fn selected_tasks(assignments: &AssignmentSet) -> BTreeSet<TaskId> {
    assignments
        .tasks
        .values()
        .filter(|assigned| assigned.reports_activity && assigned.task.desired == TaskState::Running)
        .map(|assigned| assigned.task.id)
        .take(ACTIVITY_TASKS_MAX)
        .collect()
}

/// Adds a sample to the window of each selected task that runs, and drops the other windows.
async fn sample(
    engine: &Engine,
    selected: BTreeSet<TaskId>,
    mut previous: BTreeMap<TaskId, Window>,
) -> BTreeMap<TaskId, Window> {
    if selected.is_empty() {
        return BTreeMap::new();
    }
    let usage = engine.usage(move |record| selected.contains(&task_of(record.key)));
    let containers = usage
        .await
        .inspect_err(|error| tracing::debug!(%error, "failed to sample the tasks of a failing site"))
        .unwrap_or_default();
    let engine = engine.clone();
    let extend_windows = move || {
        let mut windows = BTreeMap::new();
        for container in &containers {
            let task = task_of(container.record.key);
            let mut window = previous.remove(&task).unwrap_or_default();
            window.observe(container);
            window.user_commands = engine.execs().user_commands(&container.record.id);
            if let Ok(view) = engine.inspect(&container.record.id)
                && let RunState::Running { pid, .. } = view.state
            {
                window.mounts.poll(&container.record, pid);
            }
            windows.insert(task, window);
        }
        windows
    };
    spawn_blocking(extend_windows).await.unwrap_or_default()
}

/// The latest samples of one task, the oldest first.
#[derive(Default)]
struct Window {
    observer: WaitObserver,
    samples: VecDeque<Sample>,
    errors: ErrorWatch,
    logged_error: Option<LoggedError>,
    log_read_at: Option<Instant>,
    mounts: MountWatch,
    user_commands: Vec<UserCommand>,
}

struct Sample {
    at: Instant,
    cpu_nanos: u64,
    is_paused: bool,
    /// `None` if no client of the task waits.
    waits: Option<BTreeSet<PeerWait>>,
}

impl Window {
    fn observe(&mut self, container: &ContainerUsage) {
        // A namespace that is shared, as with the host, has the sockets of other programs too.
        let has_own_network = container.network.is_some();
        let mut waits = None;
        if has_own_network && let Some(namespace) = &container.record.network.namespace {
            match self.observer.observe(namespace) {
                Ok(found) => waits = found,
                Err(error) => tracing::debug!(%error, "failed to list the sockets of a task"),
            }
        }
        self.push(Sample {
            at: Instant::now(),
            cpu_nanos: container.cgroup.cpu_total,
            is_paused: container.paused,
            waits,
        });
        let is_log_due = self.log_read_at.is_none_or(|at| at.elapsed() >= LOGGED_ERROR_PERIOD);
        if is_log_due && let Some(log) = &container.record.log.path {
            self.logged_error = self.errors.read(log, shoal_engine::events::now());
            self.log_read_at = Some(Instant::now());
        }
    }

    fn push(&mut self, sample: Sample) {
        if self.samples.len() == *ACTIVITY_SAMPLES.end() {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Returns `None` until there are enough samples.
    fn activity(&self, task: TaskId) -> Option<TaskActivity> {
        if !ACTIVITY_SAMPLES.contains(&self.samples.len()) {
            return None;
        }
        Some(TaskActivity {
            task,
            load: self.load()?,
            wait: self.main_wait(),
            logged_error: self.logged_error,
            logged_since: self.logged_error.and_then(|error| self.errors.first_logged(error)),
            mount_fault: self.mounts.fault().cloned(),
            main_client: self.observer.main_client(),
            accepts_connections: self.observer.accepts_connections(),
            listens_only_on_loopback: self.observer.listens_only_on_loopback(),
            user_commands: self.user_commands.clone(),
        })
    }

    fn load(&self) -> Option<TaskLoad> {
        let first = self.samples.front()?;
        let last = self.samples.back()?;
        let cpu_nanos = last.cpu_nanos.saturating_sub(first.cpu_nanos);
        let cpus = cpu_nanos as f64 / (last.at - first.at).as_nanos() as f64;
        Some(if last.is_paused {
            TaskLoad::Paused
        } else if cpus >= BUSY_CPUS {
            TaskLoad::Busy
        } else if cpus < IDLE_CPUS {
            TaskLoad::Idle
        } else {
            TaskLoad::Moderate
        })
    }

    /// Returns the most frequent wait, if it was seen in at least half of the samples in which a client waited.
    fn main_wait(&self) -> Option<PeerWait> {
        let relevant: Vec<&BTreeSet<PeerWait>> = self.samples.iter().flat_map(|sample| &sample.waits).collect();
        let mut counts: BTreeMap<PeerWait, usize> = BTreeMap::new();
        for wait in relevant.iter().copied().flatten() {
            *counts.entry(*wait).or_default() += 1;
        }
        let (wait, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count * 2 >= relevant.len()).then_some(wait)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn a_window_reports_its_latest_samples() {
        let database = PeerWait::Answer(([10, 0, 1, 5], 5432).into());
        let began = Instant::now();
        let mut window = Window::default();
        let mut seconds = 0;
        let mut cpu_nanos = 0;
        let mut after = |count: usize, millicores: u64, waits: &[PeerWait]| {
            for _ in 0..count {
                seconds += 1;
                cpu_nanos += millicores * 1_000_000;
                window.push(Sample {
                    at: began + Duration::from_secs(seconds),
                    cpu_nanos,
                    is_paused: false,
                    waits: Some(waits.iter().copied().collect()),
                });
            }
            let activity = window.activity(TaskId::from_random(1))?;
            Some((activity.load, activity.wait))
        };
        assert_eq!(after(2, 900, &[database]), None);
        let lookup = PeerWait::NameLookup;
        assert_eq!(after(5, 900, &[lookup]), Some((TaskLoad::Busy, Some(lookup))));
        assert_eq!(after(30, 100, &[database]), Some((TaskLoad::Moderate, Some(database))));
        assert_eq!(after(20, 100, &[]), Some((TaskLoad::Moderate, None)));
        assert_eq!(after(30, 1, &[]), Some((TaskLoad::Idle, None)));
    }
}
