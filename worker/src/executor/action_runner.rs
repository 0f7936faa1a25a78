//! Performs the actions of the *core*, the agent's state machine, and returns their results as inputs for it. This
//! module makes no decisions. It limits how many image pulls and container removals run at once.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_network::PortReadiness;
use shoal_proto::model::{ImagePeer, NetworkId, PullCredentials, TaskId};
use shoal_worker_core::{
    Action, AdoptedContainer, AdoptedState, EndpointPlan, Failure, FailureKind, Input, NetworkNamespace, Operation,
    PullId,
};
use tokio::sync::{Semaphore, mpsc};

use super::traits::{Containers, CreateRequest, Endpoints, ExistingContainer, Images, TaskEndpoint};
use crate::csi::ClusterVolumes;
use crate::limits::{CONCURRENT_PULLS_MAX, CONCURRENT_REMOVALS_MAX};
use crate::peer_images::FetchError;
use crate::proxy::ProxyHandle;

/// Performs actions. Clones share their state and limits.
#[derive(Debug, Clone)]
pub(crate) struct ActionRunner {
    pub(super) images: Arc<dyn Images>,
    pub(super) endpoints: Arc<dyn Endpoints>,
    pub(super) containers: Arc<dyn Containers>,
    pub(super) volumes: ClusterVolumes,
    pub(super) proxy: ProxyHandle,
    /// The tasks' endpoints, which their containers join.
    task_endpoints: Arc<Mutex<HashMap<TaskId, TaskEndpoint>>>,
    permits: Arc<Permits>,
}

#[derive(Debug)]
struct Permits {
    removals: Semaphore,
    pulls: Semaphore,
    /// Separate from pulls, so that a slow registry does not delay fetches from peers.
    fetches: Semaphore,
}

/// An image that tasks wait for.
#[derive(Debug)]
pub(super) struct PullRequest {
    pub(super) pull: PullId,
    pub(super) image: String,
    pub(super) source: PullSource,
}

#[derive(Debug)]
pub(super) enum PullSource {
    Registry(Option<PullCredentials>),
    Peer(ImagePeer),
}

impl ActionRunner {
    pub(crate) fn new(
        images: Arc<dyn Images>,
        endpoints: Arc<dyn Endpoints>,
        containers: Arc<dyn Containers>,
        volumes: ClusterVolumes,
        proxy: ProxyHandle,
    ) -> Self {
        let permits = Permits {
            removals: Semaphore::new(CONCURRENT_REMOVALS_MAX),
            pulls: Semaphore::new(CONCURRENT_PULLS_MAX),
            fetches: Semaphore::new(CONCURRENT_PULLS_MAX),
        };
        Self {
            images,
            endpoints,
            containers,
            volumes,
            proxy,
            task_endpoints: Arc::default(),
            permits: Arc::new(permits),
        }
    }

    /// Lists the existing networks, floating addresses and containers, for the core to adopt.
    pub(super) async fn discover_existing(&self) -> Result<[Input; 3], Failure> {
        let floating = self.endpoints.existing_floating()?;
        let networks = self.endpoints.existing_networks().await?;
        let found = self.containers.existing().await?;
        // Only containers that have a process keep their endpoints.
        let alive = found
            .iter()
            .filter(|existing| matches!(existing.state, AdoptedState::Running { .. } | AdoptedState::Created))
            .map(|existing| existing.container.clone())
            .collect();
        let kept = self.endpoints.adopt(alive).await?;
        let mut by_container: HashMap<String, TaskEndpoint> = kept.into_iter().collect();
        let mut by_task = self.lock_task_endpoints();
        let mut adopted = Vec::new();
        for existing in found {
            let ExistingContainer {
                container,
                task,
                state,
                joined,
            } = existing;
            let mut info = None;
            if let Some(endpoint) = by_container.remove(&container) {
                self.note_health_check(&container);
                info = Some(endpoint.info.clone());
                by_task.insert(task, endpoint);
            }
            adopted.push(AdoptedContainer {
                task,
                container,
                state,
                endpoint: info,
                joined,
            });
        }
        Ok([
            Input::NetworksFound(networks),
            Input::FloatingFound(floating),
            Input::Adopted(adopted),
        ])
    }

    /// Extends this node's lease in the keeper, the containers' supervisor process. When the lease expires, the keeper
    /// ends the containers that need one. `until` is measured from the host's boot.
    pub(super) async fn extend_lease(self, until: Duration) -> Vec<Input> {
        if let Err(failure) = self.containers.hold_lease(until).await {
            // The previous deadline still applies, so leased containers never run too long.
            tracing::warn!(reason = %failure.message, "failed to extend the lease in the keeper");
        }
        Vec::new()
    }

    /// Pulls an image and reports its progress.
    pub(super) async fn pull(self, request: PullRequest, inputs: mpsc::Sender<Input>) -> Vec<Input> {
        let PullRequest { pull, image, source } = request;
        let report = |progress: String| {
            // If the queue is full, the next report replaces this one.
            let _full = inputs.try_send(Input::ImageProgress { pull, progress });
        };
        let permits = if matches!(source, PullSource::Peer(_)) {
            &self.permits.fetches
        } else {
            &self.permits.pulls
        };
        let permit = match permits.try_acquire() {
            Ok(permit) => Ok(permit),
            Err(_) => {
                report("waiting for other image pulls to finish".to_owned());
                permits.acquire().await
            }
        };
        let outcome = match &source {
            PullSource::Registry(credentials) => self
                .images
                .ensure(&image, credentials.as_ref(), &report)
                .await
                .map_err(FetchError::Failed),
            PullSource::Peer(peer) => self.images.fetch(&image, peer, &report).await,
        };
        drop(permit);
        if let PullSource::Peer(peer) = &source
            && let Err(FetchError::Failed(failure) | FetchError::Unreachable(failure)) = &outcome
        {
            tracing::warn!(image, node = peer.name, reason = %failure.message, "failed to fetch an image from another node");
        }
        vec![match outcome {
            Ok(image) => Input::ImageReady { pull, image },
            Err(FetchError::Failed(failure)) => Input::ImageFailed { pull, failure },
            Err(FetchError::Unreachable(failure)) => Input::PeerUnreachable { pull, failure },
        }]
    }

    /// Performs an action and returns the resulting inputs, in order.
    pub(super) async fn perform(self, action: Action) -> Vec<Input> {
        match action {
            Action::EnsureNetwork { network, assignment } => {
                let outcome = self.endpoints.ensure_network(network, &assignment).await;
                vec![network_result(outcome, network, Input::NetworkReady { network })]
            }
            Action::RemoveNetwork { network } => {
                let outcome = self.endpoints.remove_network(network).await;
                vec![network_result(outcome, network, Input::NetworkRemoved { network })]
            }
            Action::SetPeers { network, peers } => {
                let outcome = self.endpoints.set_peers(network, &peers).await;
                vec![network_result(outcome, network, Input::PeersSet { network })]
            }
            Action::SetServices(services) => {
                let routes = async {
                    if let Some(routes) = &services.routes {
                        self.proxy.apply(routes).await;
                    }
                };
                let (outcome, ()) = tokio::join!(self.endpoints.set_services(&services), routes);
                vec![match outcome {
                    Ok(()) => Input::ServicesSet,
                    Err(failure) => {
                        tracing::warn!(reason = %failure.message, "failed to update the published services");
                        Input::ServicesFailed { failure }
                    }
                }]
            }
            Action::AwaitPorts { task, ports, limit } => {
                let PortReadiness { closed, listening } = self.await_ports(task, &ports, limit).await;
                vec![Input::PortsAwaited {
                    task,
                    closed,
                    listening,
                }]
            }
            Action::RunPostStart { task, container, run } => {
                vec![Input::PostStartDone {
                    task,
                    failure: self.containers.run_hooks(&container, run).await.err(),
                }]
            }
            Action::Verify { number } => {
                let outcome = self.endpoints.verify().await;
                let traffic = self.endpoints.traffic(self.namespaces()).await;
                vec![Input::Verified {
                    number,
                    outcome,
                    traffic,
                }]
            }
            task_action => self.perform_on_task(task_action).await.into_iter().collect(),
        }
    }

    /// Performs an action on a task's endpoint or container, and returns its result. Returns `None` for other actions.
    async fn perform_on_task(&self, action: Action) -> Option<Input> {
        let (task, operation, outcome) = match action {
            Action::CreateEndpoint(plan) => (plan.task, Operation::CreateEndpoint, self.create_endpoint(plan).await),
            Action::RemoveEndpoint { task } => (task, Operation::RemoveEndpoint, self.remove_endpoint(task).await),
            Action::CreateContainer {
                task,
                image,
                namespace,
                joined,
                files,
            } => {
                let id = task.id;
                let endpoint = self.endpoint_to_join(id, namespace);
                let outcome = match endpoint {
                    Ok(endpoint) => {
                        self.create(CreateRequest {
                            task,
                            image,
                            endpoint,
                            joined,
                            files,
                            cluster_volumes: Vec::new(),
                        })
                        .await
                    }
                    Err(failure) => Err(failure),
                };
                (id, Operation::CreateContainer, outcome)
            }
            Action::StartContainer { task, container } => {
                let started = self.containers.start(&container).await;
                let started = started.map(|started| Input::ContainerStarted {
                    task,
                    pid: started.pid,
                    awaits_health: started.awaits_health,
                });
                (task, Operation::StartContainer, started)
            }
            Action::StopContainer {
                task,
                container,
                signal,
                grace,
                pre_stop,
            } => {
                if let Some(run) = pre_stop
                    && let Err(reason) = self.containers.run_hooks(&container, run).await
                {
                    tracing::warn!(%task, reason, "pre_stop failed; stopping the task anyway");
                }
                let stopped = self.containers.stop(&container, signal, grace).await;
                (
                    task,
                    Operation::StopContainer,
                    stopped.map(|()| Input::StopDone { task }),
                )
            }
            Action::RemoveContainer { task, container, last } => {
                let _permit = self.permits.removals.acquire().await;
                let removed = self.containers.remove(&container, last).await;
                (
                    task,
                    Operation::RemoveContainer,
                    removed.map(|()| Input::ContainerRemoved { task }),
                )
            }
            // The driver handles all other actions itself.
            _ => return None,
        };
        Some(outcome.unwrap_or_else(|failure| operation_failed(task, operation, failure)))
    }

    async fn create(&self, mut request: CreateRequest) -> Result<Input, Failure> {
        // Keeps the volumes mounted until the engine lists the container as their user.
        let mounted = self.volumes.bind(&mut request.task).await?;
        request.cluster_volumes = mounted.iter().map(|volume| volume.path.clone()).collect();
        let task = request.task.id;
        let has_endpoint = request.endpoint.is_some();
        self.containers.create(request).await?;
        let container = self.containers.id_of(task);
        if has_endpoint {
            self.note_health_check(&container);
        }
        Ok(Input::ContainerCreated { task, container })
    }

    /// Tells a container's endpoint if it has a health check. The endpoint may be older than the image that defines it.
    fn note_health_check(&self, container: &str) {
        if self.containers.has_health_check(container) {
            self.endpoints.note_health_check(container);
        }
    }

    async fn create_endpoint(&self, plan: EndpointPlan) -> Result<Input, Failure> {
        let task = plan.task;
        let endpoint = self.endpoints.create(&self.containers.id_of(task), &plan).await?;
        let info = endpoint.info.clone();
        self.lock_task_endpoints().insert(task, endpoint);
        Ok(Input::EndpointReady { task, endpoint: info })
    }

    async fn remove_endpoint(&self, task: TaskId) -> Result<Input, Failure> {
        self.endpoints.remove(&self.containers.id_of(task)).await?;
        self.lock_task_endpoints().remove(&task);
        Ok(Input::EndpointRemoved { task })
    }

    /// Waits for listeners on a task's ports. If the check itself fails, the task is not delayed.
    async fn await_ports(&self, task: TaskId, ports: &BTreeSet<u16>, limit: Duration) -> PortReadiness {
        let namespace = self.endpoint_of(task).map(|endpoint| endpoint.namespace);
        let Some(namespace) = namespace else {
            return PortReadiness::default();
        };
        self.endpoints
            .await_ports(&namespace, ports, limit)
            .await
            .unwrap_or_else(|failure| {
                tracing::warn!(%task, reason = %failure.message, "failed to check for listeners on the task's ports");
                PortReadiness::default()
            })
    }

    /// Returns the path of each task's network namespace.
    fn namespaces(&self) -> BTreeMap<TaskId, PathBuf> {
        let by_task = self.lock_task_endpoints();
        by_task
            .iter()
            .map(|(task, endpoint)| (*task, endpoint.namespace.clone()))
            .collect()
    }

    fn lock_task_endpoints(&self) -> MutexGuard<'_, HashMap<TaskId, TaskEndpoint>> {
        self.task_endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn endpoint_of(&self, task: TaskId) -> Option<TaskEndpoint> {
        self.lock_task_endpoints().get(&task).cloned()
    }

    /// Returns the endpoint that a task's container joins, or `None` if it uses the network of the host or of another
    /// task.
    fn endpoint_to_join(&self, task: TaskId, namespace: NetworkNamespace) -> Result<Option<TaskEndpoint>, Failure> {
        match namespace {
            NetworkNamespace::Host | NetworkNamespace::Joined => Ok(None),
            NetworkNamespace::Endpoint => {
                let gone = || Failure {
                    message: "the task's network namespace is gone".to_owned(),
                    kind: FailureKind::Temporary,
                };
                self.endpoint_of(task).map(Some).ok_or_else(gone)
            }
        }
    }
}

/// Returns `done` if the operation on a network has succeeded, and otherwise the input for its failure.
fn network_result(outcome: Result<(), Failure>, network: NetworkId, done: Input) -> Input {
    match outcome {
        Ok(()) => done,
        Err(failure) => {
            tracing::warn!(%network, reason = %failure.message, "failed to update a network");
            Input::NetworkFailed { network, failure }
        }
    }
}

/// Logs the failure of an operation on a task, and returns the input for it.
fn operation_failed(task: TaskId, operation: Operation, failure: Failure) -> Input {
    // A wait is not logged, because the attempt is repeated every second and the task's status has the reason.
    if !failure.kind.is_wait() {
        tracing::warn!(%task, reason = %failure.message, "failed to {}", describe(operation));
    }
    Input::OperationFailed {
        task,
        operation,
        failure,
    }
}

/// Names an operation as a verb phrase.
fn describe(operation: Operation) -> &'static str {
    match operation {
        Operation::CreateEndpoint => "create the task's network endpoint",
        Operation::CreateContainer => "create the task's container",
        Operation::StartContainer => "start the task's container",
        Operation::StopContainer => "stop the task's container",
        Operation::RemoveEndpoint => "remove the task's network endpoint",
        Operation::RemoveContainer => "remove the task's container",
    }
}
