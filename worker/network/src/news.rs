//! What the network thread tells others of its own accord: keys to pass on, hosts and ports that people should hear of.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::sync::watch;

use super::tunnel_keys::KeyTeller;

/// The network thread's ends.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) keys: KeyTeller,
    /// Hosts that answer nothing in the tunnel.
    pub(super) unheard: watch::Sender<BTreeSet<IpAddr>>,
    /// A filter of this host drops what comes out of the tunnel.
    pub(super) filtered: watch::Sender<bool>,
    /// Published ports that are others' on this host, and whose.
    pub(super) taken: watch::Sender<BTreeSet<String>>,
}
