//! The engine's errors, by cause. Where Docker has a message for the same case, the text is Docker's.

use std::io;
use std::path::PathBuf;

use shoal_image::ImageError;
use shoal_network::HostNetworkError;
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use shoal_volume::VolumeError;

/// Why a request to the engine failed.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    #[error("No such container: {0}")]
    NotFound(String),
    #[error("multiple IDs found with provided prefix: {0}: use a longer prefix")]
    Ambiguous(String),
    #[error("container {0} is not running")]
    NotRunning(String),
    #[error(
        "Conflict. The container name \"/{name}\" is already in use by container \"{holder}\". You have to remove (or rename) that container to be able to reuse that name."
    )]
    NameTaken { name: String, holder: String },
    #[error("Container {0} is restarting, wait until the container is running")]
    Restarting(String),
    /// The container's state or settings do not allow the request. The text is the whole message.
    #[error("{0}")]
    Conflict(String),
    /// The container is a PostgreSQL server, and so is another. `conflict` is a clause that names that one and the data.
    /// A container with an owner can be started again later.
    #[error("{conflict}, and a second server would corrupt it: stop that container first, or use other data")]
    DataInUse { conflict: String },
    /// A conflict that Docker reports as an internal error. The text is the whole message.
    #[error("{0}")]
    Failed(String),
    /// A bad value for which Docker has its own wording. The text is the whole message.
    #[error("{0}")]
    InvalidRequest(String),
    /// The container's files cannot be parsed. The message names the file, the cause and the remedy.
    #[error("{0}")]
    Unreadable(String),
    #[error("container {0} is already in the requested state")]
    Unchanged(String),
    #[error("No such exec instance: {0}")]
    ExecNotFound(String),
    #[error("exec command {id} {state}: create a new one")]
    ExecAlreadyStarted { id: String, state: &'static str },
    #[error("Could not find the file {path} in container {container}")]
    PathNotFound { path: String, container: String },
    #[error("configured logging driver does not support reading")]
    NoLog,
    #[error("invalid {field} '{value}': {remedy}")]
    Invalid {
        field: String,
        value: String,
        remedy: String,
    },
    #[error("no command specified, and image {0} has no default command")]
    NoCommand(String),
    #[error("invalid mount config for type \"bind\": bind source path does not exist: {}", .0.display())]
    BindSourceMissing(PathBuf),
    #[error("endpoint with name {container} already exists in network {network}")]
    Connected { container: String, network: String },
    #[error("container {container} is not connected to network {network}")]
    NotConnected { container: String, network: String },
    /// The network mode is `host` or `none`, so the container's networks cannot change.
    #[error("{0}")]
    FixedNetworkMode(&'static str),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Network(#[from] HostNetworkError),
    #[error(transparent)]
    Keeper(#[from] KeeperError),
    #[error("failed to {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("the container was stopped, but its restart policy may start it when shoald restarts")]
    StopNotSaved(#[source] Box<Self>),
    /// The daemon is shutting down.
    #[error("the worker has stopped")]
    Stopped,
    #[error("the host is shutting down: no container can start until shoald is started again")]
    ShuttingDown,
}

impl ContainerError {
    pub(crate) fn invalid(field: impl Into<String>, value: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            value: value.into(),
            remedy: remedy.into(),
        }
    }

    pub(crate) fn file(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::File {
            action,
            path: path.into(),
            source,
        }
    }

    /// Whether creating or starting the same container again would fail in the same way.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Invalid { .. } | Self::NoCommand(_) | Self::BindSourceMissing(_) | Self::Unreadable(_) => true,
            Self::InvalidRequest(_) => true,
            Self::Keeper(KeeperError::Rejected(Failure::Invalid { .. } | Failure::Start(_))) => true,
            Self::Volume(error) => !error.is_temporary(),
            _ => false,
        }
    }
}
