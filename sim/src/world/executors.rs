//! Simulates worker operations: how long they take, whether they fail, and their effect on the kernel.
//!
//! An operation is an [`Action`] of the worker's core that takes time. Its result returns to the core as an [`Input`].
//! The [`Kernel`] is the state of a host that outlives its daemon, such as containers, networks and images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{LEASE, Listening, Task, TaskId, Timestamp};
use shoal_worker_core::{Action, DataJobInput, Input, JoinedTasks, NetworkNamespace, Operation};

use super::World;
use crate::event::{DaemonEvent, Event};
use crate::host::{Effect, Kernel, Misuse, fatal, temporary};
use crate::network::HostId;
use crate::scenario::Scenario;

/// The exit code of a process that SIGKILL ended.
const EXIT_KILLED: i32 = 137;
/// The exit code of a process that SIGTERM ended.
const EXIT_TERMINATED: i32 = 143;

impl<S: Scenario> World<S> {
    /// Starts a worker operation, and schedules the event that completes it. There are two exceptions: `CancelPull` takes
    /// effect at once, and the stop of a running container normally completes when that container exits.
    pub(crate) fn begin_operation(&mut self, host: HostId, action: Action) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if let Action::CancelPull { pull: id } = action {
            let is_cancelled = |operation: &Action| match operation {
                Action::Pull { pull, .. } | Action::FetchImage { pull, .. } => *pull == id,
                _ => false,
            };
            agent.operations.retain(|_, other| !is_cancelled(other));
            return;
        }
        let stop = match &action {
            Action::StopContainer { task, grace, .. } => Some((*task, *grace)),
            _ => None,
        };
        // `None` means that the usual range in `self.latencies` applies.
        let special_latency = match action {
            Action::BeginDataJob(_) => Some(self.rng.millis(20..600)),
            _ => self.begin_download(host, &action),
        };
        if let Some((task, _)) = stop {
            S::on_task_stop(self, host, task);
        }
        let host_state = &mut self.hosts[host.0];
        let Some(agent) = &mut host_state.agent else { return };
        let latency = special_latency.unwrap_or_else(|| self.rng.micros(self.latencies.micros(&action)));
        let operation = agent.begin(action);
        if let Some((task, grace)) = stop {
            let will_exit = self.signal_container(host, task, grace);
            if will_exit {
                // The stop operation completes when the container exits.
                return;
            }
        }
        self.schedule_daemon_event(latency, host, DaemonEvent::Done { operation });
    }

    /// Sends a task's container its stop signal, and schedules its exit within `grace`. Returns `false` if no exit was
    /// scheduled, because the container is not running or a fault was injected.
    fn signal_container(&mut self, host: HostId, task: TaskId, grace: Duration) -> bool {
        let container = self.hosts[host.0].kernel.containers.get_mut(&task);
        let Some(container) = container.filter(|container| container.is_running()) else {
            return false;
        };
        container.stopping = true;
        let start = container.start;
        let ignores_stop = self.rng.chance(self.latencies.ignores_stop);
        let after = if ignores_stop {
            grace
        } else {
            self.rng.millis(self.latencies.stop_millis.clone()).min(grace)
        };
        let code = if ignores_stop { EXIT_KILLED } else { EXIT_TERMINATED };
        if self.fault_rates.operation_fails(&mut self.rng) {
            return false;
        }
        let exit = Event::ContainerExits {
            host,
            task,
            start,
            code,
        };
        self.queue.schedule(after, exit);
        true
    }

    /// Handles the exit of a container's process. `start` identifies the start that created the process, so that a late
    /// event cannot end a newer one.
    pub(crate) fn on_container_exit(&mut self, host: HostId, task: TaskId, start: u64, code: i32) {
        let host_state = &mut self.hosts[host.0];
        let now = host_state.clock(self.queue.now());
        let Some(exit) = host_state.kernel.exit_container(task, start, code, now) else {
            return;
        };
        self.trace.record(self.queue.now(), "exit", host.0 as u64, || {
            format!("{host:?} {task} exits with {code}")
        });
        self.scenario.on_containers_changed();
        if !host_state.up {
            return;
        }
        self.feed_agent(host, Input::ContainerExited { task, exit });
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if let Some(operation) = agent.stop_of(task) {
            agent.operations.remove(&operation);
            self.feed_agent(host, Input::StopDone { task });
        }
    }

    pub(crate) fn on_operation_done(&mut self, host: HostId, operation: u64) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let Some(action) = agent.operations.remove(&operation) else {
            return;
        };
        if self.move_step_waits(host, &action) || self.hosts[host.0].data_job_waits(&action) {
            // The operation is waiting for another host, so start it again to check later.
            return self.begin_operation(host, action);
        }
        let fails = self.fault_rates.operation_fails(&mut self.rng);
        let input = if fails {
            self.fail_operation(&action)
        } else {
            self.apply_operation(host, &action)
        };
        self.trace.record(self.queue.now(), "done", host.0 as u64, || {
            format!("{host:?} {action}: {fails}")
        });
        if matches!(input, Some(Input::ImageReady { .. })) {
            self.feed_images(host);
        }
        if let Some(input) = input {
            self.feed_agent(host, input);
        }
    }

    /// Applies an operation and returns the input that reports its result. Data jobs, moves, downloads of pinned
    /// images and waits for closed ports have their own handlers. Everything else goes to [`apply_to_kernel`].
    pub(crate) fn apply_operation(&mut self, host: HostId, action: &Action) -> Option<Input> {
        if let Action::BeginDataJob(assignment) = action {
            return Some(self.end_data_job(host, assignment));
        }
        if let Action::Move { id, step } = action {
            return self.apply_move_step(host, *id, step);
        }
        if let Action::CreateContainer { task, .. } = action
            && let Some(failed) = self.hosts[host.0].check_volumes(task)
        {
            return Some(failed);
        }
        if let Some(input) = self.end_download(host, action) {
            return Some(input);
        }
        if let Some(input) = self.apply_to_routes(host, action) {
            return Some(input);
        }
        let host_state = &mut self.hosts[host.0];
        let now = host_state.clock(self.queue.now());
        let outcome = apply_to_kernel(&mut host_state.kernel, action, now);
        if let Action::CreateContainer { task, .. } = action
            && let Some(container) = host_state.kernel.containers.get_mut(&task.id)
        {
            container.is_job = S::exits_on_its_own(task);
            container.listen_delay = S::listen_delay(task);
        }
        if let Action::StartContainer { task, .. } = action {
            self.schedule_job_exit(host, *task);
            self.schedule_lease_check(host, *task);
            self.schedule_health_check(host, *task);
            self.scenario.on_containers_changed();
            S::on_task_start(self, host, *task);
        }
        match outcome {
            Ok(input) => input,
            Err(Misuse(text)) => {
                self.scenario
                    .violate("a worker requests only valid operations", format!("{host:?}: {text}"));
                None
            }
        }
    }

    /// Schedules the exit of a job's container, usually with success.
    fn schedule_job_exit(&mut self, host: HostId, task: TaskId) {
        if let Some(container) = self.hosts[host.0].kernel.containers.get(&task)
            && container.is_job
            && container.is_running()
        {
            let start = container.start;
            let after = self.rng.millis(self.latencies.job_millis.clone());
            let fails = self.rng.chance(self.latencies.job_failures_per_mille);
            let code = i32::from(fails);
            self.queue.schedule(
                after,
                Event::ContainerExits {
                    host,
                    task,
                    start,
                    code,
                },
            );
        }
    }

    /// Schedules a lease check if the container needs the host's lease. The container supervisor kills it when the
    /// lease expires.
    fn schedule_lease_check(&mut self, host: HostId, task: TaskId) {
        let kernel = &self.hosts[host.0].kernel;
        if kernel
            .containers
            .get(&task)
            .is_some_and(|container| container.is_running() && container.at_most_one_service.is_some())
        {
            self.queue.schedule_at(kernel.lease, Event::LeaseEnd { host });
        }
    }

    /// Extends the host's lease after the worker has received a renewal.
    pub(crate) fn hold_lease(&mut self, host: HostId, until: Timestamp) {
        let host_state = &mut self.hosts[host.0];
        if host_state
            .agent
            .as_ref()
            .is_some_and(|agent| until > agent.lease_start + LEASE)
        {
            self.scenario.violate(
                "a lease counts from the request that was granted",
                format!("{host:?}: {until:?}"),
            );
        }
        host_state.kernel.lease = host_state.world_time(until);
        self.queue
            .schedule_at(host_state.kernel.lease, Event::LeaseEnd { host });
    }

    /// Kills the containers that need the lease if it has expired. The container supervisor does this regardless of the
    /// daemon's state.
    pub(crate) fn check_lease_expiry(&mut self, host: HostId) {
        let kernel = &self.hosts[host.0].kernel;
        if self.queue.now() < kernel.lease {
            return;
        }
        let leased = kernel
            .containers
            .iter()
            .filter(|(_, container)| container.is_running() && container.at_most_one_service.is_some());
        let leased: Vec<(TaskId, u64)> = leased.map(|(task, container)| (*task, container.start)).collect();
        self.fault_rates.stats.lease_expiries += leased.len() as u64;
        for (task, start) in leased {
            self.on_container_exit(host, task, start, EXIT_KILLED);
        }
    }

    /// Returns the input that reports an injected failure of the operation, or `None` if it has no such input.
    fn fail_operation(&mut self, action: &Action) -> Option<Input> {
        self.fault_rates.stats.failures += 1;
        let is_fatal = self.rng.chance(100);
        let text = "simulated failure".to_owned();
        let failure = if is_fatal { fatal(text) } else { temporary(text) };
        let (task, operation) = match action {
            Action::Pull { pull, .. } | Action::FetchImage { pull, .. } => {
                return Some(Input::ImageFailed { pull: *pull, failure });
            }
            Action::EnsureNetwork { network, .. }
            | Action::RemoveNetwork { network }
            | Action::SetPeers { network, .. } => {
                return Some(Input::NetworkFailed {
                    network: *network,
                    failure,
                });
            }
            Action::SetServices(_) => return Some(Input::ServicesFailed { failure }),
            Action::Verify { number } => {
                return Some(Input::Verified {
                    number: *number,
                    outcome: Err(failure),
                    traffic: BTreeMap::new(),
                });
            }
            // This simulates a program that is slow to listen, which is not a failure.
            Action::AwaitPorts { task, ports, .. } => {
                return Some(Input::PortsAwaited {
                    task: *task,
                    closed: ports.clone(),
                    listening: Listening::default(),
                });
            }
            Action::Move { id, step } => return super::moves::result(*id, step, Err(failure.message)),
            Action::BeginDataJob(assignment) => {
                return Some(Input::DataJob(
                    assignment.job.id,
                    DataJobInput::Done(Err(failure.message)),
                ));
            }
            Action::CreateEndpoint(plan) => (plan.task, Operation::CreateEndpoint),
            Action::RemoveEndpoint { task } => (*task, Operation::RemoveEndpoint),
            Action::CreateContainer { task, .. } => (task.id, Operation::CreateContainer),
            Action::StartContainer { task, .. } => (*task, Operation::StartContainer),
            Action::StopContainer { task, .. } => (*task, Operation::StopContainer),
            Action::RemoveContainer { task, .. } => (*task, Operation::RemoveContainer),
            _ => return None,
        };
        Some(Input::OperationFailed {
            task,
            operation,
            failure,
        })
    }
}

/// Applies an action to the kernel and returns the input that reports its result.
fn apply_to_kernel(kernel: &mut Kernel, action: &Action, now: Timestamp) -> Result<Option<Input>, Misuse> {
    Ok(Some(match action {
        Action::Pull { pull, image, .. } => {
            kernel.images.insert(image.clone());
            Input::ImageReady {
                pull: *pull,
                image: image.clone(),
            }
        }
        Action::EnsureNetwork { network, assignment } => {
            kernel.ensure_network(*network, assignment.clone());
            Input::NetworkReady { network: *network }
        }
        Action::RemoveNetwork { network } => {
            kernel.remove_network(*network)?;
            Input::NetworkRemoved { network: *network }
        }
        Action::SetPeers { network, peers } => {
            kernel.set_peers(*network, Arc::clone(peers))?;
            Input::PeersSet { network: *network }
        }
        Action::SetServices(services) => {
            kernel.services = Some(services.clone());
            Input::ServicesSet
        }
        Action::CreateEndpoint(plan) => {
            let task = plan.task;
            let created = kernel.create_endpoint(plan);
            result_input(task, Operation::CreateEndpoint, created, |endpoint| {
                Input::EndpointReady { task, endpoint }
            })?
        }
        Action::RemoveEndpoint { task } => {
            kernel.remove_endpoint(*task)?;
            Input::EndpointRemoved { task: *task }
        }
        Action::CreateContainer {
            task,
            image,
            namespace,
            joined,
            ..
        } => {
            let id = task.id;
            let needs_endpoint = *namespace == NetworkNamespace::Endpoint;
            let created = kernel.create_container(id, image, needs_endpoint);
            configure_container(kernel, task, joined);
            let container = Kernel::container_id(id);
            result_input(id, Operation::CreateContainer, created, |()| Input::ContainerCreated {
                task: id,
                container,
            })?
        }
        Action::StartContainer { task, .. } => {
            let started = kernel.start_container(*task, now);
            let ready = |(pid, awaits_health)| Input::ContainerStarted {
                task: *task,
                pid,
                awaits_health,
            };
            result_input(*task, Operation::StartContainer, started, ready)?
        }
        Action::Verify { number } => Input::Verified {
            number: *number,
            outcome: Ok(Vec::new()),
            traffic: BTreeMap::new(),
        },
        Action::AwaitPorts { task, .. } => Input::PortsAwaited {
            task: *task,
            closed: BTreeSet::new(),
            listening: Listening::default(),
        },
        Action::RunPostStart { task, .. } => Input::PostStartDone {
            task: *task,
            failure: None,
        },
        Action::StopContainer { task, .. } => {
            // A successful stop of a running container ends in `on_container_exit`. So if the container still runs
            // here, the stop has failed.
            if kernel
                .containers
                .get(task)
                .is_some_and(|container| container.is_running())
            {
                let failure = temporary("the signal could not be sent".to_owned());
                return Ok(Some(Input::OperationFailed {
                    task: *task,
                    operation: Operation::StopContainer,
                    failure,
                }));
            }
            Input::StopDone { task: *task }
        }
        Action::RemoveContainer { task, .. } => {
            kernel.remove_container(*task)?;
            Input::ContainerRemoved { task: *task }
        }
        _ => return Ok(None),
    }))
}

/// Gives the task's container, if it exists, its volumes and the task's properties.
fn configure_container(kernel: &mut Kernel, task: &Task, joined: &JoinedTasks) {
    if let Some(container) = kernel.containers.get_mut(&task.id) {
        kernel.data.create_volumes(task);
        container.service = Some(task.service);
        container.joined.clone_from(joined);
        // The first word of a test is its kind, so a test of one word, such as `NONE`, runs no command.
        container.has_health_check = task
            .spec
            .container
            .health_check
            .as_ref()
            .is_some_and(|check| check.test.len() > 1);
        container.at_most_one_service = task.is_leased().then(|| task.service_name.clone());
    }
}

/// Converts an operation's effect to the input that reports it. `done` builds the input for a success.
fn result_input<T>(
    task: TaskId,
    operation: Operation,
    effect: Effect<T>,
    done: impl FnOnce(T) -> Input,
) -> Result<Input, Misuse> {
    Ok(match effect? {
        Ok(value) => done(value),
        Err(failure) => Input::OperationFailed {
            task,
            operation,
            failure,
        },
    })
}
