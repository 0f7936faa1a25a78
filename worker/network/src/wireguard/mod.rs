//! The tunnel for encrypted networks: user-space WireGuard between hosts, over a TAP device.
//!
//! Owns the threads, the sessions and this node's keys. `plan` configures the device's address and routes, and `actor`
//! supplies the peers. boringtun implements the cryptography; this module only moves packets in and out of it.
//!
//! On the way out, the kernel's VXLAN interface passes a GSO packet to the TAP device. `outbound` splits it with
//! `segment`, encrypts each packet with a `session`, and sends them in one `socket` call. On the other host, `inbound`
//! receives them in one call and decrypts them, and `coalesce` merges them into one GSO packet again. `peers` holds the
//! peer table.
//!
//! Invariants: the packets of a connection stay in order; a peer can send only from its own address; the only queues
//! are the kernel's and boringtun's 256 packets per peer without a session.

mod coalesce;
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

use std::net::{Ipv6Addr, SocketAddr};

use shoal_proto::model::TunnelKey;

pub(super) use engine::{Tunnel, TunnelConfig};
pub(super) use frame::{Checksum, DEVICE_MAC};
pub use keyring::check_tunnel_keys;
pub(super) use keyring::{KeyStep, Keyring};

/// A remote host in the tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TunnelPeer {
    /// Its address inside the tunnel.
    pub(super) address: Ipv6Addr,
    /// Its UDP endpoint on the underlay.
    pub(super) endpoint: SocketAddr,
    /// Its public keys, the active one first.
    pub(super) keys: Vec<TunnelKey>,
}
