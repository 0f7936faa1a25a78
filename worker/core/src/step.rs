//! Chooses a task's next step from its desired and known state alone.
//!
//! [`decide`] is a pure function. It is called again after every step that needs no external result, so a lost wake-up
//! only causes a delay. The core applies the steps.
//!
//! Task states are compared in life cycle order, so `state < Starting` means "has not begun to start". A task is
//! *wanted* while it should start or keep running, *withdrawn* once it is no longer assigned to this host, and
//! *interrupted* if its container was stopped for a host shutdown and will be replaced afterwards.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::model::{AssignmentSet, LocalNetwork, RestartCondition, Task, TaskState, Timestamp};
use shoal_syntax::namespaces::Namespaces;

use crate::datapath::DataPath;
use crate::hooks::{POST_START_FAILED, PostStart};
use crate::lease::Lease;
use crate::ports::{decide_listeners, decide_ready};
use crate::secrets::{Availability, SecretStore};
use crate::task::{ContainerPhase, Ending, ImageStatus, OWNER_STOPPED, Stop, TaskMachine, UNHEALTHY};
use crate::{CoreLimits, EndpointPlan, JoinedTasks, NetworkNamespace, Operation};

/// The status message of a task whose container has stopped for a host shutdown.
pub(crate) const INTERRUPTED: &str = "stopped: its host is shutting down";
/// The error of a task that [ends with its host](TaskMachine::ends_with_host). The managers recognize this text.
const HOST_WENT_DOWN: &str = "task: its host went down";

/// The next step of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for an input.
    Wait,
    /// Wait until this time or until an input arrives.
    WaitUntil(Timestamp),
    /// Advance the task to this state, with this status message.
    Advance(TaskState, Cow<'static, str>),
    /// Record the task's terminal state.
    End(Ending),
    /// Record in the status why the task is waiting: a secret is unavailable, or a port is closed.
    ReportError(String),
    /// Stop the task, and fail it with this error.
    Fail(String),
    /// Choose the tasks whose namespaces its container joins.
    Join(JoinedTasks),
    /// Stop the task, because one whose namespaces it has joined has stopped.
    LoseOwner,
    /// Start or join the pull of its image.
    WantImage,
    /// Stop waiting for its image.
    LeaveImage,
    /// Run the commands of `shoal.post-start`.
    RunPostStart,
    /// Wait, up to the timeout, until these ports have listeners.
    AwaitPorts(BTreeSet<u16>, Duration),
    /// Begin draining the task before it is stopped.
    BeginStop,
    /// Record that this host no longer sends it new connections.
    MarkLocallyDrained,
    /// Record, before the stop signal is sent, that its container is stopped for a host shutdown.
    Interrupt,
    /// Report that its container has stopped for a host shutdown.
    ReportInterrupted,
    /// Drop the record of an interruption, because the stopped container is gone.
    Resume,
    /// Start this operation.
    Perform(Operation),
    /// Drop the task's state, because nothing of it is left.
    Forget,
}

/// Everything that a decision needs apart from the task itself.
#[derive(Debug)]
pub(crate) struct StepContext<'a> {
    pub(crate) now: Timestamp,
    pub(crate) limits: &'a CoreLimits,
    pub(crate) assignments: &'a AssignmentSet,
    pub(crate) secrets: &'a SecretStore,
    pub(crate) datapath: &'a DataPath,
    pub(crate) lease: &'a Lease,
    pub(crate) is_shutting_down: bool,
}

impl StepContext<'_> {
    /// Returns whether all of the task's networks exist.
    fn has_networks(&self, machine: &TaskMachine) -> bool {
        machine.task().is_none_or(|task| {
            task.attachments
                .iter()
                .all(|attached| self.datapath.is_ready(attached.network))
        })
    }

    /// Returns the availability of the task's secrets and configs.
    fn secret_availability(&self, machine: &TaskMachine) -> Availability<'_> {
        machine
            .task()
            .map_or(Availability::Ready, |task| self.secrets.availability(task))
    }

    /// Returns whether the kernel may still send the task new connections.
    fn may_serve(&self, machine: &TaskMachine) -> bool {
        machine
            .task()
            .is_some_and(|task| self.datapath.may_serve(task.service, task.id))
    }

    /// Returns whether the task needs no lease or the lease is valid.
    fn lease_allows(&self, machine: &TaskMachine) -> bool {
        !machine.is_leased() || self.lease.is_valid(self.now, self.limits)
    }
}

/// Returns the task's next step.
pub(crate) fn decide(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    if machine.operation.is_some() {
        Step::Wait
    } else if !machine.is_wanted() {
        decide_down(machine, context)
    } else if context.is_shutting_down {
        decide_host_shutdown(machine, context)
    } else if machine.interrupted && machine.container != ContainerPhase::Unusable {
        // A container that was stopped for the shutdown is adopted as `Unusable`, and `decide_up` removes it first.
        Step::Resume
    } else {
        decide_up(machine, context)
    }
}

/// Stops a wanted task without ending it. Restart policies therefore never see a host shutdown. Only a Compose
/// container that runs once is ended.
fn decide_host_shutdown(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    if matches!(machine.image, ImageStatus::Waiting(_)) {
        return Step::LeaveImage;
    }
    match &machine.container {
        ContainerPhase::Running { .. } if !machine.interrupted => Step::Interrupt,
        ContainerPhase::Running { .. } => decide_stop(machine, context),
        ContainerPhase::Exited(exit) if !machine.interrupted => Step::End(machine.ending_by_exit(exit.as_ref())),
        ContainerPhase::Exited(_) if machine.ends_with_host() => end_with_host(),
        ContainerPhase::Exited(_) if machine.status.message != INTERRUPTED => Step::ReportInterrupted,
        // A created container is removed, because it has a waiting process and holds its volumes.
        ContainerPhase::Created => match machine.retry.wait(context.now) {
            Some(retry_at) => Step::WaitUntil(retry_at),
            None => Step::Perform(Operation::RemoveContainer),
        },
        ContainerPhase::Exited(_) | ContainerPhase::Absent | ContainerPhase::Unusable => Step::Wait,
    }
}

/// Fails the task whatever its exit code, because its work may be unfinished.
fn end_with_host() -> Step {
    Step::End(Ending {
        state: TaskState::Failed,
        message: "started",
        error: HOST_WENT_DOWN.to_owned(),
    })
}

/// Chooses the next step of a task that should start or keep running.
fn decide_up(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let state = machine.status.state;
    match &machine.container {
        ContainerPhase::Exited(exit) => return Step::End(machine.ending_by_exit(exit.as_ref())),
        ContainerPhase::Running { .. } => return decide_running(machine, context),
        ContainerPhase::Unusable if machine.was_cut_short && machine.ends_with_host() => return end_with_host(),
        ContainerPhase::Unusable if machine.was_cut_short && machine.task().is_some_and(must_not_repeat) => {
            let error = "its host went down, and a job with the restart condition none is not repeated".to_owned();
            return Step::End(Ending {
                state: TaskState::Failed,
                message: "started",
                error,
            });
        }
        ContainerPhase::Absent | ContainerPhase::Created | ContainerPhase::Unusable => {}
    }
    if let Some(at) = machine.retry.wait(context.now) {
        return Step::WaitUntil(at);
    }
    if state < TaskState::Preparing {
        return Step::Advance(TaskState::Preparing, "preparing".into());
    }
    let lacks_endpoint = machine.needs_endpoint() && machine.endpoint.is_none();
    match &machine.container {
        ContainerPhase::Unusable => Step::Perform(Operation::RemoveContainer),
        // The container's network namespace is gone, so it is removed and created again with a new endpoint.
        ContainerPhase::Created if lacks_endpoint => Step::Perform(Operation::RemoveContainer),
        ContainerPhase::Created => decide_start(machine, context),
        ContainerPhase::Absent | ContainerPhase::Running { .. } | ContainerPhase::Exited(_) => {
            decide_creation(machine, context, lacks_endpoint)
        }
    }
}

/// Takes a task whose container is running through its post-start commands and its readiness checks.
fn decide_running(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let state = machine.status.state;
    if state < TaskState::Starting {
        return Step::Advance(TaskState::Starting, "starting".into());
    }
    if machine.post_start == PostStart::Due {
        return Step::RunPostStart;
    }
    if machine.post_start == PostStart::InProgress {
        return Step::Wait;
    }
    if machine.is_healthy() && state < TaskState::Running {
        return decide_ready(machine, context);
    }
    decide_listeners(machine, context)
}

/// Gets what the container needs, which is its image, its secrets and its endpoint, and then creates it.
fn decide_creation(machine: &TaskMachine, context: &StepContext<'_>, lacks_endpoint: bool) -> Step {
    let has_host_ports = machine.task().is_some_and(|task| !task.host_ports.is_empty());
    match machine.image {
        ImageStatus::Unknown => Step::WantImage,
        // Even a local image may need a request to its registry, so the endpoint is created meanwhile. Host ports
        // are not taken before the task can use them.
        ImageStatus::Waiting(_) if lacks_endpoint && !has_host_ports && context.has_networks(machine) => {
            Step::Perform(Operation::CreateEndpoint)
        }
        ImageStatus::Waiting(_) => Step::Wait,
        ImageStatus::Ready(_) => match context.secret_availability(machine) {
            // Show the reason in the task's status. The next successful step clears it.
            Availability::Unavailable(reason) if machine.status.error != reason => Step::ReportError(reason.to_owned()),
            Availability::Unavailable(_) | Availability::Pending => Step::Wait,
            Availability::Ready if lacks_endpoint && !context.has_networks(machine) => Step::Wait,
            Availability::Ready if lacks_endpoint => Step::Perform(Operation::CreateEndpoint),
            Availability::Ready => Step::Perform(Operation::CreateContainer),
        },
    }
}

/// Returns whether the task is a job with the restart condition `none` that was told to start. It may have done part of
/// its work, so it must not run again.
fn must_not_repeat(task: &Task) -> bool {
    task.job_iteration.is_some()
        && task.spec.restart.condition == RestartCondition::None
        && task.desired > TaskState::Ready
}

fn decide_start(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let desired = machine.task().map_or(TaskState::New, |task| task.desired);
    let state = machine.status.state;
    if state < TaskState::Ready {
        return Step::Advance(TaskState::Ready, "prepared".into());
    }
    if desired < TaskState::Running || !context.lease_allows(machine) {
        return Step::Wait;
    }
    if state < TaskState::Starting {
        return Step::Advance(TaskState::Starting, "starting".into());
    }
    Step::Perform(Operation::StartContainer)
}

/// Chooses the next step of a task that is no longer wanted: stops it, ends it, and removes its resources.
fn decide_down(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    if matches!(machine.image, ImageStatus::Waiting(_)) {
        return Step::LeaveImage;
    }
    if machine.is_running() {
        return decide_stop(machine, context);
    }
    if !machine.status.state.is_terminal() && machine.assigned.is_some() {
        return Step::End(ending_after_stop(machine));
    }
    if let Some(at) = machine.retry.wait(context.now) {
        return Step::WaitUntil(at);
    }
    if machine.endpoint.is_some() {
        return Step::Perform(Operation::RemoveEndpoint);
    }
    let blocks_successor = |task: &Task| !task.spec.container.mounts.is_empty() || task.compose_container().is_some();
    // A container that never started has no logs to keep. It is removed at once if the host is shutting down, or if it
    // holds mounts or its slot's files, which a restore or the next task needs.
    let never_started = machine.container == ContainerPhase::Created;
    if never_started && (context.is_shutting_down || machine.task().is_some_and(blocks_successor)) {
        return Step::Perform(Operation::RemoveContainer);
    }
    // Keep the container for its logs until the managers delete the task.
    if !machine.withdrawn {
        return Step::Wait;
    }
    if machine.container == ContainerPhase::Absent {
        return Step::Forget;
    }
    Step::Perform(Operation::RemoveContainer)
}

/// Drains a task before sending the stop signal: first from this host's services, then from all hosts, as confirmed by
/// the managers. A task that the managers have already deleted gets a fixed delay instead, in which the other hosts are
/// updated. Open requests extend the wait to the stop grace period, unless the task has failed or is losing its lease.
fn decide_stop(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let Some(Stop {
        since,
        served,
        drained_at,
    }) = machine.stop
    else {
        return Step::BeginStop;
    };
    let mut deadline = since + context.limits.drain_max;
    if machine.had_open_requests && machine.fail_reason.is_none() && context.lease_allows(machine) {
        deadline = deadline.max(since + machine.stop_grace(context.limits));
    }
    // When to send the stop signal.
    let due = if !served || context.now >= deadline {
        // No host sends the task connections, or the wait is over.
        context.now
    } else if context.may_serve(machine) {
        // This host's kernel still has the task as a backend.
        deadline
    } else if machine.drained {
        // The managers have confirmed that no host sends it new connections.
        context.now
    } else if !machine.withdrawn {
        // That confirmation is still to come.
        deadline
    } else {
        // The managers have deleted the task and will confirm nothing, so the fixed delay applies.
        let Some(drained_at) = drained_at else {
            return Step::MarkLocallyDrained;
        };
        (drained_at + context.limits.drain).min(deadline)
    };
    match machine.retry.wait(context.now) {
        Some(retry_at) => Step::WaitUntil(retry_at.max(due)),
        None if due > context.now => Step::WaitUntil(due),
        None => Step::Perform(Operation::StopContainer),
    }
}

/// Returns the terminal state of a task that is no longer wanted, from the reason why it was stopped. For a failure,
/// `message` names the phase that the task had reached, and `error` gives the cause.
fn ending_after_stop(machine: &TaskMachine) -> Ending {
    match &machine.fail_reason {
        None => Ending {
            state: TaskState::Shutdown,
            message: "shutdown",
            error: String::new(),
        },
        Some(_) if machine.has_lost_owner => Ending {
            state: TaskState::Shutdown,
            message: OWNER_STOPPED,
            error: String::new(),
        },
        Some(error) if machine.status.state < TaskState::Starting => Ending {
            state: TaskState::Rejected,
            message: "preparing",
            error: error.clone(),
        },
        // As in Compose, a failed `shoal.post-start` counts as a failed start. The state `Rejected` lets a release
        // distinguish it from a later exit.
        Some(error) if error.starts_with(POST_START_FAILED) => Ending {
            state: TaskState::Rejected,
            message: "starting",
            error: error.clone(),
        },
        Some(error) if error.starts_with(UNHEALTHY) => {
            let exit = match &machine.container {
                ContainerPhase::Exited(Some(exit)) if exit.exit.code != 0 => {
                    format!("non-zero exit ({}): ", exit.exit.code)
                }
                _ => String::new(),
            };
            Ending {
                state: TaskState::Failed,
                message: "started",
                error: format!("task: {exit}{error}"),
            }
        }
        Some(error) => Ending {
            state: TaskState::Failed,
            message: "started",
            error: error.clone(),
        },
    }
}

impl TaskMachine {
    /// Returns whether the task has its own network namespace.
    pub(crate) fn needs_endpoint(&self) -> bool {
        self.namespace() == NetworkNamespace::Endpoint
    }

    /// Returns the namespaces of other tasks that the label `shoal.namespaces` asks to join. There are none if the
    /// label is malformed. The container's creation then fails.
    pub(crate) fn namespaces(&self) -> Namespaces<'_> {
        self.task()
            .and_then(|task| Namespaces::from_labels(&task.spec.container.labels).ok())
            .unwrap_or_default()
    }

    pub(crate) fn namespace(&self) -> NetworkNamespace {
        if self.namespaces().network.is_some() {
            return NetworkNamespace::Joined;
        }
        match self.local_network() {
            LocalNetwork::Host => NetworkNamespace::Host,
            LocalNetwork::Bridge | LocalNetwork::None => NetworkNamespace::Endpoint,
        }
    }

    fn local_network(&self) -> LocalNetwork {
        self.assigned
            .as_ref()
            .map(|assigned| assigned.local_network)
            .unwrap_or_default()
    }

    /// Returns the endpoint that the assignment calls for: swarm networks first and the gateway bridge last.
    pub(crate) fn endpoint_plan(&self) -> EndpointPlan {
        let task = self.task();
        let specs = task
            .iter()
            .flat_map(|task| &task.spec.networks)
            .filter(|spec| !spec.driver_options.is_empty());
        // The managers refer to swarm networks by ID, so a target that is no ID is not a swarm network, and is skipped.
        let options = specs.filter_map(|spec| Some((spec.target.parse().ok()?, spec.driver_options.clone())));
        EndpointPlan {
            task: self.id,
            attachments: task.map(|task| task.attachments.clone()).unwrap_or_default(),
            per_host: self
                .assigned
                .as_ref()
                .map(|assigned| assigned.per_host.clone())
                .unwrap_or_default(),
            options: options.collect(),
            bridge: self.local_network() == LocalNetwork::Bridge,
            blocks_egress: self.assigned.as_ref().is_some_and(|assigned| assigned.blocks_egress),
            host_ports: task.map(|task| task.host_ports.clone()).unwrap_or_default(),
            nameservers: task
                .map(|task| task.spec.container.dns.nameservers.clone())
                .unwrap_or_default(),
        }
    }
}
