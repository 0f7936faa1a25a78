//! Containers' namespaces: made, removed, taken over after a restart.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::Cidr;

use super::start::link_names;
use super::{Actor, ipv4};
use crate::config::Tag;
use crate::executor::is_namespace;
use crate::limits::{ATTACHMENTS_MAX, CONTAINER_ID_LENGTH_MAX};
use crate::plan::{
    EndpointPlace, Interface, InterfaceRole, Leftovers, endpoint_plan, endpoint_removal, network_removal, recall_plan,
    sweep_plan,
};
use crate::ports::{self, HeldPort};
use crate::state::PlacedEndpoint;
use crate::subnet::next_in_range;
use crate::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, HostPort, InterfaceWish, NetworkError, NetworkKind,
    NetworkScope, Workarounds,
};

impl Actor {
    pub(super) fn create_endpoint(
        &mut self,
        scope: NetworkScope,
        request: EndpointRequest,
    ) -> Result<Endpoint, NetworkError> {
        check(&request)?;
        let passing = request.passing.clone();
        let carried = passing.into_iter().try_for_each(|network| self.ensure_local(scope, network).map(drop));
        let made = carried.and_then(|()| self.make_endpoint(scope, request));
        if made.is_err() {
            self.release_locals()?;
        }
        made
    }

    fn make_endpoint(&mut self, scope: NetworkScope, request: EndpointRequest) -> Result<Endpoint, NetworkError> {
        if let Some(known) = self.endpoints.get(&request.container_id) {
            if known.request != request {
                return Err(NetworkError::Invalid {
                    field: "container id",
                    value: request.container_id,
                    remedy: "its endpoint stands with other attachments or ports: remove it first",
                });
            }
            if stands(known) {
                return Ok(known.endpoint.clone());
            }
            self.remove_endpoint(&request.container_id)?;
        }
        let place = self.place_endpoint(scope, &request)?;
        let (host_ports, held) = self.hold_ports(scope, &request, &place)?;
        let placed = PlacedEndpoint {
            endpoint: Endpoint {
                netns_path: place.namespace.clone(),
                addresses: place.interfaces.iter().map(|one| (one.network, one.address)).collect(),
                beside: place.interfaces.iter().filter_map(|one| Some((one.network, one.beside?))).collect(),
                host_ports,
                nameservers: request.nameservers.clone(),
                links: place.interfaces.iter().map(|one| one.link.clone()).collect(),
                closed: place.primary().is_none(),
                host: place.host_address(),
            },
            request,
            place,
            complete: false,
            scope,
        };
        let container = placed.request.container_id.clone();
        self.save_endpoint(&placed)?;
        let plan = endpoint_plan(&placed.place);
        let endpoint = placed.endpoint.clone();
        self.endpoints.insert(container.clone(), placed);
        self.held_ports.insert(container.clone(), held);
        let made = self.executor.perform(&plan);
        let made = if endpoint.host_ports.is_empty() {
            made
        } else {
            made.and_then(|()| self.data_path(scope)?.update_rules())
        };
        match made.and_then(|()| self.complete_endpoint(&container)) {
            Ok(()) => Ok(endpoint),
            Err(error) => {
                if let Err(left) = self.remove_endpoint(&container) {
                    tracing::warn!(
                        container,
                        error = &left as &dyn std::error::Error,
                        "could not remove a half-made endpoint"
                    );
                }
                Err(error)
            }
        }
    }

    /// Writes down that the kernel has all of an endpoint: a daemon that died before would not believe it.
    fn complete_endpoint(&mut self, container: &str) -> Result<(), NetworkError> {
        let Some(placed) = self.endpoints.get_mut(container) else { return Ok(()) };
        placed.complete = true;
        self.save_endpoint(&self.endpoints[container])?;
        self.update_relays()
    }

    pub(super) fn remove_endpoint(&mut self, container: &str) -> Result<(), NetworkError> {
        let Some(known) = self.endpoints.remove(container) else { return Ok(()) };
        self.held_ports.remove(container);
        let mut path = self.data_path(known.scope)?;
        path.forget_names(container);
        let rules = if known.endpoint.host_ports.is_empty() { Ok(()) } else { path.update_rules() };
        let removed = rules.and_then(|()| self.executor.perform(&endpoint_removal(&known.place)));
        if let Err(error) = removed {
            // Still known, so that the next try finds it.
            self.endpoints.insert(container.to_owned(), known);
            return Err(error);
        }
        self.update_relays()?;
        self.data_path(known.scope)?.forget_connections(known.place.interfaces.iter().map(|one| one.address.address));
        self.scope(known.scope)?.files.remove_endpoint(container)?;
        self.release_locals()
    }

    pub(super) fn adopt(
        &mut self,
        scope: NetworkScope,
        kept: &[String],
    ) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        let unwanted: Vec<String> = self
            .endpoints
            .iter()
            .filter(|(id, placed)| placed.scope == scope && (!kept.contains(id) || !stands(placed)))
            .map(|(id, _)| id.clone())
            .collect();
        for container in unwanted {
            self.remove_endpoint(&container)?;
        }
        self.release_locals()?;
        self.sweep(scope)?;
        let mut path = self.data_path(scope)?;
        path.sweep_names();
        Ok(path.endpoints().map(|placed| (placed.request.container_id.clone(), placed.endpoint.clone())).collect())
    }

    /// Removes a scope with all its networks, endpoints, kernel objects and files. Returns the endpoints' container IDs.
    /// The scope is closed even if a step fails, because nothing retries and drift repair would restore what is left.
    pub(super) fn teardown(&mut self, scope: NetworkScope) -> Result<Vec<String>, NetworkError> {
        let removed = self.remove_scope_objects(scope);
        self.close(scope);
        if scope == NetworkScope::Local {
            return removed;
        }
        let detached = self.detach_overlay_interfaces();
        let cleared = self.each_path(|path| path.set_names(&[]).and_then(|()| path.update_rules()));
        removed.and_then(|containers| detached.and(cleared).map(|_| containers))
    }

    /// Marks the overlay interfaces of all remaining endpoints as detached, even if saving one of them fails.
    fn detach_overlay_interfaces(&mut self) -> Result<(), NetworkError> {
        for interface in self.endpoints.values_mut().flat_map(|placed| &mut placed.place.interfaces) {
            interface.detached = matches!(interface.network, AttachmentNetwork::Overlay(_));
        }
        self.endpoints
            .values()
            .filter(|placed| placed.is_on_overlay())
            .try_for_each(|placed| self.save_endpoint(placed))
    }

    fn remove_scope_objects(&mut self, scope: NetworkScope) -> Result<Vec<String>, NetworkError> {
        let path = self.data_path(scope)?;
        let containers: Vec<String> = path.endpoints().map(|placed| placed.request.container_id.clone()).collect();
        let locals: Vec<_> = path.locals().map(|local| local.wish.id).collect();
        containers.iter().try_for_each(|container| self.remove_endpoint(container))?;
        locals.into_iter().try_for_each(|id| self.remove_local(id))?;
        if scope == NetworkScope::Swarm {
            for network in std::mem::take(&mut self.networks).into_values() {
                self.executor.perform(&network_removal(&network))?;
            }
            self.release_tunnel()?;
            self.remove_keys()?;
            self.work_around(Workarounds::default())?;
        }
        let mut path = self.data_path(scope)?;
        path.remove_mesh();
        path.remove_table()?;
        path.remove_names()?;
        let bridge = Leftovers { links: vec![path.bridge.name.clone()], ..Leftovers::default() };
        self.sweep(scope)?;
        self.executor.perform(&sweep_plan(&bridge))?;
        self.scope(scope)?.files.remove_all()?;
        Ok(containers)
    }

    /// Whether containers themselves must remember which host sent a client's packets: programs do it for them.
    fn namespaces_recall_hosts(&self) -> bool {
        self.scope(NetworkScope::Swarm).is_ok_and(|swarm| swarm.keeps_clients && !swarm.mesh.has_programs())
    }

    /// Gives endpoints of a former run what its programs made up for, where there are none now.
    pub(super) fn restore_recall(&mut self) -> Result<(), NetworkError> {
        let swarm = self.scopes.get(&NetworkScope::Swarm).filter(|_| self.namespaces_recall_hosts());
        let Some(swarm) = swarm else { return Ok(()) };
        for placed in self.endpoints.values_mut().filter(|placed| stands(placed)) {
            let roles = placed.place.interfaces.iter_mut().map(|one| &mut one.role);
            let lacking = roles.filter_map(|role| match role {
                InterfaceRole::Ingress { recalls_hosts: recalls @ false, .. } => Some(recalls),
                _ => None,
            });
            let lacking: Vec<&mut bool> = lacking.collect();
            if !lacking.is_empty() {
                lacking.into_iter().for_each(|recalls| *recalls = true);
                self.executor.perform(&recall_plan(&placed.place))?;
                swarm.files.save_endpoint(placed)?;
            }
        }
        Ok(())
    }

    /// Holds the ports of endpoints of a former run again.
    pub(super) fn restore_ports(&mut self, scope: NetworkScope) {
        for (container, placed) in self.endpoints.iter_mut().filter(|(_, placed)| placed.scope == scope) {
            for port in &mut placed.endpoint.host_ports {
                match ports::hold(port) {
                    Ok(held) => self.held_ports.entry(container.clone()).or_default().push(held),
                    Err(error) => {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(container, error, "a host port was taken while the daemon was away");
                    }
                }
            }
        }
    }

    /// Removes links and namespace files of a scope that nothing names.
    fn sweep(&mut self, scope: NetworkScope) -> Result<(), NetworkError> {
        let state = self.scope(scope)?;
        let (tag, namespaces) = (state.tag, state.files.namespace_files()?);
        let mut named = BTreeSet::from([state.bridge.name.clone()]);
        named.extend(self.tunnel.is_up().then(|| self.tag.tunnel()));
        for network in self.networks.values() {
            named.extend(network.tunnel.iter().chain([&network.bridge]).cloned());
        }
        named.extend(self.locals.networks.values().map(|local| local.bridge.clone()));
        let mut files = BTreeSet::new();
        for placed in self.endpoints.values() {
            files.insert(placed.place.namespace.clone());
            named.extend(placed.place.interfaces.iter().map(|one| one.link.clone()));
        }
        self.executor.wait_for_retired()?;
        let links = link_names(&mut self.executor)?;
        let unnamed = links.into_iter().filter(|name| tag.owns_link(name) && !named.contains(name));
        let (ports, links) = unnamed.partition(|name| tag.endpoint_number(name).is_some());
        let leftovers = Leftovers {
            ports,
            links,
            namespaces: namespaces.into_iter().filter(|file| !files.contains(file)).collect(),
        };
        self.executor.perform(&sweep_plan(&leftovers))?;
        self.executor.wait_for_retired()
    }

    fn place_endpoint(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
    ) -> Result<EndpointPlace, NetworkError> {
        let mut interfaces = Vec::new();
        let tag = self.scope(scope)?.tag;
        let number = self.next_number(tag);
        for (position, attachment) in request.attachments.iter().enumerate() {
            let link = tag.endpoint_link(number, position);
            interfaces.push(match attachment.network {
                AttachmentNetwork::Bridge => self.bridge_interface(scope, attachment, link)?,
                AttachmentNetwork::Overlay(_) => self.overlay_interface(attachment, link)?,
                AttachmentNetwork::Local(_) => self.local_interface(attachment, link)?,
            });
        }
        check_interfaces(&interfaces)?;
        Ok(EndpointPlace { namespace: self.scope(scope)?.files.namespace(&request.container_id), interfaces })
    }

    /// A number for links' names that is not in use. Numbers come back late, after links that were retired are deleted.
    pub(super) fn next_number(&mut self, tag: Tag) -> u32 {
        let mut living = BTreeSet::new();
        for interface in self.endpoints.values().flat_map(|placed| &placed.place.interfaces) {
            living.extend(tag.endpoint_number(&interface.link));
        }
        loop {
            self.last_number = self.last_number.wrapping_add(1) & 0xff_ffff;
            if !living.contains(&self.last_number) {
                return self.last_number;
            }
        }
    }

    pub(super) fn bridge_interface(
        &mut self,
        scope: NetworkScope,
        attachment: &Attachment,
        link: String,
    ) -> Result<Interface, NetworkError> {
        let mut taken = self.addresses_on(AttachmentNetwork::Bridge);
        let bridge = &mut self.scopes.get_mut(&scope).ok_or(NetworkError::ScopeClosed(scope))?.bridge;
        let address = match attachment.address {
            Some(address) => address,
            None => {
                taken.insert(bridge.gateway.address);
                let next = next_in_range(bridge.subnet, None, &taken, bridge.last)
                    .ok_or(NetworkError::AddressesExhausted(bridge.subnet))?;
                bridge.last = Some(next);
                Cidr { address: next, prefix: bridge.subnet.prefix }
            }
        };
        let apart = attachment.wish.apart || !self.config.bridges.inter_container;
        Ok(Interface {
            network: attachment.network,
            link,
            bridge: bridge.name.clone(),
            address,
            beside: bridge.beside.and_then(|own| own.ending_as(address.address)),
            near: Vec::new(),
            mtu: bridge.mtu,
            role: InterfaceRole::Bridge { gateway: bridge.gateway.address },
            wish: InterfaceWish { apart, ..attachment.wish.clone() },
            detached: false,
        })
    }

    pub(super) fn overlay_interface(&self, attachment: &Attachment, link: String) -> Result<Interface, NetworkError> {
        let AttachmentNetwork::Overlay(id) = attachment.network else { return Err(NetworkError::Stopped) };
        let network = self.networks.get(&id).ok_or(NetworkError::UnknownNetwork(id))?;
        let own_subnet = |address: &Cidr| network.wish.subnets().find(|subnet| subnet.contains(address.address));
        let address = attachment.address.filter(|address| own_subnet(address).is_some());
        let address = address.ok_or_else(|| NetworkError::Invalid {
            field: "attachment address",
            value: attachment.address.map_or_else(|| "none".to_owned(), |address| address.to_string()),
            remedy: "give an address of the network's subnet",
        })?;
        let role = match (network.wish.kind, network.wish.node_address) {
            (NetworkKind::Ingress, Some(gateway)) => {
                let recalls_hosts = self.namespaces_recall_hosts();
                InterfaceRole::Ingress { gateway, subnet: network.wish.subnet, metric: network.metric, recalls_hosts }
            }
            _ => InterfaceRole::Overlay,
        };
        let (bridge, mtu) = (network.bridge.clone(), network.mtu);
        let subnets: Vec<Cidr> = network.wish.subnets().collect();
        let (beside, near) = surroundings(address.address, &subnets);
        let (network, wish) = (attachment.network, attachment.wish.clone());
        Ok(Interface { network, link, bridge, address, beside, near, mtu, role, wish, detached: false })
    }

    fn hold_ports(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
        place: &EndpointPlace,
    ) -> Result<(Vec<HostPort>, Vec<HeldPort>), NetworkError> {
        let is_on_bridge = place.primary().is_some_and(|primary| primary.network == AttachmentNetwork::Bridge);
        let default_ip =
            self.config.bridges.default_host_ip.filter(|_| is_on_bridge && !request.uses_bridge_as_gateway());
        let mut ports = request.host_ports.clone();
        let mut held = Vec::new();
        for port in &mut ports {
            port.host_ip = port.host_ip.or(default_ip).filter(|address| !address.is_unspecified());
            if let Some(holder) = self.container_with(port) {
                let (port, protocol) = (port.published, port.protocol);
                return Err(NetworkError::PortTaken { port, protocol, holder: format!("container {holder}") });
            }
            // A service that publishes it is about to go, or the managers would not have given it to one container.
            self.data_path(scope)?.fronts.release((port.protocol, port.published));
            held.push(ports::hold(port)?);
        }
        Ok((ports, held))
    }

    /// The container that has a port of the host, on an address that meets this one.
    fn container_with(&self, wanted: &HostPort) -> Option<&str> {
        self.endpoints.values().find_map(|placed| {
            let taken = placed.endpoint.host_ports.iter().any(|port| {
                wanted.published != 0
                    && (port.protocol, port.published) == (wanted.protocol, wanted.published)
                    && (port.host_ip.is_none() || wanted.host_ip.is_none() || port.host_ip == wanted.host_ip)
            });
            taken.then_some(placed.request.container_id.as_str())
        })
    }
}

/// What goes with an address on a network of these subnets: the IPv6 address beside it, and the subnets that neither is of.
fn surroundings(given: IpAddr, subnets: &[Cidr]) -> (Option<Cidr>, Vec<Cidr>) {
    let beside = Cidr::beside(given, subnets.iter().copied());
    let is_own = |subnet: &Cidr| subnet.contains(given) || beside.is_some_and(|it| subnet.contains(it.address));
    (beside, subnets.iter().copied().filter(|subnet| !is_own(subnet)).collect())
}

/// Interfaces of one container have different names, and subnets that don't meet.
pub(super) fn check_interfaces(interfaces: &[Interface]) -> Result<(), NetworkError> {
    for (position, one) in interfaces.iter().enumerate() {
        let before = interfaces[..position].iter().flat_map(Interface::addresses);
        let mut pairs = before.flat_map(|other| one.addresses().map(move |own| (own.network(), other.network())));
        if let Some((own, other)) = pairs.find(|(own, other)| own.overlaps(other)) {
            return Err(NetworkError::Invalid {
                field: "network subnet",
                value: format!("{own} beside {other}"),
                remedy: "they overlap, and the container is on both; one may be the host's bridge that leads out: make the network anew with another --subnet",
            });
        }
    }
    let mut seen = BTreeSet::new();
    match interfaces.iter().map(Interface::name).find(|name| !seen.insert(name.clone())) {
        None => Ok(()),
        Some(twice) => Err(NetworkError::Invalid {
            field: "interface name",
            value: twice,
            remedy: "another interface of the container has it: choose another",
        }),
    }
}

fn check(request: &EndpointRequest) -> Result<(), NetworkError> {
    let id = &request.container_id;
    let named = !id.is_empty() && id.len() <= CONTAINER_ID_LENGTH_MAX && !id.starts_with('.');
    if !named || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        return Err(NetworkError::Invalid {
            field: "container id",
            value: id.clone(),
            remedy: "give 1 to 128 letters, digits, dots, dashes or underscores",
        });
    }
    if request.attachments.len() > ATTACHMENTS_MAX {
        return Err(NetworkError::Invalid {
            field: "attachments",
            value: request.attachments.len().to_string(),
            remedy: "give at most 62 networks",
        });
    }
    for attachment in request.attachments.iter().filter(|one| one.network == AttachmentNetwork::Bridge) {
        attachment.address.map_or(Ok(Ipv4Addr::UNSPECIFIED), |address| ipv4("attachment address", address.address))?;
    }
    for port in &request.host_ports {
        if port.target == 0 {
            return Err(NetworkError::Invalid {
                field: "target port",
                value: "0".to_owned(),
                remedy: "give the container's port, 1 to 65535",
            });
        }
    }
    Ok(())
}

/// Whether an endpoint was finished, and its namespace is mounted on its file: both end with a reboot.
fn stands(placed: &PlacedEndpoint) -> bool {
    placed.complete && is_namespace(&placed.endpoint.netns_path)
}
