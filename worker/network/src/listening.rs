//! Whether something listens on a container's ports, and for whom: looked up again and again, because the kernel tells
//! nobody of it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use shoal_proto::model::{AddressFamilies, Listening};
use tokio::time::{Instant, sleep};

use super::limits::{LISTEN_PAUSE_FIRST, LISTEN_PAUSE_MAX, LISTEN_SETTLE};
use super::netlink::{ListenedPorts, Listeners};

/// What came of waiting for listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortsHeard {
    /// Ports that nothing listened on in time.
    pub silent: BTreeSet<u16>,
    /// Who can be answered at all of the others.
    pub listening: Listening,
}

/// Waits until something listens on all of these TCP ports in the namespace that is kept on a file, or the limit has
/// passed.
///
/// # Errors
/// Fails when the kernel can't be asked: the namespace is gone, or the kernel has no socket monitor.
pub async fn await_listeners(namespace: &Path, ports: &BTreeSet<u16>, limit: Duration) -> io::Result<PortsHeard> {
    let deadline = Instant::now() + limit;
    let namespace = namespace.to_owned();
    let mut listeners = tokio::task::spawn_blocking(move || Listeners::open(&namespace)).await??;
    let (mut pause, mut settled) = (LISTEN_PAUSE_FIRST, false);
    loop {
        // The answer is there before the question returns: no thread waits.
        let heard = PortsHeard::of(ports, &listeners.ports()?);
        let is_over = heard.silent.is_empty() || Instant::now() >= deadline;
        // A program with a socket for each family opens them one after the other.
        let may_follow = heard.listening.alone().is_some() && !settled;
        if is_over && !may_follow {
            return Ok(heard);
        }
        settled = is_over;
        sleep(if is_over { LISTEN_SETTLE } else { pause }).await;
        pause = (pause * 2).min(LISTEN_PAUSE_MAX);
    }
}

impl PortsHeard {
    fn of(ports: &BTreeSet<u16>, listened: &ListenedPorts) -> Self {
        let (heard, silent): (BTreeSet<u16>, BTreeSet<u16>) =
            ports.iter().partition(|port| listened.iter().any(|ports| ports.contains(port)));
        let [ipv4, ipv6] = listened.each_ref().map(|listened| !heard.is_empty() && heard.is_subset(listened));
        let listening = match (ipv4, ipv6) {
            (true, true) => Some(AddressFamilies::Both),
            (true, false) => Some(AddressFamilies::Ipv4),
            (false, true) => Some(AddressFamilies::Ipv6),
            (false, false) => None,
        };
        Self { silent, listening: Listening(listening) }
    }
}
