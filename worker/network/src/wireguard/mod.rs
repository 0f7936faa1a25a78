//! The tunnel for encrypted networks: user-space WireGuard between hosts, over a TAP device.
//!
//! Owns the threads, the sessions and this node's keys. `plan` configures the device's address and routes, and `actor`
//! publishes a [`TunnelSetup`], which the worker passes to the process that runs the [`Tunnel`]. boringtun implements the
//! cryptography; this module only moves packets in and out of it.
//!
//! On the way out, the kernel's VXLAN interface passes a GSO packet to the TAP device. `outbound` splits it with
//! `segment`, encrypts each packet with a `session`, and sends them in one `socket` call. On the other host, `inbound`
//! receives them in one call and decrypts them, and `coalesce` merges them into one GSO packet again. `peers` holds the
//! peer table.
//!
//! Invariants: the packets of a connection stay in order; a peer can send only from its own address; the only queues
//! are the kernel's and boringtun's 256 packets per peer without a session.

mod coalesce;
mod context;
mod engine;
mod firewall_probe;
mod frame;
pub(crate) mod fuzz;
mod inbound;
mod keyring;
mod outbound;
mod peers;
mod segment;
mod session;
mod socket;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use shoal_proto::model::{SensitiveBytes, TunnelKey};

pub use engine::Tunnel;
pub(super) use engine::open_descriptors;
pub(super) use frame::{Checksum, DEVICE_MAC};
pub use keyring::check_tunnel_keys;
pub(super) use keyring::{KeyStep, Keyring};

/// The desired state of the tunnel. It passes only between processes of the same program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelSetup {
    pub config: TunnelConfig,
    /// False after a restart, until the peers of every adopted network are known again.
    pub has_all_peers: bool,
    /// This node's private keys, the active one first.
    pub(super) secrets: Vec<SensitiveBytes>,
    pub(super) peers: Vec<TunnelPeer>,
    /// The network for which the host firewall is probed.
    pub(super) probed_vni: Option<u32>,
}

/// What cannot change while a tunnel runs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TunnelConfig {
    /// The TAP device.
    pub(super) device: String,
    /// The UDP address on which to receive from peers.
    pub listen: SocketAddr,
    /// This host's address in the tunnel.
    pub(super) address: Ipv6Addr,
    /// Port of the VXLAN packets in the tunnel.
    pub(super) vxlan_port: u16,
    /// The size in bytes of the largest inner packet that crosses the underlay unfragmented.
    pub(super) unfragmented_max: usize,
}

/// A remote host in the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TunnelPeer {
    /// Its address inside the tunnel.
    pub(super) address: Ipv6Addr,
    /// Its UDP endpoint on the underlay.
    pub(super) endpoint: SocketAddr,
    /// Its public keys, the active one first.
    pub(super) keys: Vec<TunnelKey>,
}

/// What a tunnel reports. The default is the status while none runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelStatus {
    /// The hosts that do not respond.
    pub(super) unreachable: BTreeSet<IpAddr>,
    /// This node's keys with which every peer has an established session.
    pub(super) ready_keys: Vec<TunnelKey>,
    /// Whether a probe of the host firewall was just injected.
    pub(super) has_probed: bool,
}
