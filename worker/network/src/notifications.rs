//! The channels on which the network thread publishes tunnel keys and problems that users should see.

use std::net::IpAddr;

use shoal_collections::SortedSet;
use tokio::sync::watch;

use super::tunnel_keys::KeySender;

/// The sending ends of the channels.
#[derive(Debug, Default)]
pub(super) struct Notifications {
    pub(super) keys: KeySender,
    /// The hosts that do not respond through the WireGuard tunnel.
    pub(super) unreachable_peers: watch::Sender<SortedSet<IpAddr>>,
    /// Whether the host firewall drops packets that arrive through the tunnel.
    pub(super) tunnel_blocked: watch::Sender<bool>,
    /// The published ports that other processes use, with those processes.
    pub(super) port_conflicts: watch::Sender<SortedSet<String>>,
}
