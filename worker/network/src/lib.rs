//! The network data path of a host: bridges, VXLAN, namespaces of containers, published ports.
//!
//! Owns every kernel object of this daemon's networks: links, routes, neighbours, forwarding entries, one private
//! nftables table, the namespaces of endpoints. It is told whole desired sets through [`Networks`], never "what changed",
//! and leaves to others which addresses, ports and backends those are (manager, worker core) and what runs in a
//! namespace (runtime).
//!
//! [`HostNetworks`] is the entry point for the daemon. It starts the one network actor and the one DNS resolver, and keeps
//! the local networks that users created.
//!
//! How it is built: [`desired`] says what is wished, `plan` turns a wish and what is there into a [`NetworkPlan`] (data,
//! printable), `executor` performs the plan over netlink and chooses nothing, `actor` owns both on one thread that lives
//! in the namespace where [`NetworkActor::start`] was called. `netlink` alone knows the kernel's encodings, `ebpf` has the
//! programs that translate virtual addresses.
//!
//! Invariants: no object is touched that does not carry this daemon's tag in its name; a change of the ruleset is one
//! transaction; a removed wish leaves nothing behind; the state on disk names at least what the kernel holds.

mod actor;
mod bridge_settings;
mod config;
mod desired;
mod ebpf;
mod error;
mod executor;
mod firewall;
mod host;
mod host_routes;
mod limits;
mod listening;
mod netlink;
mod news;
mod plan;
mod ports;
pub mod probe;
mod probes;
mod resolver;
mod sharing;
mod sockets;
mod state;
mod subnet;
mod traffic;
mod tunnel;
mod tunnel_keys;

#[cfg(test)]
mod tests;

pub use actor::{NetworkActor, Networks, ShownVips};
pub use bridge_settings::{AddressPool, BridgeSettings};
pub use config::{Mechanism, NetworkConfig, NetworkScope, SwarmConfig, Tag, UnknownMechanism, tag_of_link};
pub use desired::{
    Attachment, AttachmentNetwork, Backend, Endpoint, EndpointRequest, HostPort, InterfaceWish, LocalMedium,
    LocalNetwork, LocalSubnet, MacAddress, MacAddressError, NetworkKind, NetworkPlanInput, Peer, PublishedPort,
    PublishedService, TunnelEnd, VirtualService,
};
pub use error::NetworkError;
pub use host::{
    ContainerEndpoint, ContainerInterface, ContainerRef, EndpointConfig, HostNetworkError, HostNetworks, LocalMember,
    LocalNetworkRecord, LocalNetworkSpec, LocalNetworkView, NetworkEvent, PortRequest, RequestedAttachments,
    SwarmNetworks,
};
pub use host_routes::{host_routes, host_routes_changed_from};
pub use limits::TUNNEL_KEY_AGE;
pub use listening::{PortsHeard, await_listeners};
pub use netlink::{FrameSocket, PathSocket, SpareSocket, SumSocket, Way};
pub use ports::bound_addresses;
pub use probes::{ProbeSockets, Workarounds};
pub use sharing::{IpvlanMode, IpvlanReach, LinkSharing, MacvlanMode, SharedLink};
pub(crate) use sockets::NamespaceDoor;
pub use sockets::ResolverSockets;
pub use traffic::count_traffic;
pub use tunnel::check_tunnel_keys;
pub use tunnel_keys::TunnelKeys;

#[cfg(test)]
mod formats;
