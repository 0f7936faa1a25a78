//! Why the data path could not be made as wished: by cause, with what the reader can do about it.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use shoal_proto::model::{Cidr, NetworkId, PortProtocol};

use crate::NetworkScope;

/// Why the data path could not be made as wished.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The request itself can't be honoured.
    #[error("{field} '{value}' is not usable: {remedy}")]
    Invalid {
        /// What was wrong.
        field: &'static str,
        /// Its value.
        value: String,
        /// What would be right.
        remedy: &'static str,
    },
    /// An endpoint names a network that was never ensured.
    #[error("network {0} is not on this host: ensure it before attaching to it")]
    UnknownNetwork(NetworkId),
    /// A network has users.
    #[error("network {network} can't be changed while container {container} is attached to it: remove that first")]
    Attached {
        /// Which.
        network: NetworkId,
        /// One of its users.
        container: String,
    },
    /// The host's port is another's.
    #[error("host port {port}/{} is already in use by {holder}: choose another port or stop the holder", protocol_name(*protocol))]
    PortTaken {
        /// Which.
        port: u16,
        /// Transport.
        protocol: PortProtocol,
        /// Who has it: a container, or a process of the host.
        holder: String,
    },
    /// Another network has some of these addresses.
    #[error("Pool overlaps with other one on this address space: {wanted} meets {taken}")]
    Overlap {
        /// What was asked for.
        wanted: Cidr,
        /// What is there.
        taken: Cidr,
    },
    /// A container has that address.
    #[error("Address already in use: {0}")]
    AddressTaken(IpAddr),
    /// Every subnet of the address pools is in use.
    #[error(
        "could not find an available, non-overlapping address pool: every subnet of {0} overlaps a route or a network of this host; remove unused networks or add a --default-address-pool"
    )]
    PoolsExhausted(String),
    /// The container is there already, or is not.
    #[error("container {container} is {} network {network}", if *.attached { "already on" } else { "not on" })]
    Attachment {
        /// Which container.
        container: String,
        /// Which network.
        network: NetworkId,
        /// Whether it is there.
        attached: bool,
    },
    /// No endpoint of that name stands.
    #[error("container {0} has no network endpoint on this host")]
    UnknownEndpoint(String),
    /// Every address of the bridge is given out.
    #[error("no address is free in {0}: stop containers or give the bridge a larger subnet")]
    AddressesExhausted(Cidr),
    /// `--bip` changed while containers use the default bridge.
    #[error(
        "--bip {requested} cannot be applied while containers are attached to the default bridge at {current}: start the daemon without --bip, stop those containers, and try again"
    )]
    BridgeInUse {
        /// The value of `--bip`.
        requested: Cidr,
        /// The address that the bridge has.
        current: Cidr,
    },
    /// `--bip` overlaps another network.
    #[error(
        "--bip {requested} overlaps the network {taken} on this host: choose another subnet or remove that network"
    )]
    BridgeOverlap {
        /// The value of `--bip`.
        requested: Cidr,
        /// The other network's subnet.
        taken: Cidr,
    },
    /// The kernel refused a step.
    #[error("failed to {step}")]
    Kernel {
        /// The step, as the plan prints it.
        step: String,
        /// The kernel's answer.
        source: io::Error,
    },
    /// A file of the exec-root could not be used.
    #[error("failed to use {path}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The saved state can't be read.
    #[error("failed to read {path}: remove it to start with no saved endpoints")]
    State {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: serde_json::Error,
    },
    /// The scope has been removed, which happens to the swarm scope when the node leaves.
    #[error("this host's {} networks have been removed", if *.0 == NetworkScope::Swarm { "swarm" } else { "local" })]
    ScopeClosed(NetworkScope),
    /// The network thread has ended.
    #[error("the network thread has ended")]
    Stopped,
}

pub(super) fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}
