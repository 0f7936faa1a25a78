//! The network data path of a host: bridges, VXLAN, container network namespaces and published ports.
//!
//! Owns every kernel object of this daemon's networks: interfaces, routes, neighbour entries, FDB entries, a private
//! nftables table and the endpoints' namespaces. Callers pass the complete desired state through [`Networks`], never a
//! diff. The manager and the worker core choose the addresses, ports and backends, and the runtime decides what runs in
//! a namespace.
//!
//! [`HostNetworks`] is the entry point for the daemon. It starts the network actor and the DNS resolver, and stores the
//! local networks that users created.
//!
//! Structure: `desired` defines the desired state. `plan` turns the desired and actual state into a printable
//! `NetworkPlan`. `executor` applies the plan over netlink and makes no decisions. `actor` runs both on one thread,
//! which stays in the network namespace where [`NetworkActor::start`] was called. Only `netlink` knows the kernel's
//! encodings, and `ebpf` has the programs that translate virtual IPs.
//!
//! Invariants: an object is modified only if its name contains this daemon's tag. Each ruleset change is one
//! transaction. Removing something from the desired state leaves nothing of it in the kernel. The state on disk lists
//! at least everything that exists in the kernel.
//!
//! A *tag* is a short number that is derived from the daemon's exec root. It lets several daemons share a host.

mod actor;
mod bridge_settings;
mod cleanup;
mod config;
mod desired;
mod ebpf;
mod error;
mod executor;
mod firewall;
mod floating;
mod host;
mod host_check;
mod host_routes;
mod limits;
mod macvlan;
mod netlink;
mod notifications;
mod plan;
mod port_traffic;
mod ports;
pub mod probe;
mod probes;
mod readiness;
mod resolver;
mod state;
mod subnet;
mod traffic;
mod tunnel_keys;
mod waits;
mod wireguard;

#[cfg(test)]
mod tests;

pub use actor::{NetworkActor, Networks, ProgrammedVips};
pub use bridge_settings::{AddressPool, BridgeSettings};
pub use cleanup::{CleanupReport, clean_up};
pub use config::{
    Mechanism, NamespaceSource, NetworkConfig, NetworkScope, SwarmConfig, Tag, UnknownMechanism, tag_of_link,
};
pub use desired::{
    Attachment, AttachmentNetwork, Backend, BridgeLink, Endpoint, EndpointRequest, HostPort, InterfaceOptions,
    LocalMedium, LocalNetwork, LocalSubnet, MacAddress, MacAddressError, NetworkKind, NetworkPlanInput, Peer,
    PortRange, PublishedPort, PublishedService, TunnelEnd, VirtualService,
};
pub use error::NetworkError;
pub use floating::{FloatingAddresses, FloatingProbes, find_duplicate, floating_addresses, release_floating_addresses};
pub use host::{
    ContainerEndpoint, ContainerInterface, ContainerRef, EndpointConfig, HostNetworkError, HostNetworks, LocalMember,
    LocalNetworkRecord, LocalNetworkSpec, LocalNetworkView, NetworkEvent, PortRequest, RequestedAttachments,
    SwarmNetworks, ignored_options, supports_option,
};
pub use host_check::{BlockedPorts, CheckSubject, HostCheck, blocked_ports, check_host, check_vxlan_port};
pub use host_routes::{host_routes, host_routes_changed_from};
pub use limits::{BRIDGE_CAPACITY, TUNNEL_KEY_AGE};
pub use macvlan::{IpvlanFlag, IpvlanMode, LinkSharing, MacvlanMode, SharedLink};
pub use netlink::{ChecksumSocket, FallbackSocket, FrameSocket, PathSocket, ProbePort};
pub use port_traffic::PortTraffic;
pub use ports::{bound_addresses, describe_holder};
pub use probes::{Fallbacks, ProbeSockets};
pub use readiness::{PortReadiness, await_listeners};
pub use resolver::{DnsSockets, ResolverSockets};
pub use state::gateway_bridge_capacity;
pub use traffic::count_traffic;
pub use tunnel_keys::TunnelKeys;
pub use waits::WaitObserver;
pub use wireguard::{Tunnel, TunnelConfig, TunnelSetup, TunnelStatus, check_tunnel_keys};
#[doc(hidden)]
pub use {
    resolver::fuzz::dns_responses,
    wireguard::fuzz::{merge_packets, split_frame},
};

#[cfg(test)]
mod formats;
