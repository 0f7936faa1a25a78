//! What the API asks of the daemon about containers of persons, outside of services: their life, and their networks while
//! they run. Objects are named as the client named them; a task's container is refused.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::error::ApiError;
use crate::process::ExecStreams;
use crate::query::TerminalSize;
use crate::types::{ContainerCreateRequest, NetworkConnectRequest, NetworkDisconnectRequest};

/// Containers of persons.
#[async_trait]
pub trait LifecycleBackend: Send + Sync + 'static {
    /// Answers its id. An empty name is the daemon's to choose.
    /// If `platform` is not empty, the image must match it.
    async fn create_container(
        &self,
        name: &str,
        platform: &str,
        request: ContainerCreateRequest,
    ) -> Result<String, ApiError>;

    async fn start_container(&self, id: &str) -> Result<(), ApiError>;

    /// Returns when it ended; a signal or grace period that is not given is its own.
    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError>;

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError>;

    /// Sends a signal, by name or number.
    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError>;

    async fn rename_container(&self, id: &str, name: &str) -> Result<(), ApiError>;

    async fn remove_container(&self, id: &str, query: ContainerRemoveQuery) -> Result<(), ApiError>;

    /// Waits from now on; the future answers the exit code.
    async fn wait_container(&self, id: &str, condition: WaitCondition) -> Result<BoxFuture<'static, i64>, ApiError>;

    /// Its streams from now on, also before its start.
    async fn attach_container(&self, id: &str, query: AttachQuery) -> Result<AttachedContainer, ApiError>;

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError>;

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError>;

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError>;
}

/// `POST /containers/{id}/stop` and `restart`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopQuery {
    pub signal: Option<String>,
    /// A very long one is "never".
    pub grace: Option<Duration>,
}

/// `DELETE /containers/{id}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerRemoveQuery {
    /// Even when it runs.
    pub force: bool,
    /// Its volumes without a name, too.
    pub volumes: bool,
}

/// What a wait is for.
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
    pub stdout: bool,
    pub stderr: bool,
}

/// A container's ends.
#[derive(Debug)]
pub struct AttachedContainer {
    /// It has a terminal: its output is sent without frames.
    pub tty: bool,
    /// False if the client attached before starting it.
    pub running: bool,
    pub streams: ExecStreams,
}
