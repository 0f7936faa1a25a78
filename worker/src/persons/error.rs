//! Why a person's wish was not met, by cause; the texts are Docker's where it has one.

use std::io;
use std::path::PathBuf;

use shoal_image::ImageError;
use shoal_network::NetworkError;

use crate::container::ContainerError;

/// Why a person's wish was not met.
#[derive(Debug, thiserror::Error)]
pub enum PersonsError {
    /// A container.
    #[error(transparent)]
    Container(#[from] ContainerError),
    /// The data path.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The image is not here, or its name is none.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// No image of that name is here.
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// No network has this name or id.
    #[error("network {0} not found")]
    NoSuchNetwork(String),
    /// Several networks have ids that begin so.
    #[error("network {0} is ambiguous: several begin so, give more characters")]
    Ambiguous(String),
    /// The name is another network's.
    #[error("network with name {0} already exists")]
    NameTaken(String),
    /// Containers are on the network.
    #[error("error while removing network: network {network} has active endpoints ({users})")]
    InUse {
        /// Its name.
        network: String,
        /// `name:"c" id:"…"`, each.
        users: String,
    },
    /// A configuration can't be what it should, or is missing, or is used.
    #[error("{0}")]
    Configuration(String),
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
    /// An address was chosen on a network whose own were not.
    #[error("user specified IP address is supported only when connecting to networks with user configured subnets")]
    AddressNeedsSubnet,
    /// An alias was chosen on the host's usual bridge.
    #[error("network-scoped alias is supported only for containers in user defined networks")]
    AliasNeedsNetwork,
    /// The managers gave it no place on a network of the swarm.
    #[error("Could not attach to network {network}: {reason}")]
    Unseated {
        /// The network's name.
        network: String,
        /// What they said.
        reason: String,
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
