//! Errors of local network management and of connecting standalone containers. Messages are Docker's where it has one.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use shoal_proto::model::Cidr;

use crate::NetworkError;

/// Why a request to [`HostNetworks`](super::HostNetworks) failed.
#[derive(Debug, thiserror::Error)]
pub enum HostNetworkError {
    /// The network actor could not apply the change.
    #[error(transparent)]
    Kernel(#[from] NetworkError),
    #[error("network {0} not found")]
    NotFound(String),
    /// An ID prefix matches several networks.
    #[error("network {0} is ambiguous: several IDs have this prefix, use a longer one")]
    Ambiguous(String),
    #[error("network with name {0} already exists")]
    NameTaken(String),
    /// Containers are connected to the network. `users` lists each as `name:"c" id:"…"`.
    #[error("error while removing network: network {network} has active endpoints ({users})")]
    InUse { network: String, users: String },
    /// A config-only network is invalid, missing or in use, or an endpoint's driver options are invalid.
    #[error("{0}")]
    Configuration(String),
    #[error("invalid {field} '{value}': {remedy}")]
    Invalid {
        field: String,
        value: String,
        remedy: String,
    },
    #[error("user specified IP address is supported only when connecting to networks with user configured subnets")]
    AddressNeedsSubnet,
    #[error("user specified IP address is supported on user defined networks only")]
    AddressNeedsNetwork,
    #[error("no configured subnet contains IP address {address}: use an address in {subnet}")]
    AddressOutsideSubnet { address: IpAddr, subnet: Cidr },
    #[error("network-scoped aliases are only supported for user-defined networks")]
    AliasNeedsNetwork,
    /// A container's ports cannot be published.
    #[error(
        "failed to set up container networking: driver failed programming external connectivity on endpoint {name} ({id})"
    )]
    Publish {
        name: String,
        id: String,
        source: Box<NetworkError>,
    },
    /// The managers did not allocate an address on an overlay network.
    #[error("Could not attach to network {network}: {reason}")]
    AttachFailed { network: String, reason: String },
    #[error("failed to {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl HostNetworkError {
    pub(super) fn invalid(field: impl Into<String>, value: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            value: value.into(),
            remedy: remedy.into(),
        }
    }
}
