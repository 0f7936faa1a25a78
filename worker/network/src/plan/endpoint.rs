//! Plans for containers' namespaces and interfaces.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_proto::model::Cidr;

use super::{NetworkPlan, Port, Route, Step};
use crate::config::POSITIONS;
use crate::firewall::container_rules;
use crate::{AttachmentNetwork, InterfaceWish, LinkSharing, MacAddress};

/// Where a container's network goes, all names and numbers chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndpointPlace {
    pub(crate) namespace: PathBuf,
    pub(crate) interfaces: Vec<Interface>,
}

/// One interface of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interface {
    pub(crate) network: AttachmentNetwork,
    /// The host's end.
    pub(crate) link: String,
    pub(crate) bridge: String,
    /// The one that was given.
    pub(crate) address: Cidr,
    /// The IPv6 address beside it.
    #[serde(default)]
    pub(crate) beside: Option<Cidr>,
    /// Further subnets of the network, on the same link.
    #[serde(default)]
    pub(crate) near: Vec<Cidr>,
    /// Bytes.
    pub(crate) mtu: u32,
    pub(crate) role: InterfaceRole,
    /// What else was wished of it.
    #[serde(default)]
    pub(crate) wish: InterfaceWish,
    /// The node has left the swarm of this overlay interface, so its address may now belong to another container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) detached: bool,
}

/// What an interface is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InterfaceRole {
    /// The host's bridge: the way out when there is no other.
    Bridge { gateway: IpAddr },
    /// A bridge of the user's: the way out when there is no other, unless it is internal.
    Local {
        gateway: IpAddr,
        internal: bool,
        isolated: bool,
        /// The gateway of IPv6 beside one of IPv4.
        #[serde(default)]
        beside: Option<IpAddr>,
    },
    /// An interface of the host's, shared: the way out, by the gateways on the network outside, when there is no other.
    Shared { sharing: LinkSharing, gateways: Vec<IpAddr> },
    /// The routing mesh: the way out.
    Ingress {
        gateway: IpAddr,
        subnet: Cidr,
        metric: u32,
        /// Rules of the namespace itself have answers go to the host that asked; no program of the host's does.
        #[serde(alias = "keeps_clients")]
        recalls_hosts: bool,
    },
    /// Other containers of the network.
    Overlay,
}

/// The routing table of packets that bear the ingress address.
const INGRESS_TABLE: u8 = 100;

/// The first of the routing tables of packets that bear an address on a shared interface; each has its own.
const SHARED_TABLES: u8 = 101;

/// Bits of the network part of addresses that are good on a link alone, of IPv4 and IPv6.
const LINK_LOCAL_PREFIXES: [u8; 2] = [16, 64];

/// Loopback is 1, so interfaces count from here.
const FIRST_INDEX: u32 = 2;

impl EndpointPlace {
    /// An address at which the container reaches its host.
    pub(crate) fn host_address(&self) -> Option<IpAddr> {
        self.interfaces.iter().filter(|one| !one.is_shared()).flat_map(Interface::gateways).next()
    }

    /// The interface that carries the default route, and through which host ports are answered.
    pub(crate) fn primary(&self) -> Option<&Interface> {
        let has = |wanted: fn(&InterfaceRole) -> bool| self.interfaces.iter().find(|one| wanted(&one.role));
        has(|role| matches!(role, InterfaceRole::Ingress { .. }))
            .or_else(|| has(|role| matches!(role, InterfaceRole::Bridge { .. })))
            .or_else(|| has(|role| matches!(role, InterfaceRole::Local { internal: false, .. })))
            .or_else(|| has(|role| matches!(role, InterfaceRole::Shared { .. })))
    }
}

/// Makes a container's namespace and interfaces.
pub(crate) fn endpoint_plan(place: &EndpointPlace) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    plan.host(Step::Namespace { path: place.namespace.clone() });
    for interface in &place.interfaces {
        plan.host(interface.made());
    }
    for interface in &place.interfaces {
        interface.host_steps(&mut plan);
        interface.container_steps(&mut plan);
        if place.primary() == Some(interface) {
            interface.lead_out(&mut plan);
        }
    }
    for interface in place.interfaces.iter().filter(|interface| !interface.is_shared()) {
        plan.host(Step::PortAwaited { name: interface.link.clone() });
    }
    plan
}

/// Removes a container's interfaces and namespace.
pub(crate) fn endpoint_removal(place: &EndpointPlace) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    for interface in &place.interfaces {
        interface.host_removal(&mut plan);
        plan.host(if interface.is_shared() {
            Step::ShareEnded { namespace: place.namespace.clone(), inside: interface.name() }
        } else {
            Step::PortRetired { name: interface.link.clone() }
        });
    }
    plan.host(Step::NamespaceRemoved { path: place.namespace.clone() });
    plan
}

/// Adds an interface to a namespace that stands. `place` has it already, wherever in its list.
pub(crate) fn interface_plan(place: &EndpointPlace, interface: &Interface) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    plan.host(Step::Entered { path: place.namespace.clone() });
    plan.host(interface.made());
    interface.host_steps(&mut plan);
    interface.container_steps(&mut plan);
    if !interface.is_shared() {
        plan.host(Step::PortAwaited { name: interface.link.clone() });
    }
    way_out(&mut plan, place);
    plan
}

/// Takes an interface away from a namespace that stands. `place` has it no longer.
pub(crate) fn interface_removal(place: &EndpointPlace, interface: &Interface) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    plan.host(Step::Entered { path: place.namespace.clone() });
    interface.host_removal(&mut plan);
    if interface.is_shared() {
        plan.container(Step::LinkRemoved { name: interface.name() });
    } else {
        plan.host(Step::LinkRemoved { name: interface.link.clone() });
    }
    way_out(&mut plan, place);
    plan
}

/// Gives a namespace that stands the rules that no program of the host's makes up for any longer.
pub(crate) fn recall_plan(place: &EndpointPlace) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    plan.host(Step::Entered { path: place.namespace.clone() });
    let ingress = place.interfaces.iter().filter(|one| matches!(one.role, InterfaceRole::Ingress { .. }));
    ingress.for_each(|interface| interface.recall_hosts(&mut plan));
    plan
}

/// The default route goes where it should now.
fn way_out(plan: &mut NetworkPlan, place: &EndpointPlace) {
    if let Some(primary) = place.primary() {
        primary.lead_out(plan);
    }
}

impl Interface {
    /// Its number inside; the last letter of the link's name says it.
    pub(crate) fn position(&self) -> u32 {
        POSITIONS.iter().position(|letter| self.link.as_bytes().last() == Some(letter)).unwrap_or_default() as u32
    }

    /// What it is called inside.
    pub(crate) fn name(&self) -> String {
        self.wish.name.clone().unwrap_or_else(|| format!("eth{}", self.position()))
    }

    fn is_shared(&self) -> bool {
        matches!(self.role, InterfaceRole::Shared { .. })
    }

    fn made(&self) -> Step {
        let (inside, index, mtu) = (self.name(), FIRST_INDEX + self.position(), self.mtu);
        if let InterfaceRole::Shared { sharing, .. } = self.role {
            let mac = matches!(sharing, LinkSharing::Macvlan(_)).then(|| self.mac());
            return Step::Share { parent: self.bridge.clone(), sharing, inside, index, mac, mtu };
        }
        let (name, bridge, port) = (self.link.clone(), self.bridge.clone(), self.port());
        Step::Pair { name, bridge, port, inside, index, mac: self.mac(), mtu }
    }

    /// The step that attaches the host's end to its bridge and sets its port options.
    pub(crate) fn bridge_port(&self) -> Step {
        Step::Join { name: self.link.clone(), bridge: self.bridge.clone(), port: self.port() }
    }

    /// What keeps it on its bridge, once it is made; nothing for an interface of the host's that it shares.
    pub(crate) fn standing(&self) -> NetworkPlan {
        let mut plan = NetworkPlan::default();
        if !self.is_shared() {
            plan.host(self.bridge_port());
            plan.host(Step::LinkUp { name: self.link.clone() });
            self.host_steps(&mut plan);
        }
        plan
    }

    /// What its container must show to be reached by it.
    pub(crate) fn standing_inside(&self) -> impl Iterator<Item = Step> {
        let addresses = self.addresses().map(|address| Step::Address { link: self.name(), address });
        std::iter::once(Step::LinkUp { name: self.name() }).chain(addresses)
    }

    /// Its addresses, of one family or both.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = Cidr> {
        std::iter::once(self.address).chain(self.beside)
    }

    /// The way out goes here.
    fn lead_out(&self, plan: &mut NetworkPlan) {
        for gateway in self.gateways() {
            plan.container(Step::Route(self.way_by(gateway, Route::MAIN)));
        }
    }

    /// The default route of the gateway's family.
    fn way_by(&self, gateway: IpAddr, table: u8) -> Route {
        let way = Route::default_by(gateway, &self.name(), table);
        let is_routed = matches!(self.role, InterfaceRole::Shared { sharing, .. } if sharing.is_routed());
        // Where the interface routes, nobody answers who has an address.
        if is_routed { Route { gateway: None, ..way } } else { way }
    }

    fn host_removal(&self, plan: &mut NetworkPlan) {
        for route in self.host_routes() {
            let address = route.destination.address;
            plan.host(Step::RouteRemoved(route));
            plan.host(Step::NeighbourRemoved { link: self.bridge.clone(), address });
        }
    }

    fn port(&self) -> Port {
        match self.role {
            InterfaceRole::Local { isolated: true, .. } => Port::Isolated,
            InterfaceRole::Bridge { .. } if self.wish.apart => Port::Apart,
            InterfaceRole::Bridge { .. } | InterfaceRole::Local { .. } | InterfaceRole::Shared { .. } => Port::Learning,
            InterfaceRole::Ingress { .. } | InterfaceRole::Overlay => Port::Stated,
        }
    }

    /// The gateway in each family that the interface has.
    fn gateways(&self) -> Vec<IpAddr> {
        match &self.role {
            // Their addresses go together as its own do.
            InterfaceRole::Bridge { gateway } | InterfaceRole::Ingress { gateway, .. } => {
                let beside = self.beside.and_then(|own| own.ending_as(*gateway));
                std::iter::once(*gateway).chain(beside.map(|cidr| cidr.address)).collect()
            }
            InterfaceRole::Local { gateway, internal: false, beside, .. } => {
                std::iter::once(*gateway).chain(*beside).collect()
            }
            InterfaceRole::Shared { gateways, .. } => gateways.clone(),
            InterfaceRole::Overlay | InterfaceRole::Local { .. } => Vec::new(),
        }
    }

    fn mac(&self) -> MacAddress {
        self.wish.mac.unwrap_or_else(|| MacAddress::of(self.address.address))
    }

    /// The host's ways to a task on the ingress network: exact, so that they hold beside other daemons' routes.
    fn host_routes(&self) -> Vec<Route> {
        let InterfaceRole::Ingress { metric, .. } = self.role else { return Vec::new() };
        let route = |address: Cidr| {
            let destination = Cidr::host(address.address);
            Route { metric: Some(metric), ..Route::on_link(destination, &self.bridge) }
        };
        self.addresses().map(route).collect()
    }

    fn host_steps(&self, plan: &mut NetworkPlan) {
        if self.port() == Port::Stated {
            plan.host(Step::Forward { link: self.link.clone(), mac: self.mac() });
        }
        for route in self.host_routes() {
            let (link, address) = (self.bridge.clone(), route.destination.address);
            plan.host(Step::Neighbour { link, address, mac: self.mac() });
            plan.host(Step::Route(route));
        }
    }

    fn container_steps(&self, plan: &mut NetworkPlan) {
        let name = &self.name();
        for setting in &self.wish.settings {
            plan.container(Step::SettingInside { path: setting.path(name), value: setting.value.clone() });
        }
        plan.container(Step::LinkUp { name: name.clone() });
        let further = self.wish.further.iter().map(|address| Cidr {
            address: *address,
            prefix: if address.is_ipv4() { LINK_LOCAL_PREFIXES[0] } else { LINK_LOCAL_PREFIXES[1] },
        });
        for address in self.addresses().chain(further) {
            plan.container(Step::Address { link: name.clone(), address });
        }
        for near in &self.near {
            plan.container(Step::Route(Route::on_link(near.network(), name)));
        }
        match self.role {
            InterfaceRole::Ingress { subnet, recalls_hosts, .. } => {
                self.answer_hosts(plan, subnet);
                if recalls_hosts {
                    self.recall_hosts(plan);
                }
            }
            InterfaceRole::Shared { .. } => self.answer_outside(plan),
            _ => {}
        }
    }

    /// Who is asked by its address on a shared interface answers there, even when the way out goes elsewhere.
    fn answer_outside(&self, plan: &mut NetworkPlan) {
        let table = SHARED_TABLES + self.position() as u8;
        for gateway in self.gateways() {
            let own = self.addresses().find(|own| own.address.is_ipv4() == gateway.is_ipv4());
            let Some(own) = own else { continue };
            plan.container(Step::Route(Route { table, ..Route::on_link(own.network(), &self.name()) }));
            plan.container(Step::Route(self.way_by(gateway, table)));
            plan.container(Step::SourceRule { source: own.address, table });
        }
    }

    /// Who is asked through the routing mesh answers the host that asked.
    fn answer_hosts(&self, plan: &mut NetworkPlan, subnet: Cidr) {
        let name = &self.name();
        let subnets = std::iter::once(subnet).chain(self.beside);
        for ((gateway, subnet), own) in self.gateways().into_iter().zip(subnets).zip(self.addresses()) {
            let (link, mac) = (name.clone(), MacAddress::of(gateway));
            plan.container(Step::Neighbour { link, address: gateway, mac });
            // Packets that bear the ingress address leave here even when their receiver seems to be on another interface:
            // hosts choose the bridge's subnet each for itself, and it may be the client's.
            let near = Route { table: INGRESS_TABLE, ..Route::on_link(subnet.network(), name) };
            plan.container(Step::Route(near));
            plan.container(Step::Route(Route::default_by(gateway, name, INGRESS_TABLE)));
            plan.container(Step::SourceRule { source: own.address, table: INGRESS_TABLE });
        }
    }

    fn recall_hosts(&self, plan: &mut NetworkPlan) {
        for transaction in container_rules(&self.name(), self.addresses().zip(self.gateways())) {
            plan.container(Step::Firewall(transaction));
        }
    }
}
