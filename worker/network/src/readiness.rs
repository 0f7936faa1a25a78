//! Waits until a container listens on its TCP ports, and reports on which IP families. This polls, because the kernel
//! sends no notification.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use shoal_proto::model::{AddressFamilies, Listening};
use shoal_spawn::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::limits::{LISTEN_PAUSE_FIRST, LISTEN_PAUSE_MAX, LISTEN_SETTLE};
use super::netlink::{Listeners, ListeningPorts};

/// The result of waiting for listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortReadiness {
    /// The ports that nothing listened on before the timeout.
    pub closed: BTreeSet<u16>,
    /// The IP families on which all the other ports are open.
    pub listening: Listening,
}

/// Waits until all of these TCP ports have a listener in the namespace mounted at `namespace`, or until `limit` has
/// passed.
///
/// # Errors
/// Fails if the namespace is gone or the kernel lacks `sock_diag`.
pub async fn await_listeners(namespace: &Path, ports: &BTreeSet<u16>, limit: Duration) -> io::Result<PortReadiness> {
    let deadline = Instant::now() + limit;
    let namespace = namespace.to_owned();
    let mut listeners = spawn_blocking(move || Listeners::open(&namespace)).await??;
    let mut pause = LISTEN_PAUSE_FIRST;
    let mut has_waited_for_second_family = false;
    loop {
        // The kernel replies synchronously, so this does not block the thread.
        let readiness = PortReadiness::from_listeners(ports, &listeners.ports()?);
        let is_over = readiness.closed.is_empty() || Instant::now() >= deadline;
        // A program with one socket per IP family opens them one after the other. If only one family listens, wait once
        // more for the second.
        let second_family_may_follow = readiness.listening.only_family().is_some() && !has_waited_for_second_family;
        if is_over && !second_family_may_follow {
            return Ok(readiness);
        }
        has_waited_for_second_family = is_over;
        sleep(if is_over { LISTEN_SETTLE } else { pause }).await;
        pause = (pause + pause / 16).min(LISTEN_PAUSE_MAX);
    }
}

impl PortReadiness {
    fn from_listeners(ports: &BTreeSet<u16>, ports_by_family: &ListeningPorts) -> Self {
        let (open, closed): (BTreeSet<u16>, BTreeSet<u16>) = ports
            .iter()
            .partition(|port| ports_by_family.iter().any(|ports| ports.contains(port)));
        let [ipv4, ipv6] = ports_by_family
            .each_ref()
            .map(|family_ports| !open.is_empty() && open.is_subset(family_ports));
        let listening = match (ipv4, ipv6) {
            (true, true) => Some(AddressFamilies::Both),
            (true, false) => Some(AddressFamilies::Ipv4),
            (false, true) => Some(AddressFamilies::Ipv6),
            (false, false) => None,
        };
        Self {
            closed,
            listening: Listening(listening),
        }
    }
}
