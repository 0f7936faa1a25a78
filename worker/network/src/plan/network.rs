//! Plans for bridges and overlay networks on the host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_proto::model::Cidr;

use super::{NetworkPlan, Place, Port, Route, Step};
use crate::{MacAddress, NetworkPlanInput};

/// A network on this host, all names and numbers chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlacedNetwork {
    /// The wish.
    pub(crate) wish: NetworkPlanInput,
    /// Its bridge.
    pub(crate) bridge: String,
    /// Its VXLAN device. `None`: another daemon in this namespace holds the VNI, and carries it for both.
    pub(crate) tunnel: Option<String>,
    /// Largest packet of containers, bytes.
    pub(crate) mtu: u32,
    /// Of routes to it.
    pub(crate) metric: u32,
}

/// What carries overlay traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Underlay {
    /// This host's address; `None`: as routes have it.
    pub(crate) local: Option<IpAddr>,
    pub(crate) port: u16,
    /// The device that alone may carry it.
    pub(crate) device: Option<String>,
}

impl PlacedNetwork {
    /// The step that attaches the VXLAN device to the bridge and sets its port options.
    pub(crate) fn tunnel_port(&self) -> Option<Step> {
        Some(Step::Join { name: self.tunnel.clone()?, bridge: self.bridge.clone(), port: Port::Tunnel })
    }

    /// The host's ways to tasks, from its own address of each family.
    fn subnet_routes(&self) -> impl Iterator<Item = Route> {
        let own: Vec<IpAddr> = self.wish.with_beside(self.wish.node_address).collect();
        let route = move |subnet: Cidr| {
            let source = own.iter().copied().find(|address| address.is_ipv4() == subnet.address.is_ipv4())?;
            let (source, metric) = (Some(source), Some(self.metric));
            Some(Route { source, metric, ..Route::on_link(subnet.network(), &self.bridge) })
        };
        self.wish.subnets().filter_map(route)
    }
}

/// Makes the bridge for local egress, where the host has an address, or one of each family. `present` names the links that
/// are there.
pub(crate) fn bridge_plan(
    bridge: &str,
    (gateway, beside): (Cidr, Option<Cidr>),
    mtu: u32,
    present: &BTreeSet<String>,
) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    let speaks_ipv6 = std::iter::once(gateway).chain(beside).any(|own| own.address.is_ipv6());
    bridge_steps(&mut plan, (bridge, speaks_ipv6), (gateway.address, mtu), present);
    route_loopback(&mut plan, bridge, speaks_ipv6);
    for address in std::iter::once(gateway).chain(beside) {
        plan.host(Step::Address { link: bridge.to_owned(), address });
    }
    plan
}

/// Makes a bridge that the host is not on: it does not even say there which addresses it has.
pub(super) fn apart_plan(bridge: &str, face: (IpAddr, u32), present: &BTreeSet<String>) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    bridge_steps(&mut plan, (bridge, false), face, present);
    plan.host(Step::Setting { path: format!("ipv4/conf/{bridge}/arp_ignore"), value: "8" });
    plan
}

/// Makes an overlay network, or what of it is missing.
pub(crate) fn network_plan(network: &PlacedNetwork, underlay: &Underlay, present: &BTreeSet<String>) -> NetworkPlan {
    let wish = &network.wish;
    let mut plan = NetworkPlan::default();
    // Receivers tell hosts apart by the bridges' MACs, so they are made from the hosts' addresses.
    let face = wish.node_address.unwrap_or(wish.subnet.address);
    let speaks_ipv6 = wish.has_ipv6() && wish.node_address.is_some();
    bridge_steps(&mut plan, (&network.bridge, speaks_ipv6), (face, network.mtu), present);
    if let Some(tunnel) = &network.tunnel {
        if !present.contains(tunnel) {
            let Underlay { local, port, device } = underlay.clone();
            let (name, vni, mtu) = (tunnel.clone(), wish.vni, network.mtu);
            plan.host(Step::Vxlan { name, vni, local, port, mtu, lower: device });
        }
        if wish.has_ipv6() {
            // It answers who has which address, and must know the family for that.
            plan.host(Step::Setting { path: format!("ipv6/conf/{tunnel}/disable_ipv6"), value: "0" });
        }
        plan.steps.extend(network.tunnel_port().map(|step| (Place::Host, step)));
        plan.host(Step::LinkUp { name: tunnel.clone() });
    }
    if wish.node_address.is_some() {
        route_loopback(&mut plan, &network.bridge, speaks_ipv6);
        for address in wish.with_beside(wish.node_address) {
            plan.host(Step::Address { link: network.bridge.clone(), address: Cidr::host(address) });
        }
        // Without a tunnel here, the route of the daemon that has it must win for tasks of other hosts.
        if network.tunnel.is_some() {
            network.subnet_routes().for_each(|route| plan.host(Step::Route(route)));
        }
    }
    plan
}

/// Removes an overlay network; its routes, neighbours and entries go with its links.
pub(crate) fn network_removal(network: &PlacedNetwork) -> NetworkPlan {
    let links = network.tunnel.iter().chain([&network.bridge]);
    NetworkPlan::on_host(links.map(|name| Step::LinkRemoved { name: name.clone() }))
}

/// `speaks_ipv6`: the host itself does there, beside what the bridge carries in any case.
fn bridge_steps(
    plan: &mut NetworkPlan,
    (bridge, speaks_ipv6): (&str, bool),
    face: (IpAddr, u32),
    present: &BTreeSet<String>,
) {
    if !present.contains(bridge) {
        plan.host(Step::Bridge { name: bridge.to_owned(), mac: MacAddress::of(face.0), mtu: face.1 });
    }
    let setting = |name: &str, value| Step::Setting { path: format!("ipv6/conf/{bridge}/{name}"), value };
    if speaks_ipv6 {
        plan.host(setting("accept_ra", "0"));
        // The kernel asks for containers' MACs from the bridge's own address, which would be doubtful for two seconds.
        plan.host(setting("accept_dad", "0"));
    }
    plan.host(setting("disable_ipv6", if speaks_ipv6 { "0" } else { "1" }));
}

/// Lets the host's own clients of 127.0.0.1 and ::1 reach tasks; a guard rule keeps others from using the one, the kernel
/// from the other.
fn route_loopback(plan: &mut NetworkPlan, bridge: &str, speaks_ipv6: bool) {
    plan.host(Step::Setting { path: format!("ipv4/conf/{bridge}/route_localnet"), value: "1" });
    if speaks_ipv6 {
        plan.host(Step::LoopbackRoute { link: bridge.to_owned() });
    }
}
