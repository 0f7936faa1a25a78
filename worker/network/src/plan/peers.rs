//! Plans for the FDB and neighbour entries of addresses on other hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::network::OverlayRecord;
use super::{NetworkPlan, Step};
use crate::MacAddress;

/// Maps each remote overlay address to the underlay address of its host.
pub(crate) type PeerTable = BTreeMap<IpAddr, IpAddr>;

/// Returns the steps that turn the entries of `old` into those of `new`. Empty if this host has no VXLAN interface for
/// the network.
pub(crate) fn peer_plan(network: &OverlayRecord, old: &PeerTable, new: &PeerTable) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    let Some(tunnel) = &network.tunnel else { return plan };
    for (address, host) in old {
        if !new.contains_key(address) {
            let mac = MacAddress::from_ip(*address);
            plan.host(Step::TunnelRemoved {
                link: tunnel.clone(),
                mac,
                host: *host,
            });
            plan.host(Step::ForwardRemoved {
                link: tunnel.clone(),
                mac,
            });
            for link in neighbour_links(network, tunnel) {
                for address in network.spec.with_paired_ipv6([*address]) {
                    plan.host(Step::NeighbourRemoved {
                        link: link.clone(),
                        address,
                    });
                }
            }
        }
    }
    for (address, host) in new {
        let previous_host = old.get(address);
        if previous_host == Some(host) {
            continue;
        }
        let mac = MacAddress::from_ip(*address);
        plan.host(Step::Tunnel {
            link: tunnel.clone(),
            mac,
            host: *host,
        });
        // An address that only moved to another host keeps its bridge FDB entry and its neighbour entries.
        if previous_host.is_none() {
            plan.host(Step::Forward {
                link: tunnel.clone(),
                mac,
            });
            for link in neighbour_links(network, tunnel) {
                for address in network.spec.with_paired_ipv6([*address]) {
                    plan.host(Step::Neighbour {
                        link: link.clone(),
                        address,
                        mac,
                    });
                }
            }
        }
    }
    plan
}

/// Returns the interfaces that need neighbour entries: the VXLAN interface, which answers containers, and the bridge if
/// the host has an address on it.
fn neighbour_links<'a>(network: &'a OverlayRecord, tunnel: &'a String) -> impl Iterator<Item = &'a String> {
    let host_has_address = network.spec.node_address.is_some();
    let bridge = if host_has_address { Some(&network.bridge) } else { None };
    std::iter::once(tunnel).chain(bridge)
}
