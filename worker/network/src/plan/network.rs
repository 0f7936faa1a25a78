//! Plans for bridges and overlay networks on the host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_proto::model::Cidr;

use super::{NetworkPlan, Port, Route, Step};
use crate::{MacAddress, NetworkKind, NetworkPlanInput};

/// An overlay network on this host, with its interface names and MTU resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OverlayRecord {
    #[serde(rename = "wish")]
    pub(crate) spec: NetworkPlanInput,
    pub(crate) bridge: String,
    /// The VXLAN interface, or `None` if another daemon in this namespace owns the VNI and carries the traffic for
    /// both.
    pub(crate) tunnel: Option<String>,
    /// The containers' MTU in bytes.
    pub(crate) mtu: u32,
    /// The metric of the routes to the network.
    pub(crate) metric: u32,
}

/// The transport for a network's VXLAN packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Underlay {
    /// This host's address. If `None`, the routing table chooses it.
    pub(crate) local: Option<IpAddr>,
    pub(crate) port: u16,
    /// If set, the only device that may carry the packets.
    pub(crate) device: Option<String>,
}

impl OverlayRecord {
    pub(crate) fn is_ingress(&self) -> bool {
        self.spec.kind == NetworkKind::Ingress
    }

    /// Returns whether the network's packets go through this daemon's WireGuard tunnel.
    pub(crate) fn uses_wireguard(&self) -> bool {
        self.spec.encrypted && self.tunnel.is_some()
    }

    /// Returns the names of the bridge and, if this daemon has it, the VXLAN interface.
    pub(crate) fn links(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.bridge.as_str()).chain(self.tunnel.as_deref())
    }

    /// Returns this host's MAC address on the network. If the host has no IP address there, it is derived from the
    /// subnet's.
    pub(crate) fn host_mac(&self) -> MacAddress {
        MacAddress::from_ip(self.spec.node_address.unwrap_or(self.spec.subnet.address))
    }

    /// The step that attaches the VXLAN device to the bridge and sets its port options.
    pub(crate) fn tunnel_port(&self) -> Option<Step> {
        Some(Step::Join {
            name: self.tunnel.clone()?,
            bridge: self.bridge.clone(),
            port: Port::Tunnel,
        })
    }

    /// Returns the host's routes to the network's subnets, with its own address in each IP family as the source.
    fn subnet_routes(&self) -> impl Iterator<Item = Route> {
        let host_addresses: Vec<IpAddr> = self.spec.with_paired_ipv6(self.spec.node_address).collect();
        let route = move |subnet: Cidr| {
            let source = host_addresses
                .iter()
                .copied()
                .find(|address| address.is_ipv4() == subnet.address.is_ipv4())?;
            Some(Route {
                source: Some(source),
                metric: Some(self.metric),
                ..Route::on_link(subnet.network(), &self.bridge)
            })
        };
        self.spec.subnets().filter_map(route)
    }
}

/// Creates a bridge on which the host has a gateway address, optionally with a paired IPv6 one. `present` lists the
/// existing interfaces.
pub(crate) fn bridge_plan(
    bridge: &str,
    gateway: Cidr,
    ipv6: Option<Cidr>,
    mtu: u32,
    present: &BTreeSet<String>,
) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    let host_has_ipv6 = std::iter::once(gateway).chain(ipv6).any(|cidr| cidr.address.is_ipv6());
    bridge_steps(&mut plan, bridge, host_has_ipv6, gateway.address, mtu, present);
    route_loopback(&mut plan, bridge, host_has_ipv6);
    for address in std::iter::once(gateway).chain(ipv6) {
        plan.host(Step::Address {
            link: bridge.to_owned(),
            address,
        });
    }
    plan
}

/// Creates a bridge on which the host has no address and answers no ARP requests.
pub(super) fn detached_bridge_plan(bridge: &str, address: IpAddr, mtu: u32, present: &BTreeSet<String>) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    let host_has_ipv6 = false;
    bridge_steps(&mut plan, bridge, host_has_ipv6, address, mtu, present);
    plan.host(Step::Setting {
        // Mode 8 answers no ARP request for any local address.
        path: format!("ipv4/conf/{bridge}/arp_ignore"),
        value: "8",
    });
    plan
}

/// Creates an overlay network, or whatever part of it is missing.
pub(crate) fn network_plan(network: &OverlayRecord, underlay: &Underlay, present: &BTreeSet<String>) -> NetworkPlan {
    let spec = &network.spec;
    let mut plan = NetworkPlan::default();
    // Receivers identify hosts by their bridge's MAC address, so it is derived from the host's address.
    let own_address = spec.node_address.unwrap_or(spec.subnet.address);
    let host_has_ipv6 = spec.has_ipv6() && spec.node_address.is_some();
    bridge_steps(
        &mut plan,
        &network.bridge,
        host_has_ipv6,
        own_address,
        network.mtu,
        present,
    );
    if let Some(tunnel) = &network.tunnel {
        if !present.contains(tunnel) {
            let Underlay { local, port, device } = underlay.clone();
            plan.host(Step::Vxlan {
                name: tunnel.clone(),
                vni: spec.vni,
                local,
                port,
                mtu: network.mtu,
                lower: device,
            });
        }
        if spec.has_ipv6() {
            // The VXLAN interface proxies neighbour discovery, which requires IPv6 to be enabled on it.
            plan.host(Step::Setting {
                path: format!("ipv6/conf/{tunnel}/disable_ipv6"),
                value: "0",
            });
        }
        if let Some(join_bridge) = network.tunnel_port() {
            plan.host(join_bridge);
        }
        plan.host(Step::LinkUp { name: tunnel.clone() });
    }
    if spec.node_address.is_some() {
        route_loopback(&mut plan, &network.bridge, host_has_ipv6);
        for address in spec.with_paired_ipv6(spec.node_address) {
            plan.host(Step::Address {
                link: network.bridge.clone(),
                address: Cidr::host(address),
            });
        }
        // Without a VXLAN interface here, remote tasks must be reached through the route of the daemon that has it.
        if network.tunnel.is_some() {
            for route in network.subnet_routes() {
                plan.host(Step::Route(route));
            }
        }
    }
    plan
}

/// Removes an overlay network. Its routes, neighbours and FDB entries are deleted along with its interfaces.
pub(crate) fn network_removal(network: &OverlayRecord) -> NetworkPlan {
    let links = network.tunnel.iter().chain([&network.bridge]);
    NetworkPlan::on_host(links.map(|name| Step::LinkRemoved { name: name.clone() }))
}

/// Adds the steps that create a bridge. `host_has_ipv6` says whether the host itself uses IPv6 on it; the bridge
/// forwards IPv6 either way. Its MAC address is derived from `address`.
fn bridge_steps(
    plan: &mut NetworkPlan,
    bridge: &str,
    host_has_ipv6: bool,
    address: IpAddr,
    mtu: u32,
    present: &BTreeSet<String>,
) {
    if !present.contains(bridge) {
        plan.host(Step::Bridge {
            name: bridge.to_owned(),
            mac: MacAddress::from_ip(address),
            mtu,
        });
    }
    let setting = |name: &str, value| Step::Setting {
        path: format!("ipv6/conf/{bridge}/{name}"),
        value,
    };
    if host_has_ipv6 {
        plan.host(setting("accept_ra", "0"));
        // Neighbour discovery uses the bridge's own address, which DAD would keep tentative for two seconds.
        plan.host(setting("accept_dad", "0"));
    }
    plan.host(setting("disable_ipv6", if host_has_ipv6 { "0" } else { "1" }));
}

/// Lets local clients reach tasks through 127.0.0.1 and ::1. A firewall rule keeps other hosts from using 127.0.0.1,
/// and the kernel itself does so for ::1.
fn route_loopback(plan: &mut NetworkPlan, bridge: &str, host_has_ipv6: bool) {
    plan.host(Step::Setting {
        path: format!("ipv4/conf/{bridge}/route_localnet"),
        value: "1",
    });
    if host_has_ipv6 {
        plan.host(Step::LoopbackRoute {
            link: bridge.to_owned(),
        });
    }
}
