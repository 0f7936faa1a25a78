//! A scenario gives a world its purpose: the requests, the faults, and the checks.
//!
//! The world simulates hosts, daemons and the network in the same way for every scenario. [`crate::fault_test`] injects
//! faults and checks invariants. [`crate::stack_sim`] deploys a user's stack and measures what happens to it.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Output, RequestId};
use shoal_proto::model::{ClusterSpec, Task, TaskId};
use shoal_worker_core::{Action, WorkerCore};

use crate::event::{Event, Outcome};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::world::World;

/// The hooks by which a scenario drives and observes a world. Most are optional.
pub(crate) trait Scenario: fmt::Debug + Sized {
    /// Whether the workers report their local volumes.
    const REPORTS_VOLUMES: bool = false;

    /// Returns the chance, in thousandths, that a proxy has a request open to a task that leaves its route now, and the
    /// longest time for which it stays open, in milliseconds.
    fn open_requests(&self) -> Option<(u32, u64)> {
        None
    }

    /// Reports an invariant violation.
    fn violate(&mut self, invariant: &'static str, found: String);

    /// Called when a client's response arrives.
    fn on_client_response(world: &mut World<Self>, client: usize, attempt: u64, outcome: Outcome);

    /// Handles an event that only the scenario schedules.
    fn handle_event(_: &mut World<Self>, _: Event) {}

    /// Returns the settings that the swarm is created with.
    fn settings(_: &mut SimRng) -> ClusterSpec {
        ClusterSpec::default()
    }

    /// Returns whether faults are being injected now.
    fn is_chaos(&self) -> bool {
        false
    }

    /// Called when a control plane starts with this store.
    fn on_plane_start(&mut self, _: HostId, _: &Tables) {}

    /// Called when a control plane stops.
    fn on_plane_stop(&mut self, _: HostId) {}

    /// Called for each output of the control plane with Raft ID `raft_id`.
    fn on_plane_output(&mut self, _: HostId, _raft_id: u64, _: &Output) {}

    /// Called when a control plane replies to a client, whether or not the reply arrives. `index` is the log index that
    /// it reflects.
    fn on_plane_reply(&mut self, _client: usize, _attempt: u64, _: &Answer, _index: u64) {}

    /// Called for a reply that nobody is waiting for. The last argument is the number of requests that the plane has
    /// received.
    fn on_unexpected_reply(&mut self, _: HostId, _: RequestId, _requests: u64) {}

    /// Called with the actions that a worker core requests.
    fn on_agent_actions(&mut self, _: &WorkerCore, _: &[Action]) {}

    /// Called when a worker sends a heartbeat.
    fn on_agent_heartbeat(_: &mut World<Self>, _: HostId) {}

    /// Returns whether the task's process exits on its own.
    fn exits_on_its_own(task: &Task) -> bool {
        task.job_iteration.is_some()
    }

    /// Returns how long a routed task's port stays closed after its start.
    fn listen_delay(_: &Task) -> Duration {
        Duration::ZERO
    }

    /// Called just before a task's container is stopped.
    fn on_task_stop(_: &mut World<Self>, _: HostId, _: TaskId) {}

    /// Called when a task's container has started.
    fn on_task_start(_: &mut World<Self>, _: HostId, _: TaskId) {}

    /// Called when containers have started or exited.
    fn on_containers_changed(&mut self) {}
}

/// How long operations take on hosts. Each duration is drawn from its range.
#[derive(Debug, Clone)]
pub(crate) struct Latencies {
    /// From an input until the manager handles all queued inputs, in microseconds.
    pub(crate) wake: Range<u64>,
    /// Pulling an image that is not present, in microseconds.
    pub(crate) pull: Range<u64>,
    /// Starting a container, in microseconds.
    pub(crate) start: Range<u64>,
    /// From the start until the process listens, in microseconds.
    pub(crate) listen: Range<u64>,
    /// From the stop signal until the container exits, in milliseconds.
    pub(crate) stop_millis: Range<u64>,
    /// The share of containers that ignore the stop signal until they are killed, in thousandths.
    pub(crate) ignores_stop: u32,
    /// The run time of a job, in milliseconds.
    pub(crate) job_millis: Range<u64>,
    /// The share of jobs that fail, in thousandths.
    pub(crate) job_failures_per_mille: u32,
}

impl Latencies {
    /// Short and widely varying latencies, so that many operations overlap.
    pub(crate) const FAST: Self = Self {
        wake: 1..50,
        pull: 50_000..1_500_000,
        start: 3_000..60_000,
        listen: 1_000..2_000_000,
        stop_millis: 1..300,
        ignores_stop: 20,
        job_millis: 20..2_500,
        job_failures_per_mille: 150,
    };

    /// Returns the latency range of a worker operation, in microseconds.
    pub(crate) fn micros(&self, action: &Action) -> Range<u64> {
        match action {
            Action::Pull { .. } | Action::FetchImage { .. } => self.pull.clone(),
            Action::StartContainer { .. } => self.start.clone(),
            Action::AwaitPorts { .. } => self.listen.clone(),
            Action::SetServices(_) | Action::SetPeers { .. } => 100..3_000,
            _ => 500..10_000,
        }
    }
}
