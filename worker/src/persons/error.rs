//! Why a person's wish was not met, by cause; the texts are Docker's where it has one.

use std::io;
use std::path::PathBuf;

use shoal_image::ImageError;
use shoal_network::HostNetworkError;

use crate::container::ContainerError;

/// Why a person's wish was not met.
#[derive(Debug, thiserror::Error)]
pub enum PersonsError {
    /// A container.
    #[error(transparent)]
    Container(#[from] ContainerError),
    /// The data path.
    #[error(transparent)]
    Network(#[from] HostNetworkError),
    /// The image is not here, or its name is none.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// No image of that name is here.
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// A field can't be honoured.
    #[error("invalid {field} '{value}': {remedy}")]
    Invalid {
        /// Which.
        field: String,
        /// What it says.
        value: String,
        /// What would be right.
        remedy: String,
    },
    /// It is on the network already.
    #[error("endpoint with name {container} already exists in network {network}")]
    Connected {
        /// The container's name.
        container: String,
        /// The network's name.
        network: String,
    },
    /// It is not on the network.
    #[error("container {container} is not connected to network {network}")]
    NotConnected {
        /// The container's name.
        container: String,
        /// The network's name.
        network: String,
    },
    /// The container shares the host's network, or has none.
    #[error("{0}")]
    Private(&'static str),
    /// A file.
    #[error("failed to {action} {}", path.display())]
    File {
        /// What was being done.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl PersonsError {
    pub(super) fn invalid(field: impl Into<String>, value: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), value: value.into(), remedy: remedy.into() }
    }
}
