//! API backend for the lifecycle of containers. Resolves network names and passes the requests to the engine.
//!
//! A task's container has `Owner::Client`, because the agent is the engine's client that decides when it runs. Stopping
//! or removing such a container ends the task, and its service replaces it.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_api::types::{
    ContainerCreateRequest, ContainerCreateResponse, HostConfig, NetworkConnectRequest, NetworkDisconnectRequest,
};
use shoal_api::{
    ApiError, AttachQuery, AttachTarget, AttachedContainer, ContainerCreateQuery, ContainerRemoveQuery, ErrorKind,
    LifecycleBackend, StopQuery, TerminalSize, WaitCondition,
};
use shoal_boxed_async::boxed_async;
use shoal_engine::{ContainerError, ContainerSpec, Engine, Owner, WaitFor};
use shoal_network::AttachmentNetwork;
use shoal_proto::model::RestartCondition;
use shoal_worker::WorkerHandle;

use super::containers::{Containers, container_error, exec_streams};
use super::control::bad_request;
use super::networks::Networks;
use crate::convert;
use crate::settings::Settings;

/// Creates, changes and removes this node's containers.
pub(super) struct Lifecycle {
    pub(super) settings: Arc<Settings>,
    pub(super) worker: WorkerHandle,
    pub(super) containers: Arc<Containers>,
    pub(super) networks: Arc<Networks>,
}

#[boxed_async]
impl LifecycleBackend for Lifecycle {
    async fn create_container(
        &self,
        query: ContainerCreateQuery,
        request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError> {
        self.create_standalone(query, request).await
    }

    async fn start_container(&self, id: &str) -> Result<(), ApiError> {
        self.engine_unless_task(id)?.start(id).await.map_err(container_error)
    }

    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        let engine = self.worker.containers();
        let view = engine.inspect(id).map_err(container_error)?;
        // A task that has yet to start is left alone, because the engine's stop would discard its prepared process.
        let is_task = view.record.owner == Owner::Client;
        if is_task && !view.state.is_running() {
            return Err(ApiError::not_modified());
        }
        let restart = self.compose_restart_condition(id);
        if restart.is_some_and(|condition| condition != RestartCondition::None) {
            return Err(ApiError::conflict(format!(
                "container {id} belongs to a service that would start it again: use `shoal compose stop`"
            )));
        }
        engine
            .stop(id, stop.signal, stop.grace)
            .await
            .map_err(prefixed(format!("cannot stop container: {id}")))
    }

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        let engine = self.worker.containers();
        let view = engine.inspect(id).map_err(container_error)?;
        let is_task = view.record.owner == Owner::Client;
        let restart = self.compose_restart_condition(id);
        if restart.is_some_and(|condition| condition != RestartCondition::Any) {
            return Err(ApiError::conflict(format!(
                "container {id} belongs to a service that may not start it again: use `shoal compose restart`, or set \
                 `restart: always`"
            )));
        }
        let restarted = if is_task && view.state.is_running() {
            // A task runs only once, so its replacement is the restart.
            engine.stop(id, stop.signal, stop.grace).await
        } else {
            self.engine_unless_task(id)?.restart(id, stop.signal, stop.grace).await
        };
        restarted.map_err(prefixed(format!("Cannot restart container {id}")))
    }

    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError> {
        self.worker
            .containers()
            .kill(id, signal)
            .await
            .map_err(prefixed(format!("cannot kill container: {id}")))
    }

    async fn pause_container(&self, id: &str) -> Result<(), ApiError> {
        self.worker.containers().pause(id).await.map_err(container_error)
    }

    async fn unpause_container(&self, id: &str) -> Result<(), ApiError> {
        self.worker.containers().unpause(id).await.map_err(container_error)
    }

    async fn update_container(&self, id: &str, update: HostConfig) -> Result<Vec<String>, ApiError> {
        let engine = self.engine_unless_task(id)?;
        let id = engine.inspect(id).map_err(container_error)?.record.id.clone();
        let mut warnings = Vec::new();
        let change = |current: &ContainerSpec| match convert::updated_spec(current, &update) {
            Ok((spec, spec_warnings)) => {
                warnings = spec_warnings;
                Ok(spec)
            }
            Err(error) if error.is_conflict() => Err(ContainerError::Conflict(format!(
                "Cannot update container {id}: {error}"
            ))),
            Err(error) => Err(ContainerError::InvalidRequest(error.to_string())),
        };
        engine.update(&id, change).await.map_err(container_error)?;
        Ok(warnings)
    }

    async fn rename_container(&self, id: &str, name: &str) -> Result<(), ApiError> {
        if name.is_empty() {
            return Err(ApiError::invalid_parameter("Neither old nor new names may be empty"));
        }
        self.engine_unless_task(id)?
            .rename(id, name)
            .await
            .map_err(|error| match error {
                ContainerError::NameTaken { .. } => {
                    ApiError::conflict(format!("Error when allocating new name: {error}"))
                }
                error => container_error(error),
            })
    }

    async fn remove_container(&self, id: &str, query: ContainerRemoveQuery) -> Result<(), ApiError> {
        let engine = self.worker.containers();
        if query.force {
            let was_unreadable = engine.remove_unreadable(id).await.map_err(container_error)?;
            if was_unreadable {
                return Ok(());
            }
        }
        engine
            .remove(id, query.force, query.volumes)
            .await
            .map_err(container_error)
    }

    async fn remove_link(&self, id: &str, alias: &str) -> Result<(), ApiError> {
        self.engine_unless_task(id)?
            .remove_link(id, alias)
            .await
            .map_err(container_error)
    }

    async fn wait_container(&self, id: &str, condition: WaitCondition) -> Result<BoxFuture<'static, i64>, ApiError> {
        let wait_for = match condition {
            WaitCondition::NotRunning => WaitFor::NotRunning,
            WaitCondition::NextExit => WaitFor::NextExit,
            WaitCondition::Removed => WaitFor::Removed,
        };
        let wait = self.worker.containers().wait(id, wait_for).map_err(container_error)?;
        Ok(wait.map(i64::from).boxed())
    }

    async fn attach_container(&self, id: &str, query: AttachQuery) -> Result<AttachedContainer, ApiError> {
        let engine = self.worker.containers();
        let view = engine.inspect(id).map_err(container_error)?;
        let (tty, streams) = engine
            .attach(id, query.stream, query.stdin)
            .await
            .map_err(container_error)?;
        let id = view.record.id.clone();
        let running = view.state.is_running();
        Ok(AttachedContainer {
            id,
            tty,
            running,
            streams: exec_streams(streams),
        })
    }

    fn report_detach(&self, target: &AttachTarget) {
        match target {
            AttachTarget::Container(id) => self.worker.containers().report_detach(id),
            AttachTarget::Exec(id) => self.worker.containers().execs().report_detach(id),
        }
    }

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.worker
            .containers()
            .resize(id, size.rows, size.columns)
            .await
            .map_err(container_error)
    }

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError> {
        if self.is_stopped_in_mode(&request.container, network) {
            return Ok(());
        }
        let network = self.networks.attachment_network(network).await?;
        let settings = request.endpoint_config.unwrap_or_default();
        let spec = convert::standalone_endpoint_spec(network, &settings).map_err(bad_request)?;
        self.engine_unless_task(&request.container)?
            .connect(&request.container, spec)
            .await
            .map_err(container_error)
    }

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError> {
        if self.is_stopped_in_mode(&request.container, network) {
            return Ok(());
        }
        let network = match self.connected_network(&request.container, network).await {
            Some(connected) => connected,
            None => self.networks.attachment_network(network).await?,
        };
        let engine = self.engine_unless_task(&request.container)?;
        match engine.disconnect(&request.container, network).await {
            Err(ContainerError::NotFound(_)) if request.force => Ok(()),
            outcome => outcome.map_err(container_error),
        }
    }
}

impl Lifecycle {
    /// Returns when the service restarts this container, if it is one of `shoal compose`. Tools take such a container for
    /// a standalone one, and rely on the result of a stop or a restart.
    fn compose_restart_condition(&self, id: &str) -> Option<RestartCondition> {
        let view = self.worker.containers().inspect(id).ok()?;
        if view.record.owner != Owner::Client {
            return None;
        }
        let task_id = convert::label(&view.record, convert::TASK_ID_LABEL).parse().ok()?;
        let assignments = self.worker.assignments();
        let task = &assignments.tasks.get(&task_id)?.task;
        task.compose_container()?;
        Some(task.spec.restart.condition)
    }

    /// Returns the engine for a request that starts or reconfigures a container. Fails for a task's container, for
    /// which only its service may do that.
    fn engine_unless_task(&self, reference: &str) -> Result<&Engine, ApiError> {
        let engine = self.worker.containers();
        match engine.inspect(reference) {
            Ok(view) if view.record.owner == Owner::Client => Err(ApiError::conflict(format!(
                "container {} belongs to a service: use service update, service scale or service rm",
                view.record.name
            ))),
            Ok(_) | Err(ContainerError::NotFound(_)) => Ok(engine),
            Err(error) => Err(container_error(error)),
        }
    }

    /// Returns whether `network` is `host` or `none`, and is the network mode of this stopped standalone container.
    ///
    /// Tools that recreate a container disconnect and connect each network that inspect lists. These two hold no address
    /// or setting, so such a request has nothing to change.
    fn is_stopped_in_mode(&self, container: &str, network: &str) -> bool {
        if !matches!(network, "host" | "none") {
            return false;
        }
        let Ok(view) = self.worker.containers().inspect(container) else {
            return false;
        };
        view.record.owner != Owner::Client && !view.is_active() && view.record.network.mode == network
    }

    /// Finds one of the container's networks by the name or ID that inspecting the container shows. This also finds a
    /// network that has been removed, from which a stopped container must be disconnected before it can start.
    async fn connected_network(&self, container: &str, reference: &str) -> Option<AttachmentNetwork> {
        let with_size = false;
        let inspect = self.containers.container_details(container, with_size).await.ok()?;
        let wanted = inspect
            .network_settings
            .networks
            .get(reference)
            .map_or(reference, |endpoint| &endpoint.network_id);
        let is_wanted = |network: &AttachmentNetwork| network.id().is_some_and(|id| id.to_string() == wanted);
        self.worker
            .containers()
            .spec(&inspect.id)?
            .networks
            .iter()
            .map(|config| config.network)
            .find(is_wanted)
    }
}

/// Converts an engine error, and puts Docker's description of the request before it.
fn prefixed(request: String) -> impl FnOnce(ContainerError) -> ApiError {
    move |error| match container_error(error) {
        error if matches!(error.kind, ErrorKind::NotModified) => error,
        error => ApiError::new(error.kind, format!("{request}: {}", error.message)),
    }
}
