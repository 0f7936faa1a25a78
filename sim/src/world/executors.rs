//! What workers' operations come to: how long they take, whether they fail, and what they do to the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{Listening, TaskId, Timestamp};
use shoal_worker_core::{Action, Input, NetworkNamespace, Operation};

use super::World;
use crate::event::{Daemon, Event};
use crate::host::{Effect, Kernel, Misuse, fatal, temporary};
use crate::network::HostId;
use crate::scene::Scene;

impl<S: Scene> World<S> {
    pub(crate) fn begin_operation(&mut self, host: HostId, action: Action) {
        let now = self.queue.now();
        let of = &mut self.hosts[host.0];
        let Some(agent) = &mut of.agent else { return };
        if let Action::CancelPull { pull } = action {
            agent.operations.retain(|_, other| !matches!(other, Action::Pull { pull: of, .. } if *of == pull));
            return;
        }
        let stop = match &action {
            Action::StopContainer { task, grace, .. } => Some((*task, *grace)),
            _ => None,
        };
        let present = matches!(&action, Action::Pull { image, .. } if of.kernel.images.contains(image));
        if let Some((task, _)) = stop {
            S::task_stops(self, host, task);
        }
        let of = &mut self.hosts[host.0];
        let Some(agent) = &mut of.agent else { return };
        let latency = self.draw.micros(if present { 500..3_000 } else { self.pace.micros(&action) });
        let operation = agent.begin(action);
        if let Some((task, grace)) = stop
            && let Some(container) = of.kernel.containers.get_mut(&task).filter(|container| container.is_running())
        {
            // The stop is over when the container is.
            container.stopping = true;
            let start = container.start;
            let stubborn = self.draw.happens(self.pace.stubborn);
            let after = if stubborn { grace } else { self.draw.millis(self.pace.stop_millis.clone()).min(grace) };
            let code = if stubborn { 137 } else { 143 };
            if !self.climate.operation_fails(&mut self.draw) {
                self.queue.plan_at(now + after, Event::Ends { host, task, start, code });
                return;
            }
        }
        self.plan(latency, host, Daemon::Done { operation });
    }

    /// A container's process ends.
    pub(crate) fn container_ends(&mut self, host: HostId, task: TaskId, start: u64, code: i32) {
        let of = &mut self.hosts[host.0];
        let now = of.clock(self.queue.now());
        let Some(exit) = of.kernel.end_container(task, start, code, now) else { return };
        self.trace.note(self.queue.now(), "exit", host.0 as u64, || format!("{host:?} {task} exits with {code}"));
        self.scene.containers_change();
        if !of.up {
            return;
        }
        self.tell_agent(host, Input::ContainerExited { task, exit });
        let Some(agent) = &mut self.hosts[host.0].agent else { return };
        if let Some(operation) = agent.stop_of(task) {
            agent.operations.remove(&operation);
            self.tell_agent(host, Input::StopDone { task });
        }
    }

    pub(crate) fn operation_done(&mut self, host: HostId, operation: u64) {
        let Some(agent) = &mut self.hosts[host.0].agent else { return };
        let Some(action) = agent.operations.remove(&operation) else { return };
        let fails = self.climate.operation_fails(&mut self.draw);
        let input = if fails { self.failed(&action) } else { self.performed(host, &action) };
        self.trace.note(self.queue.now(), "done", host.0 as u64, || format!("{host:?} {action}: {fails}"));
        if let Some(input) = input {
            self.tell_agent(host, input);
        }
    }

    /// The operation's effect on the kernel, and its answer.
    pub(crate) fn performed(&mut self, host: HostId, action: &Action) -> Option<Input> {
        let of = &mut self.hosts[host.0];
        let now = of.clock(self.queue.now());
        let outcome = perform(&mut of.kernel, action, now);
        if let Action::CreateContainer { task, .. } = action
            && let Some(container) = of.kernel.containers.get_mut(&task.id)
        {
            container.is_job = S::ends_by_itself(task);
        }
        if let Action::StartContainer { task, .. } = action {
            self.job_ends(host, *task);
            self.leased_begins(host, *task);
            self.plan_health_check(host, *task);
            self.scene.containers_change();
            S::task_begins(self, host, *task);
        }
        match outcome {
            Ok(input) => input,
            Err(Misuse(text)) => {
                self.scene.violate("a worker asks for what can be done", format!("{host:?}: {text}"));
                None
            }
        }
    }

    /// What a job does comes to an end, mostly a good one.
    fn job_ends(&mut self, host: HostId, task: TaskId) {
        let container = self.hosts[host.0].kernel.containers.get(&task);
        if let Some(start) = container.filter(|it| it.is_job && it.is_running()).map(|it| it.start) {
            let (after, code) =
                (self.draw.millis(self.pace.job_millis.clone()), i32::from(self.draw.happens(self.pace.job_failures)));
            self.queue.plan(after, Event::Ends { host, task, start, code });
        }
    }

    /// The keeper ends a container that needs the host's lease with that.
    fn leased_begins(&mut self, host: HostId, task: TaskId) {
        let kernel = &self.hosts[host.0].kernel;
        if kernel.containers.get(&task).is_some_and(|container| container.is_running() && container.only.is_some()) {
            self.queue.plan_at(kernel.lease, Event::LeaseEnd { host });
        }
    }

    /// The worker heard that its lease was renewed.
    pub(crate) fn hold_lease(&mut self, host: HostId, until: Timestamp) {
        let of = &mut self.hosts[host.0];
        of.kernel.lease = of.world_time(until);
        self.queue.plan_at(of.kernel.lease, Event::LeaseEnd { host });
    }

    /// The keeper ends what needs the lease, whatever the daemon does.
    pub(crate) fn lease_ends(&mut self, host: HostId) {
        let kernel = &self.hosts[host.0].kernel;
        if self.queue.now() < kernel.lease {
            return;
        }
        let leased =
            kernel.containers.iter().filter(|(_, container)| container.is_running() && container.only.is_some());
        let leased: Vec<(TaskId, u64)> = leased.map(|(task, container)| (*task, container.start)).collect();
        self.climate.tally.leases_over += leased.len() as u64;
        leased.into_iter().for_each(|(task, start)| self.container_ends(host, task, start, 137));
    }

    fn failed(&mut self, action: &Action) -> Option<Input> {
        self.climate.tally.failures += 1;
        let hopeless = self.draw.happens(100);
        let text = "the simulator wills it".to_owned();
        let failure = if hopeless { fatal(text) } else { temporary(text) };
        let (task, operation) = match action {
            Action::Pull { pull, .. } => return Some(Input::ImageFailed { pull: *pull, failure }),
            Action::EnsureNetwork { network, .. }
            | Action::RemoveNetwork { network }
            | Action::SetPeers { network, .. } => return Some(Input::NetworkFailed { network: *network, failure }),
            Action::SetServices(_) => return Some(Input::ServicesFailed { failure }),
            Action::Verify { number } => {
                return Some(Input::Verified { number: *number, outcome: Err(failure), traffic: BTreeMap::new() });
            }
            // Not a failure: a program that is slow.
            Action::AwaitPorts { task, ports, .. } => {
                return Some(Input::PortsAwaited {
                    task: *task,
                    silent: ports.clone(),
                    listening: Listening::default(),
                });
            }
            Action::CreateEndpoint(plan) => (plan.task, Operation::CreateEndpoint),
            Action::RemoveEndpoint { task } => (*task, Operation::RemoveEndpoint),
            Action::CreateContainer { task, .. } => (task.id, Operation::CreateContainer),
            Action::StartContainer { task, .. } => (*task, Operation::StartContainer),
            Action::StopContainer { task, .. } => (*task, Operation::StopContainer),
            Action::RemoveContainer { task, .. } => (*task, Operation::RemoveContainer),
            _ => return None,
        };
        Some(Input::OperationFailed { task, operation, failure })
    }
}

/// What an action does, and what answers it.
fn perform(kernel: &mut Kernel, action: &Action, now: Timestamp) -> Result<Option<Input>, Misuse> {
    Ok(Some(match action {
        Action::Pull { pull, image, .. } => {
            kernel.images.insert(image.clone());
            Input::ImageReady { pull: *pull, image: image.clone() }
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
            let (task, created) = (plan.task, kernel.create_endpoint(plan));
            answer(task, Operation::CreateEndpoint, created, |endpoint| Input::EndpointReady { task, endpoint })?
        }
        Action::RemoveEndpoint { task } => {
            kernel.remove_endpoint(*task)?;
            Input::EndpointRemoved { task: *task }
        }
        Action::CreateContainer { task, image, namespace, .. } => {
            let id = task.id;
            let endpoint = *namespace == NetworkNamespace::Endpoint;
            let created = kernel.create_container(id, image, endpoint);
            if let Some(container) = kernel.containers.get_mut(&id) {
                container.service = Some(task.service);
                container.is_checked =
                    task.spec.container.health_check.as_ref().is_some_and(|check| check.test.len() > 1);
                container.only = task.is_at_most_one().then(|| task.service_name.clone());
            }
            let container = Kernel::container_id(id);
            answer(id, Operation::CreateContainer, created, |()| Input::ContainerCreated { task: id, container })?
        }
        Action::StartContainer { task, .. } => {
            let started = kernel.start_container(*task, now);
            let ready = |(pid, awaits_health)| Input::ContainerStarted { task: *task, pid, awaits_health };
            answer(*task, Operation::StartContainer, started, ready)?
        }
        Action::Verify { number } => {
            Input::Verified { number: *number, outcome: Ok(Vec::new()), traffic: BTreeMap::new() }
        }
        Action::AwaitPorts { task, .. } => {
            Input::PortsAwaited { task: *task, silent: BTreeSet::new(), listening: Listening::default() }
        }
        Action::StopContainer { task, .. } => {
            if kernel.containers.get(task).is_some_and(|container| container.is_running()) {
                let failure = temporary("the signal could not be sent".to_owned());
                return Ok(Some(Input::OperationFailed { task: *task, operation: Operation::StopContainer, failure }));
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

fn answer<T>(
    task: TaskId,
    operation: Operation,
    effect: Effect<T>,
    done: impl FnOnce(T) -> Input,
) -> Result<Input, Misuse> {
    Ok(match effect? {
        Ok(value) => done(value),
        Err(failure) => Input::OperationFailed { task, operation, failure },
    })
}
