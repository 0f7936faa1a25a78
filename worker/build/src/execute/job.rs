//! The state of one running build, which its stages share.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_engine::{ContainerSpec, StepNetwork};
use shoal_image::{Digest, HistoryEntry, ImageId, LayerChain};
use shoal_network::{AttachmentNetwork, EndpointConfig};
use tokio::sync::{OnceCell, SemaphorePermit, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::cache::Cache;
use super::mount_points::MountPoints;
use crate::context::Context;
use crate::error::BuildError;
use crate::events::Event;
use crate::plan::{ImageName, Network, Origin, Plan};
use crate::request::{BuildRequest, Session};
use crate::resources::BuildResources;

pub(super) struct Job {
    pub(super) resources: Arc<BuildResources>,
    pub(super) request: BuildRequest,
    pub(super) client: Client,
    pub(super) plan: Plan,
    pub(super) cache: Cache,
    bases: HashMap<ImageName, Base>,
    /// The stages that are done, by index.
    finished: watch::Sender<BTreeMap<usize, Snapshot>>,
    /// The contexts by name. `None` is the main context.
    contexts: Mutex<HashMap<Option<String>, ContextCell>>,
    /// The network namespaces that no step is using. They are reused, because creating one costs more than a trivial
    /// step does.
    idle_networks: Mutex<Vec<(Network, StepNetwork)>>,
    /// The mount points of the last `RUN` step, unless another step has taken them.
    mount_points: Mutex<Option<MountPoints>>,
}

type ContextCell = Arc<OnceCell<Result<Arc<Context>, BuildError>>>;

/// The connection to the client that requested the build.
pub(super) struct Client {
    pub(super) session: Arc<dyn Session>,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) cancel: CancellationToken,
}

/// The image at the bottom of a stage.
#[derive(Debug, Clone)]
pub(super) struct Base {
    /// `None` for `scratch`.
    pub(super) id: Option<ImageId>,
    pub(super) chain: LayerChain,
}

/// A stage after some of its steps.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) base: Base,
    pub(super) chain: LayerChain,
    /// The entries that follow those of the base.
    pub(super) history: Vec<HistoryEntry>,
    /// The cache key of the last step. The key of a following step that only changes the configuration builds on it.
    pub(super) last_key: Digest,
    /// The cache key of the last step that could change files. The key of the next such step builds on this one, so a
    /// changed `LABEL` between them causes no step to run again.
    pub(super) files_key: Digest,
}

impl Client {
    /// Waits for a slow client only until the build is cancelled.
    pub(super) async fn send(&self, event: Event) {
        tokio::select! {
            biased;
            _sent_or_closed = self.events.send(event) => {}
            () = self.cancel.cancelled() => {}
        }
    }

    pub(super) fn check_cancelled(&self) -> Result<(), BuildError> {
        if self.cancel.is_cancelled() {
            Err(BuildError::cancelled())
        } else {
            Ok(())
        }
    }

    /// Drops `work` if the build is cancelled.
    pub(super) async fn unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, BuildError>>,
    ) -> Result<T, BuildError> {
        self.cancel
            .run_until_cancelled(work)
            .await
            .unwrap_or_else(|| Err(BuildError::cancelled()))
    }
}

impl Job {
    pub(super) fn new(
        resources: Arc<BuildResources>,
        request: BuildRequest,
        client: Client,
        plan: Plan,
        bases: HashMap<ImageName, Base>,
        cache: Cache,
    ) -> Self {
        Self {
            resources,
            request,
            client,
            plan,
            cache,
            bases,
            finished: watch::Sender::default(),
            contexts: Mutex::default(),
            idle_networks: Mutex::default(),
            mount_points: Mutex::default(),
        }
    }

    /// Stores the mount points for the next `RUN` step, and returns those that were stored before.
    pub(super) fn replace_mount_points(&self, new: Option<MountPoints>) -> Option<MountPoints> {
        std::mem::replace(
            &mut self.mount_points.lock().unwrap_or_else(PoisonError::into_inner),
            new,
        )
    }

    pub(super) fn finish_stage(&self, index: usize, snapshot: Snapshot) {
        self.finished
            .send_modify(|finished| drop(finished.insert(index, snapshot)));
    }

    /// Returns the snapshot of an image, or that of a stage once the stage is done. `scratch` and contexts have an
    /// empty one.
    pub(super) async fn snapshot(&self, origin: &Origin) -> Result<Snapshot, BuildError> {
        let base = match origin {
            Origin::Stage(index) => {
                let mut finished = self.finished.subscribe();
                let wait = async {
                    let stages = finished.wait_for(|stages| stages.contains_key(index)).await.ok();
                    stages
                        .and_then(|stages| stages.get(index).cloned())
                        .ok_or_else(BuildError::cancelled)
                };
                return self.client.unless_cancelled(wait).await;
            }
            Origin::Image(name) => self.bases.get(name).cloned(),
            Origin::Scratch | Origin::Context(_) => None,
        };
        let base = base.unwrap_or_else(|| Base {
            id: None,
            chain: self.resources.images.empty_chain(),
        });
        // No step has run yet, so the keys start from a constant and from the image's ID.
        let files_key = Digest::sha256(b"");
        let last_key = base.id.as_ref().map_or_else(|| files_key.clone(), |id| id.0.clone());
        Ok(Snapshot {
            chain: base.chain.clone(),
            base,
            history: Vec::new(),
            last_key,
            files_key,
        })
    }

    /// Gets a context from the client, once.
    pub(super) async fn context(&self, name: Option<&str>) -> Result<Arc<Context>, BuildError> {
        let cell = {
            let mut contexts = self.contexts.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(contexts.entry(name.map(str::to_owned)).or_default())
        };
        let fetch = || async { self.client.session.context(name, &self.plan.context_paths(name)).await };
        self.client
            .unless_cancelled(async { cell.get_or_init(fetch).await.clone() })
            .await
    }

    /// Waits until one more step may run.
    pub(super) async fn permit(&self) -> Result<SemaphorePermit<'_>, BuildError> {
        let acquire = async {
            self.resources
                .step_permits
                .acquire()
                .await
                .map_err(|_| BuildError::cancelled())
        };
        self.client.unless_cancelled(acquire).await
    }

    /// Returns the request's template for containers, on the given network.
    pub(super) fn container_spec(&self, network: Network) -> ContainerSpec {
        let mut spec = self.request.container.clone();
        match network {
            Network::Default if spec.networks.is_empty() && !matches!(spec.network_mode.as_str(), "host" | "none") => {
                "bridge".clone_into(&mut spec.network_mode);
                spec.networks.push(EndpointConfig {
                    network: AttachmentNetwork::Bridge,
                    aliases: Vec::new(),
                    address: None,
                    address6: None,
                    link_local: Vec::new(),
                    mac: None,
                    options: BTreeMap::new(),
                    links: Vec::new(),
                    gateway_priority: 0,
                });
            }
            Network::Default => {}
            Network::None => {
                spec.network_mode = "none".to_owned();
                spec.networks.clear();
            }
            Network::Host => {
                spec.network_mode = "host".to_owned();
                spec.networks.clear();
            }
        }
        spec
    }

    /// Returns a namespace for one step, which must pass it to [`Self::return_network`].
    pub(super) async fn take_network(&self, network: Network) -> Result<StepNetwork, BuildError> {
        if let Some(namespace) = self.take_idle_network(network) {
            return Ok(namespace);
        }
        let spec = self.container_spec(network);
        Ok(self.resources.engine.build_steps().open_step_network(&spec).await?)
    }

    fn take_idle_network(&self, network: Network) -> Option<StepNetwork> {
        let mut idle = self.idle_networks.lock().unwrap_or_else(PoisonError::into_inner);
        let index = idle.iter().position(|(known, _)| *known == network)?;
        let (_, namespace) = idle.swap_remove(index);
        Some(namespace)
    }

    pub(super) fn return_network(&self, network: Network, namespace: StepNetwork) {
        self.idle_networks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((network, namespace));
    }

    pub(super) async fn close_networks(&self) {
        let idle = std::mem::take(&mut *self.idle_networks.lock().unwrap_or_else(PoisonError::into_inner));
        for (_, namespace) in idle {
            if let Err(error) = self.resources.engine.build_steps().close_step_network(namespace).await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to remove a build's network endpoint"
                );
            }
        }
    }
}
