//! Manages host-local networks, and connects and disconnects running containers. The `macvlan` module handles macvlan
//! and ipvlan parent interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::bridge_address::subnet_from_pools;
use super::endpoints::check_interfaces;
use super::start::{kernel, link_names};
use super::{Actor, DataPath};
use crate::config::NetworkScope;
use crate::executor::ipv6_available;
use crate::firewall::LocalRange;
use crate::limits::{ATTACHMENTS_MAX, IPV6_MTU, LOCAL_NETWORKS_MAX};
use crate::plan::{
    Interface, InterfaceRole, LocalRecord, interface_plan, interface_removal, local_plan, local_removal,
};
use crate::subnet::next_in_range;
use crate::{Attachment, AttachmentNetwork, Endpoint, LocalMedium, LocalNetwork, LocalSubnet, NetworkError};

/// The host-local networks.
#[derive(Debug, Default)]
pub(super) struct LocalNetworks {
    pub(super) networks: BTreeMap<NetworkId, LocalRecord>,
    /// The most recently allocated address, keyed by network and whether it is IPv4.
    last_allocated: BTreeMap<(NetworkId, bool), IpAddr>,
    /// The subnets chosen for instances of swarm-scoped networks, which may not exist yet. Keyed in the same way.
    chosen: BTreeMap<(NetworkId, bool), Cidr>,
}

impl LocalNetworks {
    pub(super) fn in_scope(&self, scope: NetworkScope) -> impl Iterator<Item = &LocalRecord> {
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
        taken.extend(
            self.local_subnets(scope, None)
                .chain(self.locals.chosen.values().copied()),
        );
        subnet_from_pools(&self.config.bridges, &mut self.executor, ipv4, taken)
    }

    pub(super) fn instance_subnet(
        &mut self,
        scope: NetworkScope,
        (id, ipv4): (NetworkId, bool),
        taken: Vec<Cidr>,
    ) -> Result<Cidr, NetworkError> {
        let existing = self
            .locals
            .networks
            .get(&id)
            .and_then(|local| local.spec.subnet_in(ipv4));
        if let Some(subnet) = existing
            .map(|part| part.subnet)
            .or_else(|| self.locals.chosen.get(&(id, ipv4)).copied())
        {
            return Ok(subnet);
        }
        let subnet = self.free_subnet(scope, ipv4, taken)?;
        self.locals.chosen.insert((id, ipv4), subnet);
        Ok(subnet)
    }

    pub(super) fn ensure_local(&mut self, scope: NetworkScope, spec: LocalNetwork) -> Result<String, NetworkError> {
        self.scope(scope)?;
        self.check_local(scope, &spec)?;
        if spec.medium == LocalMedium::Bridge && !self.locals.networks.contains_key(&spec.id) {
            // Read from the kernel, because the swarm scope may not be open yet.
            for taken in self.executor.routes.mesh_subnets().map_err(kernel("list routes"))? {
                if let Some(part) = spec.subnets().find(|part| part.subnet.overlaps(&taken)) {
                    return Err(NetworkError::Overlap {
                        wanted: part.subnet,
                        taken,
                    });
                }
            }
        }
        let present = link_names(&mut self.executor)?;
        let id = spec.id;
        let record = self.local_record(scope, spec, &present)?;
        let bridge = record.bridge.clone();
        let known = self.locals.networks.insert(id, record.clone());
        let exists = present.contains(&bridge);
        if known.as_ref() == Some(&record) && exists {
            return Ok(bridge);
        }
        let result = self.save_networks().and_then(|()| {
            self.executor.perform(&local_plan(&record, &present))?;
            self.check_parent(&record)?;
            let mut path = self.data_path(scope)?;
            path.update_rules()?;
            path.update_links()
        });
        if let Err(error) = result {
            self.forget_local(id)?;
            return Err(error);
        }
        Ok(bridge)
    }

    fn forget_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        self.transfer_vlan(id);
        if let Some(known) = self.locals.networks.get(&id) {
            self.executor.perform(&local_removal(known))?;
        }
        self.locals.networks.remove(&id);
        self.locals.last_allocated.retain(|(network, _), _| *network != id);
        self.locals.chosen.retain(|(network, _), _| *network != id);
        self.save_networks()
    }

    pub(super) fn remove_local(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(scope) = self.locals.networks.get(&id).map(|local| local.scope) else {
            return Ok(());
        };
        let is_on = |interface: &Interface| interface.network == AttachmentNetwork::Local(id);
        if let Some(user) = self
            .endpoints
            .values()
            .find(|record| record.layout.interfaces.iter().any(is_on))
        {
            return Err(NetworkError::Attached {
                network: id,
                container: user.request.container_id.clone(),
            });
        }
        self.forget_local(id)?;
        self.data_path(scope)?.update_rules()
    }

    pub(super) fn connect(&mut self, container: &str, attachment: Attachment) -> Result<Endpoint, NetworkError> {
        let unknown = || NetworkError::UnknownEndpoint(container.to_owned());
        let mut record = self.endpoints.get(container).cloned().ok_or_else(unknown)?;
        let network = attachment.network;
        if record.layout.interfaces.iter().any(|other| other.network == network) {
            return Err(attachment_error(container, network, true));
        }
        let position = free_position(&record.layout.interfaces)?;
        let scope = record.scope;
        let tag = self.scope(scope)?.tag;
        let number = self.next_number(tag);
        let link = tag.endpoint_link(number, position);
        let interface = match network {
            AttachmentNetwork::Local(_) => self.local_interface(&attachment, link)?,
            AttachmentNetwork::Bridge => self.bridge_interface(scope, &attachment, link)?,
            AttachmentNetwork::Overlay(_) => self.overlay_interface(&attachment, link)?,
        };
        let index = record.layout.interfaces.len();
        record.layout.interfaces.push(interface);
        self.name_interfaces(&mut record.layout.interfaces, index);
        let interface = record.layout.interfaces[index].clone();
        check_interfaces(&record.layout.interfaces)?;
        record.endpoint.addresses.push((network, interface.address));
        record
            .endpoint
            .ipv6_addresses
            .extend(interface.ipv6.map(|address| (network, address)));
        record.endpoint.links.push(interface.link.clone());
        record.endpoint.no_egress = record.layout.primary().is_none();
        record.request.attachments.push(attachment);
        self.save_endpoint(&record)?;
        let endpoint = record.endpoint.clone();
        let plan = interface_plan(&record.layout, &interface);
        self.endpoints.insert(container.to_owned(), record);
        let result = self
            .executor
            .perform(&plan)
            .and_then(|()| self.data_path(scope)?.update_rules());
        if let Err(error) = result.and_then(|()| self.update_swarm_fast_path()) {
            self.disconnect(container, network)?;
            return Err(error);
        }
        Ok(endpoint)
    }

    pub(super) fn disconnect(&mut self, container: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        let unknown = || NetworkError::UnknownEndpoint(container.to_owned());
        let mut record = self.endpoints.get(container).cloned().ok_or_else(unknown)?;
        let at = record
            .layout
            .interfaces
            .iter()
            .position(|other| other.network == network);
        let interface = at.map(|at| record.layout.interfaces.remove(at));
        let interface = interface.ok_or_else(|| attachment_error(container, network, false))?;
        record.endpoint.addresses.retain(|(other, _)| *other != network);
        record.endpoint.ipv6_addresses.retain(|(other, _)| *other != network);
        record.endpoint.links.retain(|link| *link != interface.link);
        record.endpoint.no_egress = record.layout.primary().is_none();
        record.request.attachments.retain(|other| other.network != network);
        self.executor.perform(&interface_removal(&record.layout, &interface))?;
        self.save_endpoint(&record)?;
        let (scope, endpoint) = (record.scope, record.endpoint.clone());
        self.endpoints.insert(container.to_owned(), record);
        self.update_swarm_fast_path()?;
        let mut path = self.data_path(scope)?;
        path.update_rules()?;
        path.flush_connections([interface.address.address]);
        Ok(endpoint)
    }

    /// Builds an interface on a local network, with one address in each IP family that the network has.
    pub(super) fn local_interface(&mut self, attachment: &Attachment, link: String) -> Result<Interface, NetworkError> {
        let AttachmentNetwork::Local(id) = attachment.network else {
            return Err(NetworkError::Stopped);
        };
        let local = self
            .locals
            .networks
            .get(&id)
            .ok_or(NetworkError::UnknownNetwork(id))?
            .clone();
        let LocalRecord { spec, bridge, mtu, .. } = local;
        let mut taken = self.addresses_on(attachment.network);
        taken.extend(spec.subnets().map(|part| part.gateway));
        let requested: Vec<IpAddr> = attachment
            .address
            .map(|cidr| cidr.address)
            .into_iter()
            .chain(attachment.options.ipv6)
            .collect();
        if let Some(outside) = requested
            .iter()
            .find(|ip| !spec.subnets().any(|part| part.subnet.contains(**ip)))
        {
            let (field, remedy) = ("attachment address", "use an address in the network's subnet");
            return Err(NetworkError::Invalid {
                field,
                value: outside.to_string(),
                remedy,
            });
        }
        if let Some(held) = requested.iter().find(|ip| taken.contains(ip)) {
            return Err(NetworkError::AddressTaken(*held));
        }
        taken.extend(spec.reserved.iter().chain(&attachment.options.avoided));
        let mut assigned = Vec::new();
        for is_ipv4 in [true, false] {
            let chosen = requested.iter().find(|ip| ip.is_ipv4() == is_ipv4);
            let own = chosen.and_then(|ip| spec.subnets().find(|part| part.subnet.contains(*ip)));
            let Some(LocalSubnet { subnet, range, .. }) = own.or_else(|| spec.subnet_in(is_ipv4)) else {
                continue;
            };
            let address = match chosen {
                Some(chosen) => *chosen,
                None => {
                    let next = next_in_range(
                        subnet,
                        range,
                        &taken,
                        self.locals.last_allocated.get(&(id, is_ipv4)).copied(),
                    );
                    let next = next.ok_or(NetworkError::AddressesExhausted(range.unwrap_or(subnet)))?;
                    self.locals.last_allocated.insert((id, is_ipv4), next);
                    next
                }
            };
            assigned.push(Cidr {
                address,
                prefix: subnet.prefix,
            });
        }
        let [address, rest @ ..] = assigned.as_slice() else {
            return Err(NetworkError::UnknownNetwork(id));
        };
        let (network, address, ipv6, other_subnets) = (attachment.network, *address, rest.first().copied(), Vec::new());
        let role = role_on(&spec, &assigned);
        Ok(Interface {
            network,
            link,
            bridge,
            address,
            ipv6,
            other_subnets,
            mtu,
            role,
            options: attachment.options.clone(),
            detached: false,
        })
    }

    /// Names each interface from `first_new` on whose network has its own prefix, or whose default name another one
    /// has. It gets the lowest free number.
    pub(super) fn name_interfaces(&self, interfaces: &mut [Interface], first_new: usize) {
        for index in first_new..interfaces.len() {
            let interface = &interfaces[index];
            let network = interface.network.id().and_then(|id| self.locals.networks.get(&id));
            let prefix = network.and_then(|local| local.spec.interface_prefix.as_deref());
            let is_taken = interfaces
                .iter()
                .filter(|other| other.name() == interface.name())
                .count()
                > 1;
            if interface.options.name.is_none() && (prefix.is_some() || is_taken) {
                let mut names = (0..ATTACHMENTS_MAX).map(|number| format!("{}{number}", prefix.unwrap_or("eth")));
                interfaces[index].options.name =
                    names.find(|name| interfaces.iter().all(|other| other.name() != *name));
            }
        }
    }

    /// Removes on-demand local networks that no container is attached to.
    pub(super) fn remove_unused_locals(&mut self) -> Result<(), NetworkError> {
        if self.locals.in_scope(NetworkScope::Swarm).next().is_none() {
            return Ok(());
        }
        let interfaces = self.endpoints.values().flat_map(|record| &record.layout.interfaces);
        let used: BTreeSet<AttachmentNetwork> = interfaces.map(|interface| interface.network).collect();
        let swarm_scoped = self.locals.in_scope(NetworkScope::Swarm).map(|local| local.spec.id);
        let unused = swarm_scoped.filter(|id| !used.contains(&AttachmentNetwork::Local(*id)));
        unused
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|id| self.remove_local(id))
    }

    fn check_local(&self, scope: NetworkScope, spec: &LocalNetwork) -> Result<(), NetworkError> {
        let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
        for (position, part) in spec.subnets().enumerate() {
            check_subnet(&part)?;
            if part.subnet.address.is_ipv6() && !ipv6_available() {
                return invalid(
                    "network subnet",
                    part.subnet.to_string(),
                    "this host does not support IPv6; omit the subnet",
                );
            }
            let mut before = spec.subnets().take(position);
            let same_family = |other: LocalSubnet| other.subnet.address.is_ipv4() == part.subnet.address.is_ipv4();
            if spec.medium == LocalMedium::Bridge && before.any(same_family) {
                return invalid(
                    "network subnet",
                    part.subnet.to_string(),
                    "a bridge network can have only one subnet per IP family",
                );
            }
            let taken = self
                .local_subnets(scope, Some(spec.id))
                .find(|taken| taken.overlaps(&part.subnet));
            if let Some(taken) = taken {
                return Err(NetworkError::Overlap {
                    wanted: part.subnet,
                    taken,
                });
            }
        }
        if let Some(mtu) = spec.mtu
            && !(576..=65_485).contains(&mtu)
        {
            return invalid("mtu", mtu.to_string(), "use a value from 576 to 65485");
        }
        if self.locals.in_scope(scope).count() >= LOCAL_NETWORKS_MAX && !self.locals.networks.contains_key(&spec.id) {
            return invalid(
                "local networks",
                LOCAL_NETWORKS_MAX.to_string(),
                "remove an existing network first",
            );
        }
        Ok(())
    }

    fn local_record(
        &mut self,
        scope: NetworkScope,
        spec: LocalNetwork,
        present: &BTreeSet<String>,
    ) -> Result<LocalRecord, NetworkError> {
        if let LocalMedium::Shared(link) = &spec.medium {
            let link = link.clone();
            return self.macvlan_record(scope, spec, &link);
        }
        let state = self.scope(scope)?;
        let known = self.locals.networks.get(&spec.id).map(|known| known.bridge.clone());
        let bridge = match (known, &spec.bridge_name) {
            (Some(known), _) => known,
            (None, Some(name)) => {
                let usable = !name.is_empty() && name.len() <= 15 && !name.contains(['/', ' ']) && name != "lo";
                let taken = present.contains(name);
                if !usable || taken {
                    return Err(NetworkError::Invalid {
                        field: "bridge name",
                        value: name.clone(),
                        remedy: "use 1 to 15 characters without slashes or spaces, and a name that no interface on this host has",
                    });
                }
                name.clone()
            }
            (None, None) => {
                let names: BTreeSet<&str> = self
                    .locals
                    .networks
                    .values()
                    .map(|local| local.bridge.as_str())
                    .collect();
                let mut numbered = (1..).map(|number| state.tag.user_bridge(number));
                // If an unowned bridge with this name exists, it is left over from an interrupted create and can be
                // reused.
                numbered.find(|name| !names.contains(name.as_str())).unwrap_or_default()
            }
        };
        let mtu = spec.mtu.unwrap_or(state.bridge.mtu);
        let has_ipv6 = spec.subnet_in(false).is_some();
        Ok(LocalRecord {
            spec,
            bridge,
            mtu: if has_ipv6 { mtu.max(IPV6_MTU) } else { mtu },
            created_vlan: false,
            scope,
        })
    }

    fn local_subnets(&self, scope: NetworkScope, except: Option<NetworkId>) -> impl Iterator<Item = Cidr> {
        let bridge = self.scopes.get(&scope).map(|state| state.bridge.subnet);
        let others = self
            .locals
            .in_scope(scope)
            .filter(move |local| Some(local.spec.id) != except);
        others
            .flat_map(|local| local.spec.subnets())
            .map(|part| part.subnet)
            .chain(bridge)
    }

    pub(super) fn addresses_on(&self, network: AttachmentNetwork) -> BTreeSet<IpAddr> {
        let interfaces = self.endpoints.values().flat_map(|record| &record.layout.interfaces);
        let attached = interfaces.filter(|interface| interface.network == network);
        attached.flat_map(Interface::addresses).map(|own| own.address).collect()
    }
}

impl DataPath<'_> {
    /// The bridges that the firewall isolates from each other and from other hosts.
    pub(super) fn local_ranges(&self) -> Vec<LocalRange> {
        let on_bridge = |local: &&LocalRecord| !matches!(local.spec.medium, LocalMedium::Shared(_));
        let ranges = |local: &LocalRecord| -> Vec<LocalRange> {
            let range = |part: LocalSubnet| LocalRange {
                link: local.bridge.clone(),
                subnet: part.subnet.network(),
                internal: local.spec.internal,
                masquerade: local.spec.masquerade,
                source: local
                    .spec
                    .source_addresses
                    .iter()
                    .copied()
                    .find(|own| own.is_ipv4() == part.gateway.is_ipv4()),
            };
            local.spec.subnets().map(range).collect()
        };
        let named = self.locals().filter(on_bridge).flat_map(ranges);
        let default_bridge =
            std::iter::once(self.bridge.subnet).chain(self.bridge.gateway_ipv6.map(|own| own.network()));
        let default_bridge = default_bridge.filter(|_| self.scope == NetworkScope::Local);
        let default_bridge = default_bridge.map(|subnet| LocalRange {
            link: self.bridge.name.clone(),
            subnet,
            internal: false,
            masquerade: true,
            source: None,
        });
        default_bridge.chain(named).collect()
    }

    /// Bridges with inter-container communication turned off.
    pub(super) fn isolated_bridges(&self) -> BTreeSet<String> {
        let locals = self.locals();
        let locals = locals.filter(|local| local.spec.isolated && local.spec.medium == LocalMedium::Bridge);
        let default = (!self.config.bridges.inter_container).then_some(&self.bridge.name);
        locals.map(|local| &local.bridge).chain(default).cloned().collect()
    }
}

/// Returns the role of an interface with these addresses.
fn role_on(spec: &LocalNetwork, assigned: &[Cidr]) -> InterfaceRole {
    let gateway = |own: &Cidr| {
        spec.subnets()
            .find(|part| part.subnet.contains(own.address))
            .map(|part| part.gateway)
    };
    let mut gateways: Vec<IpAddr> = assigned.iter().filter_map(gateway).collect();
    if let LocalMedium::Shared(link) = &spec.medium {
        return InterfaceRole::Shared {
            sharing: link.sharing,
            gateways,
        };
    }
    let ipv6 = if gateways.len() > 1 { gateways.pop() } else { None };
    let gateway = gateways.pop().unwrap_or(spec.gateway);
    InterfaceRole::Local {
        gateway,
        internal: spec.internal,
        isolated: spec.isolated,
        ipv6_gateway: ipv6,
    }
}

fn check_subnet(part: &LocalSubnet) -> Result<(), NetworkError> {
    let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
    let LocalSubnet { subnet, range, gateway } = part;
    match (subnet.address.is_ipv4(), subnet.prefix) {
        (true, 8..=30) | (false, 8..=126) => {}
        (true, _) => return invalid("network subnet", subnet.to_string(), "use a prefix length of 8 to 30"),
        (false, _) => return invalid("network subnet", subnet.to_string(), "use a prefix length of 8 to 126"),
    }
    if !subnet.contains(*gateway) {
        return invalid("gateway", gateway.to_string(), "use an address in the subnet");
    }
    if let Some(range) = range
        && !(subnet.contains(range.address) && range.prefix >= subnet.prefix)
    {
        return invalid("ip range", range.to_string(), "use a range within the subnet");
    }
    Ok(())
}

fn free_position(interfaces: &[Interface]) -> Result<usize, NetworkError> {
    let taken: BTreeSet<usize> = interfaces
        .iter()
        .map(|interface| interface.position() as usize)
        .collect();
    let free = (0..ATTACHMENTS_MAX).find(|position| !taken.contains(position));
    free.ok_or_else(|| NetworkError::Invalid {
        field: "attachments",
        value: (interfaces.len() + 1).to_string(),
        remedy: "attach at most 62 networks",
    })
}

fn attachment_error(container: &str, network: AttachmentNetwork, attached: bool) -> NetworkError {
    match network {
        AttachmentNetwork::Local(network) | AttachmentNetwork::Overlay(network) => NetworkError::Attachment {
            container: container.to_owned(),
            network,
            attached,
        },
        AttachmentNetwork::Bridge => NetworkError::Invalid {
            field: "network",
            value: "bridge".to_owned(),
            remedy: if attached {
                "the container is already connected to it"
            } else {
                "the container is not connected to it"
            },
        },
    }
}
