//! The channels on which the network thread publishes the tunnel's keys and setup, and problems that users should see.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;

use super::tunnel_keys::KeySender;
use super::wireguard::TunnelSetup;

/// The sending ends of the channels.
#[derive(Debug, Default)]
pub(super) struct Notifications {
    pub(super) keys: KeySender,
    /// `None` while the host needs no tunnel.
    pub(super) tunnel_setup: watch::Sender<Option<Arc<TunnelSetup>>>,
    /// The hosts that do not respond through the WireGuard tunnel.
    pub(super) unreachable_peers: watch::Sender<BTreeSet<IpAddr>>,
    /// Whether the host firewall drops packets that arrive through the tunnel.
    pub(super) tunnel_blocked: watch::Sender<bool>,
    /// The published ports that other processes use, with those processes.
    pub(super) port_conflicts: watch::Sender<BTreeSet<String>>,
}

/// Sends a value unless the channel already has it.
pub(super) fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    if *channel.borrow() != value {
        channel.send_replace(value);
    }
}
