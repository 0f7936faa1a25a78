//! Errors of the network data path. Each message says what the user can do about it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use shoal_proto::model::{Cidr, NetworkId, PortProtocol};

use crate::{HostPort, NetworkScope};

/// An error from configuring the data path.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The request is invalid.
    #[error("invalid {field} '{value}': {remedy}")]
    Invalid {
        field: &'static str,
        value: String,
        /// How to fix it.
        remedy: &'static str,
    },
    /// An endpoint refers to a network that has not been created on this host.
    #[error("network {0} does not exist on this host: create it before attaching to it")]
    UnknownNetwork(NetworkId),
    /// The network still has containers attached.
    #[error(
        "cannot change network {network} while container {container} is attached to it: remove the container first"
    )]
    Attached {
        network: NetworkId,
        /// One of the attached containers.
        container: String,
    },
    /// The host port is already in use.
    #[error("{summary}: host port {port}/{} is already in use by {holder}: choose another port or stop the holder", protocol_name(*protocol))]
    PortTaken {
        /// Docker's text for the conflict.
        summary: String,
        port: u16,
        protocol: PortProtocol,
        /// The container or host process that uses the port.
        holder: String,
    },
    /// A port is to be published on an address that the host lacks.
    #[error(
        "failed to bind host port {0}: cannot assign requested address: use one of this host's addresses, or omit it"
    )]
    UnknownHostAddress(String),
    /// The subnet overlaps another network.
    #[error("invalid pool request: Pool overlaps with other one on this address space: {wanted} overlaps {taken}")]
    Overlap {
        /// The requested subnet.
        wanted: Cidr,
        /// The existing subnet.
        taken: Cidr,
    },
    #[error(
        "the interface {link} of another program already has VXLAN ID {vni} on UDP port {port}: remove it, or create the swarm with another --data-path-port"
    )]
    VxlanTaken { link: String, vni: u32, port: u16 },
    /// A VXLAN interface with other options has the data path port.
    #[error(
        "the interface {link} of another program has UDP port {port}, which overlay networks need: remove it with ip link delete {link}, and give that program another port"
    )]
    VxlanPortHeld { link: String, port: u16 },
    /// A socket is bound to the data path port.
    #[error(
        "another program has UDP port {0}, which overlay networks need: give it another port or stop it; ss -lunp names it"
    )]
    VxlanPortBound(u16),
    /// Another container has the address.
    #[error("Address already in use: {0}")]
    AddressTaken(IpAddr),
    /// Every subnet of the address pools is in use.
    #[error(
        "all predefined address pools have been fully subnetted: every subnet of {0} overlaps a route or a network of this host; remove unused networks or add a --default-address-pool"
    )]
    PoolsExhausted(String),
    /// The container is already connected to the network, or is not connected to it.
    #[error("container {container} is {} network {network}", if *.attached { "already connected to" } else { "not connected to" })]
    Attachment {
        container: String,
        network: NetworkId,
        /// Whether the container is connected.
        attached: bool,
    },
    /// The container has no endpoint.
    #[error("container {0} has no network endpoint on this host")]
    UnknownEndpoint(String),
    /// All addresses in the subnet are allocated.
    #[error(
        "no available IPv{version} addresses on this network's address pools: {subnet} is full; stop containers or use a larger subnet",
        version = if .0.address.is_ipv4() { 4 } else { 6 },
        subnet = .0
    )]
    AddressesExhausted(Cidr),
    /// The bridge has the kernel's maximum of 1,023 ports.
    #[error(
        "bridge {0} is full: Linux allows 1023 containers on a bridge, and 1022 on an overlay network, per host; stop containers or use another host"
    )]
    BridgeFull(String),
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
    /// The kernel rejected a step.
    #[error("failed to {step}")]
    Kernel {
        /// The step, as the plan prints it.
        step: String,
        source: io::Error,
    },
    /// A file in the exec root could not be accessed.
    #[error("failed to access {path}")]
    File { path: PathBuf, source: io::Error },
    /// The saved state cannot be parsed.
    #[error("failed to read {path}: remove it to start with no saved endpoints")]
    State { path: PathBuf, source: serde_json::Error },
    /// The scope has been removed, which happens to the swarm scope when the node leaves.
    #[error("this host's {} networks have been removed", if *.0 == NetworkScope::Swarm { "swarm" } else { "local" })]
    ScopeClosed(NetworkScope),
    #[error("the network thread has stopped")]
    Stopped,
}

impl NetworkError {
    /// Returns the error for a port that a container or service of this daemon already publishes.
    pub(crate) fn port_allocated(port: &HostPort, holder: &str) -> Self {
        let summary = format!("Bind for {} failed: port is already allocated", socket_of(port));
        Self::PortTaken {
            summary,
            port: port.published,
            protocol: port.protocol,
            holder: holder.to_owned(),
        }
    }

    /// Returns the error for a port that another process has bound.
    pub(crate) fn port_bound(port: &HostPort, holder: String) -> Self {
        let summary = format!("failed to bind host port {}: address already in use", binding_of(port));
        Self::PortTaken {
            summary,
            port: port.published,
            protocol: port.protocol,
            holder,
        }
    }

    pub(crate) fn unknown_host_address(port: &HostPort) -> Self {
        Self::UnknownHostAddress(binding_of(port))
    }
}

fn socket_of(port: &HostPort) -> SocketAddr {
    SocketAddr::new(port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port.published)
}

/// Formats a port as Docker's messages do, such as `0.0.0.0:80/tcp`.
fn binding_of(port: &HostPort) -> String {
    format!("{}/{}", socket_of(port), protocol_name(port.protocol))
}

pub(super) fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// Returns a function for `map_err` that reports a failed kernel operation. `step` is a phrase such as "list links".
pub(crate) fn kernel(step: &'static str) -> impl FnOnce(io::Error) -> NetworkError {
    move |source| NetworkError::Kernel {
        step: step.to_owned(),
        source,
    }
}
