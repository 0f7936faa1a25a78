//! The traffic counters of the routing mesh's ports, and the choice of the ports that get them. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use shoal_proto::model::PortProtocol;

use crate::firewall::{PortGroup, PortKey};
use crate::limits::COUNTED_PORTS_MAX;

/// The traffic of the clients that connected to one published port of this host, over IPv4 and IPv6. The counters are
/// cumulative, and survive a restart of the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortTraffic {
    /// The name of the service that publishes the port.
    pub service: String,
    pub protocol: PortProtocol,
    pub port: u16,
    /// The connections and UDP flows that were forwarded to a task.
    pub connections: u64,
    /// The size of the IP packets from clients, including their headers.
    pub received_bytes: u64,
    /// The size of the IP packets to clients, including their headers.
    pub sent_bytes: u64,
}

/// The counters of [`PortTraffic`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PortCounters {
    pub(crate) connections: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

impl AddAssign for PortCounters {
    fn add_assign(&mut self, other: Self) {
        self.connections += other.connections;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }
}

/// Returns the ports to count. The smallest groups come first, so that a large range cannot displace other services.
pub(crate) fn counted_ports(groups: &BTreeMap<PortKey, PortGroup>) -> BTreeSet<PortKey> {
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_by_key(|(_, group)| group.ports.len());
    let ports = groups
        .into_iter()
        .flat_map(|(&(protocol, _), group)| group.ports.keys().map(move |port| (protocol, *port)));
    ports.take(COUNTED_PORTS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_range_is_cut_short_and_displaces_no_other_service() {
        let group = |protocol, first: u16, last: u16| {
            let ports = (first..=last).map(|port| (port, port)).collect();
            (
                (protocol, first),
                PortGroup {
                    ports,
                    backends: Vec::new(),
                },
            )
        };
        let tcp = PortProtocol::Tcp;
        let udp = PortProtocol::Udp;
        let counted = counted_ports(&[group(tcp, 1000, 20_000), group(tcp, 30_000, 30_001), group(udp, 53, 53)].into());
        assert_eq!(counted.len(), COUNTED_PORTS_MAX);
        for port in [(tcp, 1000), (tcp, 30_000), (tcp, 30_001), (udp, 53)] {
            assert!(counted.contains(&port), "{port:?}");
        }
    }
}
