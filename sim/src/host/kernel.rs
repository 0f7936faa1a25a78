//! The host state that outlives a worker process: containers and their supervisor, endpoints, networks, images, and the
//! worker's files.
//!
//! Every operation is idempotent, like the real ones: an existing object is left as it is, and removing a missing one
//! succeeds. A request that no correct worker would make is a [`Misuse`], which the checkers report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    AttachmentId, AttachmentSpec, NetworkAssignment, NetworkId, Peers, PortConfig, PortProtocol, PublishMode,
    ServiceId, ServiceSet, TaskExit, TaskId, Timestamp,
};
use shoal_worker_core::{
    AdoptedContainer, AdoptedState, ContainerExit, EndpointInfo, EndpointPlan, Failure, FailureKind, PersistedState,
};

/// The state of one host below its daemon.
#[derive(Debug, Clone, Default)]
pub(crate) struct Kernel {
    pub(crate) containers: BTreeMap<TaskId, Container>,
    pub(crate) endpoints: BTreeMap<TaskId, EndpointPlan>,
    pub(crate) networks: BTreeMap<NetworkId, KernelNetwork>,
    pub(crate) services: Option<Arc<ServiceSet>>,
    /// When the proxy's last request to each of its former backends ends, in simulated time.
    pub(crate) open_requests: BTreeMap<TaskId, Timestamp>,
    /// The overlay attachments that standalone containers request. Those containers restart with their host.
    pub(crate) attachments: BTreeMap<AttachmentId, AttachmentSpec>,
    pub(crate) images: BTreeSet<String>,
    /// The saved state that a worker finds after being killed.
    pub(crate) written: PersistedState,
    /// The saved state that a worker finds after a power loss.
    pub(crate) saved: PersistedState,
    /// Until when containers that need a lease may run, in simulated time.
    pub(crate) lease: Timestamp,
    /// The data that moves transfer, and their records.
    pub(crate) data: super::moves::HostData,
    /// How many containers have been started on this host.
    starts: u64,
}

/// A container and the supervisor's record of it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Container {
    pub(crate) state: AdoptedState,
    /// Distinguishes this start from earlier and later ones of the same task.
    pub(crate) start: u64,
    /// It was sent its stop signal.
    pub(crate) stopping: bool,
    /// The service of its task, once known.
    pub(crate) service: Option<ServiceId>,
    /// It exits on its own.
    pub(crate) is_job: bool,
    /// How long after its start it listens on its route's port.
    pub(crate) listen_delay: Duration,
    /// It has a health check.
    pub(crate) has_health_check: bool,
    /// The service name if this is an at-most-one task, which needs a lease.
    pub(crate) at_most_one_service: Option<String>,
    /// The tasks whose namespaces it joins.
    pub(crate) joined: shoal_worker_core::JoinedTasks,
}

/// A network that exists in the kernel.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KernelNetwork {
    pub(crate) assignment: NetworkAssignment,
    pub(crate) peers: Arc<Peers>,
}

/// A worker made a request that no correct worker would make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Misuse(pub(crate) String);

/// The result of an operation: success, a failure that a worker must tolerate, or a misuse.
pub(crate) type Effect<T> = Result<Result<T, Failure>, Misuse>;

impl Container {
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, AdoptedState::Running { .. })
    }
}

impl Kernel {
    /// Returns a container ID derived from the task ID.
    pub(crate) fn container_id(task: TaskId) -> String {
        format!("c-{task}")
    }

    /// Returns the tasks whose containers are running.
    pub(crate) fn running(&self) -> impl Iterator<Item = TaskId> {
        self.containers
            .iter()
            .filter(|(_, container)| container.is_running())
            .map(|(task, _)| *task)
    }

    /// Returns whether the kernel answers its peers' probes, which it does while it has the ingress network.
    pub(crate) fn answers_probes(&self) -> bool {
        self.networks.values().any(|network| network.assignment.ingress)
    }

    /// Removes endpoints that have no live container, and returns what a starting worker finds.
    pub(crate) fn adopt(&mut self) -> (Vec<NetworkId>, Vec<AdoptedContainer>) {
        let is_live =
            |container: &Container| matches!(container.state, AdoptedState::Running { .. } | AdoptedState::Created);
        let containers = &self.containers;
        self.endpoints
            .retain(|task, _| containers.get(task).is_some_and(is_live));
        let found = self.containers.iter().map(|(task, container)| AdoptedContainer {
            task: *task,
            container: Self::container_id(*task),
            state: container.state.clone(),
            endpoint: self.endpoints.get(task).map(ToEndpointInfo::info),
            joined: container.joined.clone(),
        });
        (self.networks.keys().copied().collect(), found.collect())
    }

    pub(crate) fn ensure_network(&mut self, network: NetworkId, assignment: NetworkAssignment) {
        let peers = self
            .networks
            .remove(&network)
            .map(|existing| existing.peers)
            .unwrap_or_default();
        self.networks.insert(network, KernelNetwork { assignment, peers });
    }

    pub(crate) fn remove_network(&mut self, network: NetworkId) -> Result<(), Misuse> {
        let attached = |plan: &EndpointPlan| plan.attachments.iter().any(|at| at.network == network);
        if let Some((task, _)) = self.endpoints.iter().find(|(_, plan)| attached(plan)) {
            return Err(Misuse(format!(
                "network {network} removed while task {task} is attached to it"
            )));
        }
        self.networks.remove(&network);
        Ok(())
    }

    pub(crate) fn set_peers(&mut self, network: NetworkId, peers: Arc<Peers>) -> Result<(), Misuse> {
        let Some(existing) = self.networks.get_mut(&network) else {
            return Err(Misuse(format!("peers set for network {network}, which does not exist")));
        };
        existing.peers = peers;
        Ok(())
    }

    pub(crate) fn create_endpoint(&mut self, plan: &EndpointPlan) -> Effect<EndpointInfo> {
        if let Some(missing) = plan
            .attachments
            .iter()
            .find(|at| !self.networks.contains_key(&at.network))
        {
            let text = format!(
                "endpoint of task {} created on network {}, which does not exist",
                plan.task, missing.network
            );
            return Err(Misuse(text));
        }
        let wanted: BTreeSet<_> = host_ports(plan).collect();
        let others = self.endpoints.iter().filter(|(task, _)| **task != plan.task);
        if let Some(port) = others
            .flat_map(|(_, other)| host_ports(other))
            .find(|port| wanted.contains(port))
        {
            return Ok(Err(temporary(format!("host port {}/{:?} is in use", port.0, port.1))));
        }
        self.endpoints.insert(plan.task, plan.clone());
        Ok(Ok(plan.info()))
    }

    pub(crate) fn remove_endpoint(&mut self, task: TaskId) -> Result<(), Misuse> {
        if self.containers.get(&task).is_some_and(Container::is_running) {
            return Err(Misuse(format!(
                "endpoint of task {task} removed while its container runs"
            )));
        }
        self.endpoints.remove(&task);
        Ok(())
    }

    pub(crate) fn create_container(&mut self, task: TaskId, image: &str, needs_endpoint: bool) -> Effect<()> {
        if !self.images.contains(image) {
            return Err(Misuse(format!(
                "container of task {task} created from image {image}, which was not pulled"
            )));
        }
        if needs_endpoint && !self.endpoints.contains_key(&task) {
            return Ok(Err(temporary("the task's network namespace is gone".to_owned())));
        }
        let fresh = Container {
            state: AdoptedState::Created,
            start: 0,
            stopping: false,
            service: None,
            is_job: false,
            listen_delay: Duration::ZERO,
            has_health_check: false,
            at_most_one_service: None,
            joined: BTreeMap::new(),
        };
        self.containers.entry(task).or_insert(fresh);
        Ok(Ok(()))
    }

    /// Starts a container. Returns its PID and whether it has a health check.
    pub(crate) fn start_container(&mut self, task: TaskId, now: Timestamp) -> Effect<(i32, bool)> {
        let Some(container) = self.containers.get_mut(&task) else {
            return Ok(Err(fatal(format!("no container of task {task}"))));
        };
        if container.state != AdoptedState::Created {
            return Err(Misuse(format!(
                "container of task {task} started when it is {:?}",
                container.state
            )));
        }
        self.starts += 1;
        let pid = i32::try_from(1000 + self.starts % 30_000).unwrap_or(1);
        container.state = AdoptedState::Running {
            pid,
            started_at: now,
            healthy: !container.has_health_check,
        };
        container.start = self.starts;
        Ok(Ok((pid, container.has_health_check)))
    }

    /// Makes a running container exit. Returns `None` if it is not running, or has been started again since `start`.
    pub(crate) fn exit_container(
        &mut self,
        task: TaskId,
        start: u64,
        code: i32,
        now: Timestamp,
    ) -> Option<ContainerExit> {
        let container = self
            .containers
            .get_mut(&task)
            .filter(|container| container.start == start)?;
        let AdoptedState::Running { started_at, .. } = container.state else {
            return None;
        };
        // As in Docker, a process that a signal killed has the code 128 plus that signal.
        let signal = if code > 128 { Some(code - 128) } else { None };
        let exit = TaskExit {
            code,
            oom_killed: false,
            logged_error: None,
        };
        let exit = ContainerExit {
            exit,
            signal,
            started_at,
            finished_at: now,
        };
        container.state = AdoptedState::Exited(exit.clone());
        Some(exit)
    }

    pub(crate) fn remove_container(&mut self, task: TaskId) -> Result<(), Misuse> {
        if self.containers.get(&task).is_some_and(Container::is_running) {
            return Err(Misuse(format!("container of task {task} removed while it runs")));
        }
        self.containers.remove(&task);
        Ok(())
    }

    /// Simulates a power loss, which clears all in-memory state.
    pub(crate) fn power_off(&mut self) {
        self.endpoints.clear();
        self.networks.clear();
        self.services = None;
        self.open_requests.clear();
        for container in self.containers.values_mut().filter(|container| container.is_running()) {
            container.state = AdoptedState::Lost;
        }
        self.written = self.saved.clone();
    }
}

trait ToEndpointInfo {
    fn info(&self) -> EndpointInfo;
}

impl ToEndpointInfo for EndpointPlan {
    /// Dynamic ports get their target port's number. It only matters that the choice is deterministic.
    fn info(&self) -> EndpointInfo {
        let chosen = |port: &PortConfig| PortConfig {
            published_port: if port.published_port == 0 {
                port.target_port
            } else {
                port.published_port
            },
            ..port.clone()
        };
        EndpointInfo {
            ports: self.host_ports.iter().map(chosen).collect(),
        }
    }
}

/// Returns the fixed host ports that an endpoint occupies. A published port of 0 is dynamic, and never conflicts.
fn host_ports(plan: &EndpointPlan) -> impl Iterator<Item = (u16, PortProtocol)> {
    let fixed = plan
        .host_ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host && port.published_port != 0);
    fixed.map(|port| (port.published_port, port.protocol))
}

/// Creates a transient failure.
pub(crate) fn temporary(message: String) -> Failure {
    Failure {
        message,
        kind: FailureKind::Temporary,
    }
}

/// Creates a permanent failure.
pub(crate) fn fatal(message: String) -> Failure {
    Failure {
        message,
        kind: FailureKind::Fatal,
    }
}
