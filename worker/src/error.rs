//! Top-level error type of the worker.

use std::io;
use std::path::PathBuf;

use shoal_engine::ContainerError;
use shoal_image::ImageError;
use shoal_network::{HostNetworkError, NetworkError};
use shoal_proto::codec::CodecError;
use shoal_runtime::client::KeeperError;

/// Error from a worker-level operation.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// An I/O error in the data-root or exec-root.
    #[error("failed to {action} {}", path.display())]
    File {
        /// The operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("failed to encode the assignments")]
    Encode(#[source] CodecError),
    #[error("failed to open the image store")]
    Images(#[source] ImageError),
    #[error("failed to reach the keeper")]
    Keeper(#[source] KeeperError),
    #[error("failed to create the user namespace for --userns-remap")]
    UserNamespace(#[source] ContainerError),
    #[error("failed to restore this node's containers")]
    Containers(#[source] ContainerError),
    /// The stored local networks, or the default bridge.
    #[error("failed to restore this host's local networks")]
    LocalNetworks(#[source] HostNetworkError),
    #[error("failed to set up the networks")]
    Networks(#[source] NetworkError),
    /// Tasks or networks were not removed in time after leaving the swarm.
    #[error("tasks were still stopping {seconds} s after leaving the swarm; try again")]
    LeaveTimeout { seconds: u64 },
    #[error("this host is shutting down; restart shoald to use it again")]
    ShuttingDown,
    /// The worker is stopping.
    #[error("the worker has stopped")]
    Stopped,
}
