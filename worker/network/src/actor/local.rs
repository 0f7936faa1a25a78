//! Networks of this host's own, and interfaces that containers get and lose while they run. Leaves shared interfaces of
//! the host to `sharing`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::bridge_address::subnet_from_pools;
use super::endpoints::check_interfaces;
use super::start::{kernel, link_names};
use super::{Actor, DataPath};
use crate::config::NetworkScope;
use crate::executor::knows_ipv6;
use crate::firewall::LocalRange;
use crate::limits::{ATTACHMENTS_MAX, IPV6_MTU, LOCAL_NETWORKS_MAX};
use crate::plan::{
    Interface, InterfaceRole, PlacedLocal, interface_plan, interface_removal, local_plan, local_removal,
};
use crate::subnet::next_in_range;
use crate::{Attachment, AttachmentNetwork, Endpoint, LocalMedium, LocalNetwork, LocalSubnet, NetworkError};

/// The bridges of this host's own.
#[derive(Debug, Default)]
pub(super) struct Locals {
    pub(super) networks: BTreeMap<NetworkId, PlacedLocal>,
    /// The last address given out on each, of IPv4 and not.
    last: BTreeMap<(NetworkId, bool), IpAddr>,
}

impl Locals {
    pub(super) fn in_scope(&self, scope: NetworkScope) -> impl Iterator<Item = &PlacedLocal> {
        self.networks.values().filter(move |local| local.scope == scope)
    }
}

impl Actor {
    pub(super) fn free_subnet(
        &mut self,
        scope: NetworkScope,
        ipv4: bool,
        mut taken: Vec<Cidr>,
    ) -> Result<Cidr, NetworkError> {
        taken.extend(self.local_subnets(scope, None));
        subnet_from_pools(&self.config.bridges, &mut self.executor, ipv4, taken)
    }

    pub(super) fn ensure_local(&mut self, scope: NetworkScope, wish: LocalNetwork) -> Result<String, NetworkError> {
        self.scope(scope)?;
        self.check_local(scope, &wish)?;
        if wish.medium == LocalMedium::Bridge && !self.locals.networks.contains_key(&wish.id) {
            // Read from the kernel, because the swarm scope may not be open yet.
            for taken in self.executor.routes.mesh_subnets().map_err(kernel("list routes"))? {
                if let Some(part) = wish.subnets().find(|part| part.subnet.overlaps(&taken)) {
                    return Err(NetworkError::Overlap { wanted: part.subnet, taken });
                }
            }
        }
        let present = link_names(&mut self.executor)?;
        let id = wish.id;
        let placed = self.place_local(scope, wish, &present)?;
        let bridge = placed.bridge.clone();
        let known = self.locals.networks.insert(id, placed.clone());
        let stands = present.contains(&bridge);
        if known.as_ref() == Some(&placed) && stands {
            return Ok(bridge);
        }
        let made = self.save_networks().and_then(|()| {
            self.executor.perform(&local_plan(&placed, &present))?;
            self.try_sharing(&placed)?;
            let mut path = self.data_path(scope)?;
            path.update_rules()?;
            path.update_links()
        });
        if let Err(error) = made {
            self.forget_local(id)?;
            return Err(error);
        }
        Ok(bridge)
    }

    fn forget_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        self.hand_on_vlan(id);
        if let Some(known) = self.locals.networks.get(&id) {
            self.executor.perform(&local_removal(known))?;
        }
        self.locals.networks.remove(&id);
        self.locals.last.retain(|(network, _), _| *network != id);
        self.save_networks()
    }

    pub(super) fn remove_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(scope) = self.locals.networks.get(&id).map(|local| local.scope) else { return Ok(()) };
        let is_on = |one: &Interface| one.network == AttachmentNetwork::Local(id);
        if let Some(user) = self.endpoints.values().find(|placed| placed.place.interfaces.iter().any(is_on)) {
            return Err(NetworkError::Attached { network: id, container: user.request.container_id.clone() });
        }
        self.forget_local(id)?;
        self.data_path(scope)?.update_rules()
    }

    pub(super) fn connect(&mut self, container: &str, attachment: Attachment) -> Result<Endpoint, NetworkError> {
        let unknown = || NetworkError::UnknownEndpoint(container.to_owned());
        let mut placed = self.endpoints.get(container).cloned().ok_or_else(unknown)?;
        let network = attachment.network;
        if placed.place.interfaces.iter().any(|one| one.network == network) {
            return Err(already(container, network, true));
        }
        let position = free_position(&placed.place.interfaces)?;
        let scope = placed.scope;
        let tag = self.scope(scope)?.tag;
        let number = self.next_number(tag);
        let link = tag.endpoint_link(number, position);
        let interface = match network {
            AttachmentNetwork::Local(_) => self.local_interface(&attachment, link)?,
            AttachmentNetwork::Bridge => self.bridge_interface(scope, &attachment, link)?,
            AttachmentNetwork::Overlay(_) => self.overlay_interface(&attachment, link)?,
        };
        placed.place.interfaces.push(interface.clone());
        check_interfaces(&placed.place.interfaces)?;
        placed.endpoint.addresses.push((network, interface.address));
        placed.endpoint.beside.extend(interface.beside.map(|address| (network, address)));
        placed.endpoint.links.push(interface.link.clone());
        placed.endpoint.closed = placed.place.primary().is_none();
        placed.request.attachments.push(attachment);
        self.save_endpoint(&placed)?;
        let endpoint = placed.endpoint.clone();
        let plan = interface_plan(&placed.place, &interface);
        self.endpoints.insert(container.to_owned(), placed);
        let made = self.executor.perform(&plan).and_then(|()| self.data_path(scope)?.update_rules());
        if let Err(error) = made.and_then(|()| self.update_relays()) {
            self.disconnect(container, network)?;
            return Err(error);
        }
        Ok(endpoint)
    }

    pub(super) fn disconnect(&mut self, container: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        let unknown = || NetworkError::UnknownEndpoint(container.to_owned());
        let mut placed = self.endpoints.get(container).cloned().ok_or_else(unknown)?;
        let at = placed.place.interfaces.iter().position(|one| one.network == network);
        let interface = at.map(|at| placed.place.interfaces.remove(at));
        let interface = interface.ok_or_else(|| already(container, network, false))?;
        placed.endpoint.addresses.retain(|(one, _)| *one != network);
        placed.endpoint.beside.retain(|(one, _)| *one != network);
        placed.endpoint.links.retain(|link| *link != interface.link);
        placed.endpoint.closed = placed.place.primary().is_none();
        placed.request.attachments.retain(|one| one.network != network);
        self.executor.perform(&interface_removal(&placed.place, &interface))?;
        self.save_endpoint(&placed)?;
        let (scope, endpoint) = (placed.scope, placed.endpoint.clone());
        self.endpoints.insert(container.to_owned(), placed);
        self.update_relays()?;
        let mut path = self.data_path(scope)?;
        path.update_rules()?;
        path.forget_connections([interface.address.address]);
        Ok(endpoint)
    }

    /// An interface on a local network, at an address of its own in each family that the network has.
    pub(super) fn local_interface(&mut self, attachment: &Attachment, link: String) -> Result<Interface, NetworkError> {
        let AttachmentNetwork::Local(id) = attachment.network else { return Err(NetworkError::Stopped) };
        let local = self.locals.networks.get(&id).ok_or(NetworkError::UnknownNetwork(id))?.clone();
        let PlacedLocal { wish, bridge, mtu, .. } = local;
        let mut taken = self.addresses_on(attachment.network);
        taken.extend(wish.subnets().map(|part| part.gateway));
        let wished: Vec<IpAddr> =
            attachment.address.map(|cidr| cidr.address).into_iter().chain(attachment.wish.beside).collect();
        if let Some(strange) = wished.iter().find(|one| !wish.subnets().any(|part| part.subnet.contains(**one))) {
            let (field, remedy) = ("attachment address", "give an address of the network's subnet");
            return Err(NetworkError::Invalid { field, value: strange.to_string(), remedy });
        }
        if let Some(held) = wished.iter().find(|one| taken.contains(one)) {
            return Err(NetworkError::AddressTaken(*held));
        }
        taken.extend(wish.reserved.iter().copied());
        let mut given = Vec::new();
        for family in [true, false] {
            let chosen = wished.iter().find(|one| one.is_ipv4() == family);
            let own = chosen.and_then(|one| wish.subnets().find(|part| part.subnet.contains(*one)));
            let Some(LocalSubnet { subnet, range, .. }) = own.or_else(|| wish.subnet_in(family)) else { continue };
            let address = match chosen {
                Some(chosen) => *chosen,
                None => {
                    let next = next_in_range(subnet, range, &taken, self.locals.last.get(&(id, family)).copied());
                    let next = next.ok_or(NetworkError::AddressesExhausted(range.unwrap_or(subnet)))?;
                    self.locals.last.insert((id, family), next);
                    next
                }
            };
            given.push(Cidr { address, prefix: subnet.prefix });
        }
        let [address, rest @ ..] = given.as_slice() else { return Err(NetworkError::UnknownNetwork(id)) };
        let (network, address, beside, near) = (attachment.network, *address, rest.first().copied(), Vec::new());
        let role = role_on(&wish, &given);
        Ok(Interface {
            network,
            link,
            bridge,
            address,
            beside,
            near,
            mtu,
            role,
            wish: attachment.wish.clone(),
            detached: false,
        })
    }

    /// Removes networks that are here only while somebody is on them.
    pub(super) fn release_locals(&mut self) -> Result<(), NetworkError> {
        let interfaces = self.endpoints.values().flat_map(|placed| &placed.place.interfaces);
        let used: BTreeSet<AttachmentNetwork> = interfaces.map(|one| one.network).collect();
        let of_swarm = self.locals.in_scope(NetworkScope::Swarm).map(|local| local.wish.id);
        let left = of_swarm.filter(|id| !used.contains(&AttachmentNetwork::Local(*id)));
        left.collect::<Vec<_>>().into_iter().try_for_each(|id| self.remove_local(id))
    }

    fn check_local(&self, scope: NetworkScope, wish: &LocalNetwork) -> Result<(), NetworkError> {
        let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
        for (position, part) in wish.subnets().enumerate() {
            check_subnet(&part)?;
            if part.subnet.address.is_ipv6() && !knows_ipv6() {
                return invalid("network subnet", part.subnet.to_string(), "this host has no IPv6: leave it out");
            }
            let mut before = wish.subnets().take(position);
            let twice = |other: LocalSubnet| other.subnet.address.is_ipv4() == part.subnet.address.is_ipv4();
            if wish.medium == LocalMedium::Bridge && before.any(twice) {
                return invalid("network subnet", part.subnet.to_string(), "a bridge has one subnet of each family");
            }
            let taken = self.local_subnets(scope, Some(wish.id)).find(|taken| taken.overlaps(&part.subnet));
            if let Some(taken) = taken {
                return Err(NetworkError::Overlap { wanted: part.subnet, taken });
            }
        }
        if let Some(mtu) = wish.mtu
            && !(576..=65_485).contains(&mtu)
        {
            return invalid("mtu", mtu.to_string(), "give 576 to 65485");
        }
        if self.locals.in_scope(scope).count() >= LOCAL_NETWORKS_MAX && !self.locals.networks.contains_key(&wish.id) {
            return invalid("local networks", LOCAL_NETWORKS_MAX.to_string(), "remove one first");
        }
        Ok(())
    }

    fn place_local(
        &mut self,
        scope: NetworkScope,
        wish: LocalNetwork,
        present: &BTreeSet<String>,
    ) -> Result<PlacedLocal, NetworkError> {
        if let LocalMedium::Shared(link) = &wish.medium {
            let link = link.clone();
            return self.place_shared(scope, wish, &link);
        }
        let state = self.scope(scope)?;
        let known = self.locals.networks.get(&wish.id).map(|known| known.bridge.clone());
        let bridge = match (known, &wish.bridge_name) {
            (Some(known), _) => known,
            (None, Some(name)) => {
                let usable = !name.is_empty() && name.len() <= 15 && !name.contains(['/', ' ']) && name != "lo";
                let taken = present.contains(name);
                if !usable || taken {
                    return Err(NetworkError::Invalid {
                        field: "bridge name",
                        value: name.clone(),
                        remedy: "give 1 to 15 characters without slash or space that no link of this host has",
                    });
                }
                name.clone()
            }
            (None, None) => {
                let names: BTreeSet<&str> = self.locals.networks.values().map(|one| one.bridge.as_str()).collect();
                let mut numbered = (1..).map(|number| state.tag.user_bridge(number));
                // One of that name that stands and is nobody's is of a network that was being made.
                numbered.find(|name| !names.contains(name.as_str())).unwrap_or_default()
            }
        };
        let mtu = wish.mtu.unwrap_or(state.bridge.mtu);
        let has_ipv6 = wish.subnet_in(false).is_some();
        Ok(PlacedLocal { wish, bridge, mtu: if has_ipv6 { mtu.max(IPV6_MTU) } else { mtu }, made_vlan: false, scope })
    }

    fn local_subnets(&self, scope: NetworkScope, but: Option<NetworkId>) -> impl Iterator<Item = Cidr> {
        let bridge = self.scopes.get(&scope).map(|state| state.bridge.subnet);
        let others = self.locals.in_scope(scope).filter(move |local| Some(local.wish.id) != but);
        others.flat_map(|local| local.wish.subnets()).map(|part| part.subnet).chain(bridge)
    }

    pub(super) fn addresses_on(&self, network: AttachmentNetwork) -> BTreeSet<IpAddr> {
        let interfaces = self.endpoints.values().flat_map(|placed| &placed.place.interfaces);
        let on_it = interfaces.filter(|one| one.network == network);
        on_it.flat_map(Interface::addresses).map(|own| own.address).collect()
    }
}

impl DataPath<'_> {
    /// The bridges that the firewall isolates from each other and from other hosts.
    pub(super) fn local_ranges(&self) -> Vec<LocalRange> {
        let on_bridge = |local: &&PlacedLocal| !matches!(local.wish.medium, LocalMedium::Shared(_));
        let ranges = |local: &PlacedLocal| -> Vec<LocalRange> {
            let range = |part: LocalSubnet| LocalRange {
                link: local.bridge.clone(),
                subnet: part.subnet.network(),
                internal: local.wish.internal,
                masquerade: local.wish.masquerade,
            };
            local.wish.subnets().map(range).collect()
        };
        let named = self.locals().filter(on_bridge).flat_map(ranges);
        let usual = std::iter::once(self.bridge.subnet).chain(self.bridge.beside.map(|own| own.network()));
        let usual = usual.filter(|_| self.scope == NetworkScope::Local);
        let usual = usual.map(|subnet| LocalRange {
            link: self.bridge.name.clone(),
            subnet,
            internal: false,
            masquerade: true,
        });
        usual.chain(named).collect()
    }

    /// Bridges with inter-container communication turned off.
    pub(super) fn isolated_bridges(&self) -> BTreeSet<String> {
        let locals = self.locals();
        let locals = locals.filter(|local| local.wish.isolated && local.wish.medium == LocalMedium::Bridge);
        let default = (!self.config.bridges.inter_container).then_some(&self.bridge.name);
        locals.map(|local| &local.bridge).chain(default).cloned().collect()
    }
}

/// What an interface with these addresses is for.
fn role_on(wish: &LocalNetwork, given: &[Cidr]) -> InterfaceRole {
    let gateway = |own: &Cidr| wish.subnets().find(|part| part.subnet.contains(own.address)).map(|part| part.gateway);
    let mut gateways: Vec<IpAddr> = given.iter().filter_map(gateway).collect();
    if let LocalMedium::Shared(link) = &wish.medium {
        return InterfaceRole::Shared { sharing: link.sharing, gateways };
    }
    let beside = if gateways.len() > 1 { gateways.pop() } else { None };
    let gateway = gateways.pop().unwrap_or(wish.gateway);
    InterfaceRole::Local { gateway, internal: wish.internal, isolated: wish.isolated, beside }
}

fn check_subnet(part: &LocalSubnet) -> Result<(), NetworkError> {
    let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
    let LocalSubnet { subnet, range, gateway } = part;
    match (subnet.address.is_ipv4(), subnet.prefix) {
        (true, 8..=30) | (false, 8..=126) => {}
        (true, _) => return invalid("network subnet", subnet.to_string(), "give a prefix of 8 to 30 bits"),
        (false, _) => return invalid("network subnet", subnet.to_string(), "give a prefix of 8 to 126 bits"),
    }
    if !subnet.contains(*gateway) {
        return invalid("gateway", gateway.to_string(), "give an address of the subnet");
    }
    if let Some(range) = range
        && !(subnet.contains(range.address) && range.prefix >= subnet.prefix)
    {
        return invalid("ip range", range.to_string(), "give a part of the subnet");
    }
    Ok(())
}

fn free_position(interfaces: &[Interface]) -> Result<usize, NetworkError> {
    let taken: BTreeSet<usize> = interfaces.iter().map(|one| one.position() as usize).collect();
    let free = (0..ATTACHMENTS_MAX).find(|position| !taken.contains(position));
    free.ok_or_else(|| NetworkError::Invalid {
        field: "attachments",
        value: (interfaces.len() + 1).to_string(),
        remedy: "give at most 62 networks",
    })
}

fn already(container: &str, network: AttachmentNetwork, attached: bool) -> NetworkError {
    match network {
        AttachmentNetwork::Local(network) | AttachmentNetwork::Overlay(network) => {
            NetworkError::Attachment { container: container.to_owned(), network, attached }
        }
        AttachmentNetwork::Bridge => NetworkError::Invalid {
            field: "network",
            value: "bridge".to_owned(),
            remedy: if attached { "the container is on it already" } else { "the container is not on it" },
        },
    }
}
