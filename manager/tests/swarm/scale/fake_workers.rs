//! Fake workers that run no containers. Each finds the leader as a real worker does, keeps a session with it, and
//! reports its assignments as applied immediately.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use shoal_backoff::Backoff;
use shoal_manager::tls::NodeTls;
use shoal_proto::grpc::manager_frame::Kind;
use shoal_proto::model::{NodeDescription, TaskId, TaskReport, TaskState, TaskStatus};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep_until, timeout};
use tonic::Status;

use crate::host::{DEADLINE, Swarm, TestHost, leader_of};
use crate::sessions::running;
use crate::worker::Worker;

/// The number of concurrent certificate requests.
pub(super) const ADMITTED_AT_ONCE: usize = 32;

/// The initial and maximum backoff for finding the leader, as in real workers.
const RECONNECT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(2),
};

/// A set of fake workers, which stop when it is dropped.
#[derive(Debug)]
pub(super) struct FakeWorkers {
    totals: watch::Receiver<WorkerTotals>,
    target_state: watch::Sender<TaskState>,
    /// A separate runtime, so that the managers share no threads with workers.
    runtime: Option<Runtime>,
}

/// Counters summed over all workers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkerTotals {
    /// Sessions that have received their full assignment set.
    pub(super) sessions: usize,
    /// How many of those are still open.
    pub(super) open_sessions: usize,
    /// Tasks that were assigned to run.
    pub(super) started: u64,
    /// Tasks that were ordered to stop, or were unassigned while running.
    pub(super) stopped: u64,
    /// Workers that route connections to a service.
    pub(super) routing: usize,
}

/// One fake worker and its tasks.
struct FakeWorker {
    description: NodeDescription,
    tls: NodeTls,
    managers: Arc<[String]>,
    totals: Arc<watch::Sender<WorkerTotals>>,
    /// The state that tasks should report.
    target_state: watch::Receiver<TaskState>,
    tasks: BTreeMap<TaskId, TaskState>,
    is_routing: bool,
}

impl FakeWorkers {
    /// Starts `size` workers, including the managers' own nodes, and waits until each has a session.
    pub(super) async fn start(swarm: &Swarm, hosts: &[TestHost], size: usize) -> Self {
        let leader = &hosts[leader_of(hosts).0].address;
        let admitted = stream::iter(hosts.len()..size).map(|_| swarm.admit(leader, &swarm.tokens.worker));
        let mut credentials: Vec<NodeTls> = admitted
            .buffer_unordered(ADMITTED_AT_ONCE)
            .map(|admitted| admitted.unwrap().1)
            .collect()
            .await;
        credentials.extend(hosts.iter().map(|host| host.tls.clone()));
        let managers: Arc<[String]> = hosts.iter().map(|host| host.address.clone()).collect();
        Self::connect(
            credentials
                .into_iter()
                .map(|tls| (Worker::description(), tls))
                .collect(),
            managers,
        )
        .await
    }

    /// Starts workers that already have certificates, and waits until each has a session.
    pub(super) async fn connect(nodes: Vec<(NodeDescription, NodeTls)>, managers: Arc<[String]>) -> Self {
        let size = nodes.len();
        let (totals, totals_receiver) = watch::channel(WorkerTotals::default());
        let (target_sender, target_receiver) = watch::channel(TaskState::Assigned);
        let totals = Arc::new(totals);
        let runtime = Builder::new_multi_thread()
            .thread_name("fleet")
            .enable_all()
            .build()
            .unwrap();
        for (description, tls) in nodes {
            let worker = FakeWorker {
                description,
                tls,
                managers: managers.clone(),
                totals: totals.clone(),
                target_state: target_receiver.clone(),
                tasks: BTreeMap::new(),
                is_routing: false,
            };
            runtime.spawn(worker.run());
        }
        let mut fleet = Self {
            totals: totals_receiver,
            target_state: target_sender,
            runtime: Some(runtime),
        };
        fleet
            .until("every worker's session", |totals| totals.open_sessions == size)
            .await;
        fleet
    }

    pub(super) async fn until(&mut self, what: &str, predicate: impl FnMut(&WorkerTotals) -> bool) -> WorkerTotals {
        let waited = timeout(DEADLINE, self.totals.wait_for(predicate))
            .await
            .map(|totals| *totals.unwrap());
        waited.unwrap_or_else(|_| panic!("timed out waiting for {what}: {:?}", self.totals()))
    }

    pub(super) fn totals(&self) -> WorkerTotals {
        *self.totals.borrow()
    }

    /// Advances all current and future tasks to this state.
    pub(super) fn set_target_state(&self, state: TaskState) {
        self.target_state.send_replace(state);
    }
}

impl Drop for FakeWorkers {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl FakeWorker {
    async fn run(mut self) {
        let mut next_manager = rand::random_range(0..self.managers.len());
        let mut delays = RECONNECT_BACKOFF.start();
        let mut hint = None;
        loop {
            let address = hint
                .take()
                .unwrap_or_else(|| self.managers[next_manager % self.managers.len()].clone());
            let end = match Worker::open_as(&self.description, &self.tls, &address).await {
                Ok(worker) => {
                    delays.reset();
                    self.serve(worker).await
                }
                Err(error) => error,
            };
            hint = end
                .metadata()
                .get("shoal-leader")
                .map(|leader| leader.to_str().unwrap().to_owned());
            hint = hint.filter(|leader| !leader.is_empty());
            if hint.is_none() {
                next_manager += 1;
                sleep_until(Instant::now() + delays.advance().mul_f64(rand::random_range(0.5..=1.0))).await;
            }
        }
    }

    /// Serves a session until it ends.
    async fn serve(&mut self, mut worker: Worker) -> Status {
        let mut beat = interval(Duration::from_secs(1));
        let mut has_assignments = false;
        let end = loop {
            let reported = tokio::select! {
                frame = worker.frame() => match frame {
                    Ok(Kind::Assignments(_)) => {
                        if !has_assignments {
                            // A session starts with the full state, so all statuses are reported again.
                            has_assignments = true;
                            self.count(|totals| (totals.sessions, totals.open_sessions) = (totals.sessions + 1, totals.open_sessions + 1));
                            self.tasks.retain(|_, state| !std::mem::replace(state, TaskState::Assigned).is_terminal());
                        }
                        self.apply_assignments(&worker).await
                    }
                    Ok(_) => Ok(()),
                    Err(end) => break end,
                },
                _ = beat.tick() => {
                    worker.try_heartbeat();
                    Ok(())
                }
                Ok(()) = self.target_state.changed(), if has_assignments => self.report(&worker).await,
            };
            if let Err(end) = reported {
                break end;
            }
        };
        if has_assignments {
            self.count(|totals| totals.open_sessions -= 1);
        }
        end
    }

    /// Applies the latest assignments and acknowledges them.
    async fn apply_assignments(&mut self, worker: &Worker) -> Result<(), Status> {
        let assigned = &worker.assignments.tasks;
        let mut started = 0;
        let mut stopped = 0;
        self.tasks.retain(|task, state| {
            let is_known = assigned.contains_key(task);
            stopped += u64::from(!is_known && !state.is_terminal());
            is_known
        });
        let mut shutdown_reports = Vec::new();
        for (id, assignment) in assigned {
            let is_wanted = assignment.task.desired <= TaskState::Running;
            let known = self.tasks.get(id).copied();
            started += u64::from(known.is_none() && is_wanted);
            if !is_wanted && known != Some(TaskState::Shutdown) {
                stopped += u64::from(known.is_some());
                shutdown_reports.push(TaskReport {
                    task: *id,
                    status: TaskStatus {
                        state: TaskState::Shutdown,
                        ..running()
                    },
                });
                self.tasks.insert(*id, TaskState::Shutdown);
            } else if is_wanted {
                self.tasks.entry(*id).or_insert(TaskState::Assigned);
            }
        }
        let is_routing = worker
            .assignments
            .services
            .values()
            .any(|service| !service.backends.is_empty());
        let was_routing = std::mem::replace(&mut self.is_routing, is_routing);
        if (started, stopped, is_routing) != (0, 0, was_routing) {
            self.count(|totals| {
                totals.started += started;
                totals.stopped += stopped;
                totals.routing = totals.routing + usize::from(is_routing) - usize::from(was_routing);
            });
        }
        if !shutdown_reports.is_empty() {
            worker.report(&shutdown_reports).await?;
        }
        self.report(worker).await?;
        worker.applied().await
    }

    /// Reports the task states that have changed.
    async fn report(&mut self, worker: &Worker) -> Result<(), Status> {
        let state = *self.target_state.borrow_and_update();
        let changed = self.tasks.iter_mut().filter(|(_, known)| **known < state);
        let reports: Vec<TaskReport> = changed
            .map(|(task, known)| {
                *known = state;
                TaskReport {
                    task: *task,
                    status: TaskStatus { state, ..running() },
                }
            })
            .collect();
        if reports.is_empty() {
            Ok(())
        } else {
            worker.report(&reports).await
        }
    }

    fn count(&self, change: impl FnOnce(&mut WorkerTotals)) {
        self.totals.send_modify(change);
    }
}
