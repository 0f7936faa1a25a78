//! The next step of a task: from what is wanted and what is known, nothing else.
//!
//! [`decide`] is a function; it is asked again after every step that needs no answer from outside, so a lost wake-up costs
//! delay only. Leaves noting and performing to the core.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::model::{AssignmentSet, LocalNetwork, PortProtocol, Task, TaskState, Timestamp};

use crate::datapath::DataPath;
use crate::lease::Lease;
use crate::payloads::{Payloads, Standing};
use crate::task::{ContainerFact, Ending, ImageFact, PortsFact, Stop, TaskMachine};
use crate::{CoreLimits, EndpointPlan, NetworkNamespace, Operation};

/// The next step of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing until an input comes.
    Wait,
    /// Nothing until this time, or until an input comes.
    WaitUntil(Timestamp),
    /// Note that it came this far.
    Reach(TaskState, Cow<'static, str>),
    /// Note how it ended.
    End(Ending),
    /// Note why its secrets are not there yet.
    Lack(String),
    /// Wait for its image.
    WantImage,
    /// Wait for its image no longer.
    LeaveImage,
    /// Wait until its published ports are listened on, so long at most.
    AwaitPorts(BTreeSet<u16>, Duration),
    /// Note that a stop is wanted.
    BeginStop,
    /// Note that this host's kernel sends it no new connections.
    NoteLeft,
    /// Do this.
    Perform(Operation),
    /// Nothing is left of it.
    Forget,
}

/// What a decision needs to know beside the task itself.
#[derive(Debug)]
pub(crate) struct Surroundings<'a> {
    pub(crate) now: Timestamp,
    pub(crate) limits: &'a CoreLimits,
    pub(crate) assignments: &'a AssignmentSet,
    pub(crate) payloads: &'a Payloads,
    pub(crate) datapath: &'a DataPath,
    pub(crate) lease: &'a Lease,
}

impl Surroundings<'_> {
    /// All networks of its endpoint stand.
    fn has_networks(&self, machine: &TaskMachine) -> bool {
        let mut attachments = machine.task().into_iter().flat_map(|task| &task.attachments);
        attachments.all(|attachment| self.datapath.is_ready(attachment.network))
    }

    /// How it stands with its secrets and configs.
    fn payloads(&self, machine: &TaskMachine) -> Standing<'_> {
        machine.task().map_or(Standing::Ready, |task| self.payloads.standing(task))
    }

    /// The kernel may still send it new connections.
    fn may_serve(&self, machine: &TaskMachine) -> bool {
        machine.task().is_some_and(|task| self.datapath.may_serve(task.service, task.id))
    }

    /// It needs no lease, or the lease holds.
    fn may_begin(&self, machine: &TaskMachine) -> bool {
        !machine.is_leased() || self.lease.holds(self.now, self.limits)
    }

    /// The TCP ports of its namespace that connections from outside are led to.
    fn published(&self, machine: &TaskMachine) -> BTreeSet<u16> {
        let Some(task) = machine.task() else { return BTreeSet::new() };
        let by_mesh = self.assignments.services.get(&task.service).map(|service| &service.ports);
        let ports = by_mesh.into_iter().flatten().chain(&task.host_ports);
        ports.filter(|port| port.protocol == PortProtocol::Tcp).map(|port| port.target_port).collect()
    }
}

/// Names the next step.
pub(crate) fn decide(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    if machine.operation.is_some() {
        Step::Wait
    } else if machine.is_wanted() {
        decide_up(machine, around)
    } else {
        decide_down(machine, around)
    }
}

fn decide_up(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    let state = machine.status.state;
    match &machine.container {
        ContainerFact::Exited(exit) => return Step::End(machine.ending_by_exit(exit.as_ref())),
        ContainerFact::Running { .. } if state < TaskState::Starting => {
            return Step::Reach(TaskState::Starting, "starting".into());
        }
        ContainerFact::Running { healthy: true } if state < TaskState::Running => return decide_ready(machine, around),
        ContainerFact::Running { .. } => return decide_listeners(machine, around),
        ContainerFact::Absent | ContainerFact::Created | ContainerFact::Spoilt => {}
    }
    if let Some(at) = machine.retry.wait(around.now) {
        return Step::WaitUntil(at);
    }
    if state < TaskState::Preparing {
        return Step::Reach(TaskState::Preparing, "preparing".into());
    }
    let lacks_endpoint = machine.needs_endpoint() && machine.endpoint.is_none();
    match &machine.container {
        ContainerFact::Spoilt => Step::Perform(Operation::RemoveContainer),
        // Its namespace is gone: it would run without a network.
        ContainerFact::Created if lacks_endpoint => Step::Perform(Operation::RemoveContainer),
        ContainerFact::Created => decide_start(machine, around),
        _ => match machine.image {
            ImageFact::Unknown => Step::WantImage,
            ImageFact::Waiting(_) => Step::Wait,
            ImageFact::Ready(_) => match around.payloads(machine) {
                // People see in its status why it waits; the first step after that takes it away.
                Standing::Lacking(why) if machine.status.error != why => Step::Lack(why.to_owned()),
                Standing::Lacking(_) | Standing::Awaited => Step::Wait,
                Standing::Ready if lacks_endpoint && !around.has_networks(machine) => Step::Wait,
                Standing::Ready if lacks_endpoint => Step::Perform(Operation::CreateEndpoint),
                Standing::Ready => Step::Perform(Operation::CreateContainer),
            },
        },
    }
}

/// Connections are led to a task once something answers them: without a health check, once its ports are listened on.
fn decide_ready(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    let message: Cow<'static, str> = match &machine.ports {
        PortsFact::Unasked if machine.needs_endpoint() => {
            let published = around.published(machine);
            if !published.is_empty() {
                return Step::AwaitPorts(published, around.limits.listen_max);
            }
            "started".into()
        }
        PortsFact::Awaited => return Step::Wait,
        PortsFact::Known { silent } if !silent.is_empty() => {
            let ports: Vec<String> = silent.iter().map(u16::to_string).collect();
            let waited = around.limits.listen_max.as_secs();
            format!("started; nothing listened on TCP {} within {waited} s", ports.join(", ")).into()
        }
        PortsFact::Known { .. } if machine.status.ports.listening.alone().is_some() => {
            let family = machine.status.ports.listening.alone().unwrap_or_default();
            format!("started; its ports are listened on for {family} alone").into()
        }
        PortsFact::Unasked | PortsFact::Judged | PortsFact::Known { .. } => "started".into(),
    };
    Step::Reach(TaskState::Running, message)
}

/// Who runs without having been asked is asked once who it can answer: after a restart of the daemon, or with a health check.
fn decide_listeners(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    let is_known = !matches!(machine.ports, PortsFact::Unasked | PortsFact::Judged);
    if is_known || machine.status.state != TaskState::Running || !machine.needs_endpoint() {
        return Step::Wait;
    }
    let published = around.published(machine);
    if published.is_empty() { Step::Wait } else { Step::AwaitPorts(published, Duration::ZERO) }
}

fn decide_start(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    let desired = machine.task().map_or(TaskState::New, |task| task.desired);
    match machine.status.state {
        state if state < TaskState::Ready => Step::Reach(TaskState::Ready, "prepared".into()),
        _ if desired < TaskState::Running || !around.may_begin(machine) => Step::Wait,
        state if state < TaskState::Starting => Step::Reach(TaskState::Starting, "starting".into()),
        _ => Step::Perform(Operation::StartContainer),
    }
}

fn decide_down(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    if matches!(machine.image, ImageFact::Waiting(_)) {
        return Step::LeaveImage;
    }
    if machine.is_running() {
        return decide_stop(machine, around);
    }
    if !machine.status.state.is_terminal() && machine.assigned.is_some() {
        return Step::End(ending_on_request(machine));
    }
    if let Some(at) = machine.retry.wait(around.now) {
        return Step::WaitUntil(at);
    }
    if machine.endpoint.is_some() {
        return Step::Perform(Operation::RemoveEndpoint);
    }
    match machine.container {
        // One that never started has no logs, and keeps its volumes from other hosts.
        ContainerFact::Created if machine.task().is_some_and(Task::has_cluster_volumes) => {
            Step::Perform(Operation::RemoveContainer)
        }
        // Kept for its logs until the managers forget the task.
        _ if !machine.withdrawn => Step::Wait,
        ContainerFact::Absent => Step::Forget,
        _ => Step::Perform(Operation::RemoveContainer),
    }
}

/// Out of the service set first, here and, as the managers say, everywhere; then the signal. What is no task of the
/// managers any more gets a pause instead, in which the other hosts hear of it.
fn decide_stop(machine: &TaskMachine, around: &Surroundings<'_>) -> Step {
    let Some(Stop { since, served, left_at }) = machine.stop else { return Step::BeginStop };
    let latest = since + around.limits.drain_max;
    let due = match left_at {
        _ if !served || around.now >= latest => around.now,
        _ if around.may_serve(machine) => latest,
        _ if machine.drained => around.now,
        _ if !machine.withdrawn => latest,
        None => return Step::NoteLeft,
        Some(at) => (at + around.limits.drain).min(latest),
    };
    match machine.retry.wait(around.now).max((due > around.now).then_some(due)) {
        Some(at) => Step::WaitUntil(at),
        None => Step::Perform(Operation::StopContainer),
    }
}

fn ending_on_request(machine: &TaskMachine) -> Ending {
    match &machine.condemned {
        None => Ending { state: TaskState::Shutdown, message: "shutdown", error: String::new() },
        Some(error) if machine.status.state < TaskState::Starting => {
            Ending { state: TaskState::Rejected, message: "preparing", error: error.clone() }
        }
        Some(error) => Ending { state: TaskState::Failed, message: "started", error: error.clone() },
    }
}

impl TaskMachine {
    /// Whether it has a network namespace of its own.
    pub(crate) fn needs_endpoint(&self) -> bool {
        self.namespace() == NetworkNamespace::Endpoint
    }

    pub(crate) fn namespace(&self) -> NetworkNamespace {
        match self.local_network() {
            LocalNetwork::Host => NetworkNamespace::Host,
            LocalNetwork::Bridge | LocalNetwork::None => NetworkNamespace::Endpoint,
        }
    }

    fn local_network(&self) -> LocalNetwork {
        self.assigned.as_ref().map(|assigned| assigned.local_network).unwrap_or_default()
    }

    /// Its endpoint as the assignment wishes it: the swarm's networks first, the bridge for the way out last.
    pub(crate) fn endpoint_plan(&self) -> EndpointPlan {
        let task = self.task();
        let wishes = task.iter().flat_map(|task| &task.spec.networks).filter(|wish| !wish.driver_options.is_empty());
        // The managers write networks of the swarm by their identity.
        let options = wishes.filter_map(|wish| Some((wish.target.parse().ok()?, wish.driver_options.clone())));
        EndpointPlan {
            task: self.id,
            attachments: task.map(|task| task.attachments.clone()).unwrap_or_default(),
            per_host: self.assigned.as_ref().map(|assigned| assigned.per_host.clone()).unwrap_or_default(),
            options: options.collect(),
            bridge: self.local_network() == LocalNetwork::Bridge,
            host_ports: task.map(|task| task.host_ports.clone()).unwrap_or_default(),
            nameservers: task.map(|task| task.spec.container.dns.nameservers.clone()).unwrap_or_default(),
        }
    }
}
