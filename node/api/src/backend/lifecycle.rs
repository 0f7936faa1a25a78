//! The backend trait for the lifecycle of containers, and for connecting them to networks. Objects are identified as
//! the client gave them. A task's container can be stopped, paused or removed, but not started or reconfigured.

use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_boxed_async::boxed_async;

use crate::types::{
    ContainerCreateRequest, ContainerCreateResponse, HostConfig, NetworkConnectRequest, NetworkDisconnectRequest,
};
use crate::{ApiError, AttachTarget, ContainerCreateQuery, ExecStreams, TerminalSize};

/// Operations that change containers.
#[boxed_async]
pub trait LifecycleBackend: Send + Sync + 'static {
    /// Returns the container's ID, and a warning for each limit that the host cannot enforce.
    async fn create_container(
        &self,
        query: ContainerCreateQuery,
        request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError>;

    async fn start_container(&self, id: &str) -> Result<(), ApiError>;

    /// Returns once the container has exited. An unset signal or grace period defaults to the container's own.
    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError>;

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError>;

    /// Sends a signal, by name or number.
    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError>;

    async fn pause_container(&self, id: &str) -> Result<(), ApiError>;

    async fn unpause_container(&self, id: &str) -> Result<(), ApiError>;

    /// Applies the resource limits and the restart policy that are set in `update`, and returns warnings.
    async fn update_container(&self, id: &str, update: HostConfig) -> Result<Vec<String>, ApiError>;

    async fn rename_container(&self, id: &str, name: &str) -> Result<(), ApiError>;

    async fn remove_container(&self, id: &str, query: ContainerRemoveQuery) -> Result<(), ApiError>;

    /// Removes the link that the container knows as `alias`.
    async fn remove_link(&self, id: &str, alias: &str) -> Result<(), ApiError>;

    /// Starts waiting immediately. The returned future resolves to the exit code.
    async fn wait_container(&self, id: &str, condition: WaitCondition) -> Result<BoxFuture<'static, i64>, ApiError>;

    /// Attaches to the container's streams from now on. Works before the container starts.
    async fn attach_container(&self, id: &str, query: AttachQuery) -> Result<AttachedContainer, ApiError>;

    /// Publishes the event for a client that has typed its detach keys.
    fn report_detach(&self, target: &AttachTarget);

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError>;

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError>;

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError>;
}

/// `POST /containers/{id}/stop` and `restart`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopQuery {
    pub signal: Option<String>,
    /// A very long period means that the container is never killed.
    pub grace: Option<Duration>,
}

/// `DELETE /containers/{id}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerRemoveQuery {
    /// Remove the container even if it is running.
    pub force: bool,
    /// Also remove its anonymous volumes.
    pub volumes: bool,
}

/// The condition that `POST /containers/{id}/wait` waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitCondition {
    #[default]
    NotRunning,
    NextExit,
    Removed,
}

/// `POST /containers/{id}/attach`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttachQuery {
    pub stdin: bool,
    /// If this is false, the client wants only the log, and the streams are empty.
    pub stream: bool,
}

/// The streams of an attached container.
#[derive(Debug)]
pub struct AttachedContainer {
    pub id: String,
    /// The container has a terminal, so its output is sent without stdcopy frames.
    pub tty: bool,
    /// False if the client attached before starting it.
    pub running: bool,
    pub streams: ExecStreams,
}
