//! The backend trait for reaching the containers of tasks on other nodes, and the ports inside containers.

use std::sync::Arc;

use shoal_boxed_async::boxed_async;

use crate::types::Task;
use crate::{ApiError, UpgradedConnection};

/// Finds containers across the swarm, and connects to their ports.
#[boxed_async]
pub trait RemoteBackend: Send + Sync + 'static {
    /// Finds the container of a task on another node. Returns `None` if this node should answer for `reference`.
    async fn locate_container(&self, reference: &str) -> Result<Option<RemoteContainer>, ApiError>;

    /// Returns whether `id` is the full ID of a task's container on this node.
    fn is_task_container(&self, id: &str) -> bool;

    /// Connects to a TCP port in the network namespace of a container on this node.
    async fn connect_to_port(&self, container: &str, port: u16) -> Result<Box<dyn UpgradedConnection>, ApiError>;
}

/// The container of a task on another node.
#[derive(Clone, Debug)]
pub struct RemoteContainer {
    /// The full ID.
    pub id: String,
    pub node: Arc<dyn RemoteNode>,
    /// The container's task, if the client used the name that the task and its container share. That client may have
    /// meant either of them.
    pub named_task: Option<Task>,
}

/// Another node of the swarm.
#[boxed_async]
pub trait RemoteNode: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the hostname, escaped for use in messages.
    fn name(&self) -> &str;

    /// Opens a connection to the node's [`PeerServer`](crate::PeerServer). Errors name the node.
    ///
    /// Reading must fail, rather than reach EOF, if the node goes away.
    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError>;
}

/// Why a node did not return a document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The node is down, unreachable or late, or its response is invalid. The message names the node.
    #[error("{0}")]
    Unavailable(String),
    /// Another node answered with an error. Both texts are escaped.
    #[error("node {node} returned an error: {message}")]
    Failed { node: String, status: u16, message: String },
    /// This node failed to produce its own document.
    #[error(transparent)]
    Local(ApiError),
}
