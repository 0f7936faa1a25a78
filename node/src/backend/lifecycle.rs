//! API backend for standalone containers. Resolves network names and passes the requests to the worker.

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_api::types::{
    ContainerCreateRequest, ContainerCreateResponse, EndpointSettings, NetworkConnectRequest, NetworkDisconnectRequest,
};
use shoal_api::{
    ApiError, AttachQuery, AttachedContainer, ContainerRemoveQuery, ErrorKind, LifecycleBackend, StopQuery,
    TerminalSize, WaitCondition,
};
use shoal_engine::{ContainerError, Engine, Owner, WaitFor};
use shoal_image::Platform;
use shoal_network::{AttachmentNetwork, EndpointConfig, HostNetworkError};
use shoal_proto::model::NetworkId;
use shoal_runtime::host::HostSupport;

use super::Daemon;
use super::containers::{container_error, exec_streams};
use super::control::bad_request;
use super::networks::network_error;
use crate::convert;

#[async_trait]
impl LifecycleBackend for Daemon {
    async fn create_container(
        &self,
        name: &str,
        platform: &str,
        mut request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError> {
        let name = match name {
            "" => convert::generate_name(rand::random()),
            name => name.to_owned(),
        };
        let warnings = convert::cgroup_warnings(&request.host_config, HostSupport::get());
        convert::normalize_networking(&mut request).map_err(bad_request)?;
        let networks = self.requested_networks(&request).await?;
        let image = self.images().inspect(&request.config.image).ok();
        if let Some(image) = image.as_ref().filter(|_| !platform.is_empty()) {
            check_platform(&request.config.image, &image.platform, platform)?;
        }
        let exposed = image.map(|image| image.config.exposed_ports).unwrap_or_default();
        let mut spec = convert::standalone_spec(name, request, &exposed).map_err(bad_request)?;
        spec.networks = networks;
        let id = self.worker.containers().create(spec).await.map_err(container_error)?;
        Ok(ContainerCreateResponse { id, warnings })
    }

    async fn start_container(&self, id: &str) -> Result<(), ApiError> {
        self.engine_for(id)?.start(id).await.map_err(container_error)
    }

    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.engine_for(id)?.stop(id, stop.signal, stop.grace).await.map_err(container_error)
    }

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.engine_for(id)?.restart(id, stop.signal, stop.grace).await.map_err(container_error)
    }

    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError> {
        self.engine_for(id)?.kill(id, signal).await.map_err(|error| match error {
            ContainerError::NotRunning(id) => {
                ApiError::conflict(format!("Cannot kill container: {id}: Container {id} is not running"))
            }
            error => container_error(error),
        })
    }

    async fn rename_container(&self, id: &str, name: &str) -> Result<(), ApiError> {
        if name.is_empty() {
            return Err(ApiError::invalid_parameter("Neither old nor new names may be empty"));
        }
        self.engine_for(id)?.rename(id, name).await.map_err(container_error)
    }

    async fn remove_container(&self, id: &str, query: ContainerRemoveQuery) -> Result<(), ApiError> {
        if query.force && self.worker.containers().remove_unreadable(id).await.map_err(container_error)? {
            return Ok(());
        }
        self.engine_for(id)?.remove(id, query.force, query.volumes).await.map_err(container_error)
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
        let (tty, streams) = self.engine_for(id)?.attach(id, query.stdin).await.map_err(container_error)?;
        let running = self.worker.containers().inspect(id).is_ok_and(|view| view.state.is_running());
        Ok(AttachedContainer { tty, running, streams: exec_streams(streams) })
    }

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.engine_for(id)?.resize(id, size.rows, size.columns).await.map_err(container_error)
    }

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError> {
        let network = self.attachment_network(network).await?;
        let settings = request.endpoint_config.unwrap_or_default();
        let spec = convert::standalone_endpoint_spec(network, &settings).map_err(bad_request)?;
        self.engine_for(&request.container)?.connect(&request.container, spec).await.map_err(container_error)
    }

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError> {
        let network = self.attachment_network(network).await?;
        match self.engine_for(&request.container)?.disconnect(&request.container, network).await {
            Err(ContainerError::NotFound(_)) if request.force => Ok(()),
            outcome => outcome.map_err(container_error),
        }
    }
}

impl Daemon {
    /// Returns the engine for a request that changes a container. Fails for a task's container, which only its service
    /// may change.
    fn engine_for(&self, reference: &str) -> Result<&Engine, ApiError> {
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

    /// Returns the networks for a new container: the one named by the network mode first, then the others.
    async fn requested_networks(&self, request: &ContainerCreateRequest) -> Result<Vec<EndpointConfig>, ApiError> {
        let mode = request.host_config.network_mode.as_str();
        let endpoints = &request.networking_config.endpoints_config;
        if matches!(mode, "host" | "none") {
            let other = endpoints.keys().find(|name| *name != mode);
            return match other {
                None => Ok(Vec::new()),
                Some(other) => Err(ApiError::invalid_parameter(format!(
                    "conflicting options: a container with network mode {mode} cannot be connected to network {other}"
                ))),
            };
        }
        let mode = if matches!(mode, "" | "default") { "bridge" } else { mode };
        let mut configs: Vec<EndpointConfig> = Vec::new();
        let default_settings = EndpointSettings::default();
        // Clients repeat the network mode's network in the endpoint list, along with its settings.
        for name in [mode].into_iter().chain(endpoints.keys().map(String::as_str).filter(|name| *name != mode)) {
            let network = self.attachment_network(if name == "default" { "bridge" } else { name }).await;
            // Do not return 404 for a missing network, because clients would take it for a missing image and pull.
            let network = network.map_err(|error| match error.kind {
                ErrorKind::NotFound => ApiError::invalid_parameter(error.message),
                _ => error,
            })?;
            let spec = convert::standalone_endpoint_spec(network, endpoints.get(name).unwrap_or(&default_settings))
                .map_err(bad_request)?;
            match configs.iter_mut().find(|known| known.network == network) {
                Some(known) => {
                    known.aliases.extend(spec.aliases);
                    known.address = known.address.or(spec.address);
                    known.address6 = known.address6.or(spec.address6);
                    known.mac = known.mac.or(spec.mac);
                    known.link_local.extend(spec.link_local);
                    known.options.extend(spec.options);
                }
                None => configs.push(spec),
            }
        }
        Ok(configs)
    }

    /// Resolves a network name or ID to a network that a standalone container may join.
    async fn attachment_network(&self, reference: &str) -> Result<AttachmentNetwork, ApiError> {
        match reference {
            "bridge" => return Ok(AttachmentNetwork::Bridge),
            "host" => {
                return Err(ApiError::forbidden(
                    "container cannot be disconnected from host network or connected to host network",
                ));
            }
            "none" => {
                return Err(ApiError::forbidden(
                    "container cannot be connected to multiple networks with one of the networks in private (none) mode",
                ));
            }
            _ => {}
        }
        match self.worker.networks().find(reference) {
            Ok(view) => Ok(AttachmentNetwork::Local(view.record.id)),
            Err(HostNetworkError::NotFound(name)) => self.attachable(&name).await,
            Err(error) => Err(network_error(&error)),
        }
    }

    /// Resolves a name or ID to an attachable swarm network.
    async fn attachable(&self, reference: &str) -> Result<AttachmentNetwork, ApiError> {
        let not_attachable = || {
            ApiError::forbidden(format!(
                "Could not attach to network {reference}: rpc error: code = PermissionDenied desc = network {reference} \
                 not manually attachable: create it with --attachable"
            ))
        };
        if let Ok(control) = self.control() {
            let network = control.network(reference).await?;
            let is_attachable = network.spec.attachable && !network.spec.ingress;
            return if is_attachable { Ok(AttachmentNetwork::Overlay(network.id)) } else { Err(not_attachable()) };
        }
        // A worker knows the attachable networks from its assignments.
        let assignments = self.worker.assignments();
        let is_match = |id: &NetworkId, name: &str| name == reference || id.to_string() == reference;
        if let Some((id, _)) = assignments.attachable.iter().find(|(id, name)| is_match(id, name)) {
            return Ok(AttachmentNetwork::Overlay(*id));
        }
        let exists = assignments.networks.iter().any(|(id, network)| is_match(id, &network.name));
        Err(if exists { not_attachable() } else { ApiError::not_found(format!("network {reference} not found")) })
    }
}

/// Checks that an image matches the requested platform. A mismatch returns 404, so that the client pulls the image for
/// that platform and retries.
fn check_platform(image: &str, actual: &Platform, requested: &str) -> Result<(), ApiError> {
    let requested = requested.parse::<Platform>().map_err(|error| ApiError::invalid_parameter(error.to_string()))?;
    match requested.rank(actual) {
        Some(_) => Ok(()),
        None => Err(ApiError::not_found(format!(
            "image {image} was found but does not match the specified platform: wanted {requested}, actual {actual}"
        ))),
    }
}
