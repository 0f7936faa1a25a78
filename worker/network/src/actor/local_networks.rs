//! Keeps track of the networks that exist only on this host: user-defined bridge, macvlan and ipvlan networks. Each
//! belongs to the local scope (standalone containers) or the swarm scope (tasks).
//!
//! [`LocalNetworks`] owns their records, checks new ones against them, and allocates their containers' addresses. A
//! network that the swarm defines with one of these drivers has a separate *instance* on each host, for as long as a
//! task there uses it. `macvlan` handles the parent interfaces of macvlan and ipvlan networks.

mod macvlan;

pub(super) use macvlan::check_parent;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::bridge::LocalBridge;
use super::validate::{check_local_subnet, check_mtu, invalid};
use crate::config::Tag;
use crate::error::kernel;
use crate::executor::{Executor, ipv6_available};
use crate::limits::{ATTACHMENTS_MAX, IPV6_MTU, LOCAL_NETWORKS_MAX};
use crate::plan::{Interface, InterfaceRole, LocalRecord, local_removal};
use crate::subnet::{halves, next_in_range};
use crate::{Attachment, LocalMedium, LocalNetwork, LocalSubnet, NetworkError, NetworkScope};

/// The kernel's limit on the name of an interface, in bytes.
const LINK_NAME_LENGTH_MAX: usize = 15;

/// The host-local networks.
#[derive(Debug, Default)]
pub(super) struct LocalNetworks {
    networks: BTreeMap<NetworkId, LocalRecord>,
    /// The most recently allocated addresses.
    last_allocated: BTreeMap<NetworkFamily, IpAddr>,
    /// The subnets chosen for instances, which may not exist yet.
    instance_subnets: BTreeMap<NetworkFamily, Cidr>,
}

/// One IP family of one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NetworkFamily {
    pub(super) network: NetworkId,
    pub(super) is_ipv4: bool,
}

impl LocalNetworks {
    pub(super) fn get(&self, id: NetworkId) -> Option<&LocalRecord> {
        self.networks.get(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &LocalRecord> {
        self.networks.values()
    }

    pub(super) fn in_scope(&self, scope: NetworkScope) -> impl Iterator<Item = &LocalRecord> {
        self.all().filter(move |local| local.scope == scope)
    }

    /// Returns the subnets of a scope's networks, and those that have been chosen for instances.
    pub(super) fn taken_subnets(&self, scope: NetworkScope) -> impl Iterator<Item = Cidr> {
        let existing = self.in_scope(scope).flat_map(subnets_of);
        existing.chain(self.instance_subnets.values().copied())
    }

    /// Returns the subnet that an instance has, or that has been chosen for it.
    pub(super) fn instance_subnet(&self, family: NetworkFamily) -> Option<Cidr> {
        let existing = self
            .get(family.network)
            .and_then(|local| local.spec.subnet_in(family.is_ipv4));
        match existing {
            Some(existing) => Some(existing.subnet),
            None => self.instance_subnets.get(&family).copied(),
        }
    }

    /// Reserves a subnet for an instance until the instance is removed.
    pub(super) fn choose_instance_subnet(&mut self, family: NetworkFamily, subnet: Cidr) {
        self.instance_subnets.insert(family, subnet);
    }

    /// Adds the networks that an earlier run stored for a scope.
    pub(super) fn adopt(&mut self, scope: NetworkScope, stored: BTreeMap<NetworkId, LocalRecord>) {
        for (id, local) in stored {
            self.networks.insert(id, LocalRecord { scope, ..local });
        }
    }

    /// Forgets the networks of a scope, and leaves their interfaces in place.
    pub(super) fn forget_scope(&mut self, scope: NetworkScope) {
        self.networks.retain(|_, local| local.scope != scope);
    }

    /// Stores a network's record, and returns the one that it replaces.
    pub(super) fn insert(&mut self, record: LocalRecord) -> Option<LocalRecord> {
        self.networks.insert(record.spec.id, record)
    }

    /// Deletes the interface that was created for a network, and forgets the network.
    pub(super) fn remove(&mut self, id: NetworkId, executor: &mut Executor) -> Result<(), NetworkError> {
        self.transfer_vlan(id);
        if let Some(known) = self.get(id) {
            executor.perform(&local_removal(known))?;
        }
        self.networks.remove(&id);
        self.last_allocated.retain(|family, _| family.network != id);
        self.instance_subnets.retain(|family, _| family.network != id);
        Ok(())
    }

    /// Checks that a network is valid, and that it fits beside the scope's bridge and the other networks.
    pub(super) fn check(
        &self,
        scope: NetworkScope,
        spec: &LocalNetwork,
        scope_bridge: &LocalBridge,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        self.check_subnets(scope, spec, scope_bridge)?;
        check_mtu(spec.mtu)?;
        let is_new = !self.networks.contains_key(&spec.id);
        if is_new && self.in_scope(scope).count() >= LOCAL_NETWORKS_MAX {
            return Err(invalid(
                "local networks",
                LOCAL_NETWORKS_MAX,
                "remove an existing network first",
            ));
        }
        if is_new && spec.medium == LocalMedium::Bridge {
            // A bridge must not overlap the ingress network, to which the host has a route. Its subnets are read from
            // the kernel, because the swarm scope may not be open yet.
            for taken in executor.routes.mesh_subnets().map_err(kernel("list routes"))? {
                if let Some(part) = spec.subnets().find(|part| part.subnet.overlaps(&taken)) {
                    return Err(NetworkError::Overlap {
                        wanted: part.subnet,
                        taken,
                    });
                }
            }
        }
        Ok(())
    }

    fn check_subnets(
        &self,
        scope: NetworkScope,
        spec: &LocalNetwork,
        scope_bridge: &LocalBridge,
    ) -> Result<(), NetworkError> {
        for (position, part) in spec.subnets().enumerate() {
            check_local_subnet(&part)?;
            let wanted = part.subnet;
            if wanted.address.is_ipv6() && !ipv6_available() {
                return Err(invalid(
                    "network subnet",
                    wanted,
                    "this host does not support IPv6; omit the subnet",
                ));
            }
            let mut earlier_parts = spec.subnets().take(position);
            let repeats_family =
                earlier_parts.any(|earlier| earlier.subnet.address.is_ipv4() == wanted.address.is_ipv4());
            if spec.medium == LocalMedium::Bridge && repeats_family {
                let remedy = "a bridge network can have only one subnet per IP family";
                return Err(invalid("network subnet", wanted, remedy));
            }
            let other_networks = self.in_scope(scope).filter(|local| local.spec.id != spec.id);
            let mut other_subnets = other_networks.flat_map(subnets_of).chain([scope_bridge.subnet]);
            if let Some(taken) = other_subnets.find(|taken| taken.overlaps(&wanted)) {
                return Err(NetworkError::Overlap { wanted, taken });
            }
        }
        Ok(())
    }

    /// Chooses the bridge name and the MTU of a bridge network. `present` names the links that exist.
    pub(super) fn bridge_record(
        &self,
        scope: NetworkScope,
        spec: LocalNetwork,
        tag: Tag,
        default_mtu: u32,
        present: &BTreeSet<String>,
    ) -> Result<LocalRecord, NetworkError> {
        let bridge = if let Some(known) = self.get(spec.id) {
            known.bridge.clone()
        } else if let Some(name) = &spec.bridge_name {
            check_bridge_name(name, present)?;
            name.clone()
        } else {
            self.unused_bridge_name(tag)
        };
        let mut mtu = spec.mtu.unwrap_or(default_mtu);
        if spec.subnets().any(|part| part.subnet.address.is_ipv6()) {
            mtu = mtu.max(IPV6_MTU);
        }
        Ok(LocalRecord {
            spec,
            bridge,
            mtu,
            created_vlan: false,
            scope,
        })
    }

    /// Returns the first numbered name that no network has. If a bridge with that name exists, it is left over from an
    /// interrupted create and can be reused.
    fn unused_bridge_name(&self, tag: Tag) -> String {
        let used: BTreeSet<&str> = self.all().map(|local| local.bridge.as_str()).collect();
        let mut names = (1..).map(|number| tag.user_bridge(number));
        names.find(|name| !used.contains(name.as_str())).unwrap_or_default()
    }

    /// Builds a container's interface on network `id`, with one address in each IP family that the network has. `taken`
    /// has the addresses of the network's other containers, and `link` is the interface's name on the host.
    pub(super) fn new_interface(
        &mut self,
        id: NetworkId,
        attachment: &Attachment,
        link: String,
        taken: BTreeSet<IpAddr>,
    ) -> Result<Interface, NetworkError> {
        let local = self.get(id).ok_or(NetworkError::UnknownNetwork(id))?.clone();
        let assigned = self.assign_addresses(&local.spec, attachment, taken)?;
        let address = *assigned.first().ok_or(NetworkError::UnknownNetwork(id))?;
        Ok(Interface {
            network: attachment.network,
            link,
            bridge: local.bridge,
            address,
            // A second address exists only on a dual-stack network, and is the IPv6 one.
            ipv6: assigned.get(1).copied(),
            other_subnets: Vec::new(),
            mtu: local.mtu,
            role: role_on(&local.spec, &assigned),
            options: attachment.options.clone(),
            detached: false,
        })
    }

    /// Returns the requested or the next free address in each IP family of the network, IPv4 first.
    fn assign_addresses(
        &mut self,
        spec: &LocalNetwork,
        attachment: &Attachment,
        mut taken: BTreeSet<IpAddr>,
    ) -> Result<Vec<Cidr>, NetworkError> {
        taken.extend(spec.subnets().map(|part| part.gateway));
        let requested = requested_addresses(spec, attachment)?;
        if let Some(conflict) = requested.iter().find(|cidr| taken.contains(&cidr.address)) {
            return Err(NetworkError::AddressTaken(conflict.address));
        }
        // A container may ask for these addresses, but they are never allocated automatically.
        taken.extend(spec.reserved.iter().chain(&attachment.options.avoided));
        let mut assigned = Vec::new();
        for is_ipv4 in [true, false] {
            if let Some(cidr) = requested.iter().find(|cidr| cidr.address.is_ipv4() == is_ipv4) {
                assigned.push(*cidr);
            } else if let Some(part) = spec.subnet_in(is_ipv4) {
                let family = NetworkFamily {
                    network: spec.id,
                    is_ipv4,
                };
                // Migrated containers keep the low addresses that Docker gave them, and need them again after a stop.
                if spec.is_migrated
                    && let Some([_, upper]) = halves(part.range.unwrap_or(part.subnet))
                {
                    self.last_allocated.entry(family).or_insert(upper.address);
                }
                assigned.push(self.allocate(family, &part, &taken)?);
            }
        }
        Ok(assigned)
    }

    fn allocate(
        &mut self,
        family: NetworkFamily,
        part: &LocalSubnet,
        taken: &BTreeSet<IpAddr>,
    ) -> Result<Cidr, NetworkError> {
        let previous = self.last_allocated.get(&family).copied();
        let address = next_in_range(part.subnet, part.range, taken, previous)
            .ok_or(NetworkError::AddressesExhausted(part.range.unwrap_or(part.subnet)))?;
        self.last_allocated.insert(family, address);
        Ok(Cidr {
            address,
            prefix: part.subnet.prefix,
        })
    }

    /// Gives explicit names to the new interfaces, `interfaces[first_new..]`, that cannot use their default name. That
    /// is so if the network has its own name prefix, or if another interface already has the default name. The new name
    /// is the prefix followed by the lowest free number.
    pub(super) fn name_interfaces(&self, interfaces: &mut [Interface], first_new: usize) {
        for index in first_new..interfaces.len() {
            let interface = &interfaces[index];
            if interface.options.name.is_some() {
                continue;
            }
            let network = interface.network.id().and_then(|id| self.get(id));
            let prefix = network.and_then(|local| local.spec.interface_prefix.as_deref());
            let count_named = |name: &str| interfaces.iter().filter(|other| other.name() == name).count();
            let shares_default_name = count_named(&interface.name()) > 1;
            if prefix.is_some() || shares_default_name {
                let prefix = prefix.unwrap_or("eth");
                let mut names = (0..ATTACHMENTS_MAX).map(|number| format!("{prefix}{number}"));
                let free_name = names.find(|name| count_named(name) == 0);
                interfaces[index].options.name = free_name;
            }
        }
    }
}

fn subnets_of(local: &LocalRecord) -> impl Iterator<Item = Cidr> {
    local.spec.subnets().map(|part| part.subnet)
}

fn subnet_containing(spec: &LocalNetwork, address: IpAddr) -> Option<LocalSubnet> {
    spec.subnets().find(|part| part.subnet.contains(address))
}

/// Returns the addresses that an attachment asks for, each with the prefix length of its subnet.
fn requested_addresses(spec: &LocalNetwork, attachment: &Attachment) -> Result<Vec<Cidr>, NetworkError> {
    let primary = attachment.address.map(|cidr| cidr.address);
    let mut requested = Vec::new();
    for address in primary.into_iter().chain(attachment.options.ipv6) {
        let Some(part) = subnet_containing(spec, address) else {
            return Err(invalid(
                "attachment address",
                address,
                "use an address in the network's subnet",
            ));
        };
        requested.push(Cidr {
            address,
            prefix: part.subnet.prefix,
        });
    }
    Ok(requested)
}

fn check_bridge_name(name: &str, present: &BTreeSet<String>) -> Result<(), NetworkError> {
    let is_well_formed = (1..=LINK_NAME_LENGTH_MAX).contains(&name.len()) && !name.contains(['/', ' ']);
    let is_taken = name == "lo" || present.contains(name);
    if !is_well_formed || is_taken {
        let remedy = "use 1 to 15 characters without slashes or spaces, and a name that no interface on this host has";
        return Err(invalid("bridge name", name, remedy));
    }
    Ok(())
}

/// Returns the role of an interface with the `assigned` addresses. If there is an IPv4 address, it must come first.
fn role_on(spec: &LocalNetwork, assigned: &[Cidr]) -> InterfaceRole {
    let subnets = assigned.iter().filter_map(|cidr| subnet_containing(spec, cidr.address));
    let gateways: Vec<IpAddr> = subnets.map(|part| part.gateway).collect();
    if let LocalMedium::Shared(link) = &spec.medium {
        return InterfaceRole::Shared {
            sharing: link.sharing,
            gateways,
        };
    }
    InterfaceRole::Local {
        gateway: gateways.first().copied().unwrap_or(spec.gateway),
        internal: spec.internal,
        isolated: spec.isolated,
        ipv6_gateway: gateways.get(1).copied(),
    }
}
