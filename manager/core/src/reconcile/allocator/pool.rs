//! Finds free addresses on networks.
//!
//! No two addresses on a network share their *tail*, which is their last four bytes. The MAC address, and the IPv6
//! address that is paired with an IPv4 address, are both derived from the tail.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{
    Cidr, Network, NetworkAttachment, NetworkId, PortProtocol, ServiceId, ServiceSpec, Task, address_tail,
};
use shoal_syntax::label::{self, VIRTUAL_IPS};

use crate::store::Tables;

/// The allocator's round-robin positions, and the services whose allocation failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllocatorCursor {
    /// The address last allocated on each network.
    pub addresses: BTreeMap<NetworkId, IpAddr>,
    /// The port last allocated for each protocol.
    pub ports: BTreeMap<PortProtocol, u16>,
    /// Services whose allocation is incomplete because a pool is exhausted.
    pub starved: BTreeSet<ServiceId>,
}

/// The free addresses of all networks, taking into account allocations that are not in the store yet.
pub(super) struct Pools<'a> {
    tables: &'a Tables,
    allocated: BTreeSet<(NetworkId, IpAddr)>,
    /// Exhausted ranges, keyed by their first address. They are cached because searching a large range takes
    /// milliseconds.
    exhausted: BTreeSet<(NetworkId, u128)>,
    /// The virtual IPs that services have chosen with a label. They are skipped even if their services do not hold them
    /// yet. Only a subnet that the user has configured can contain them, so this is `None` until one is searched.
    static_vips: Option<BTreeSet<IpAddr>>,
}

/// The allocatable addresses of one subnet, as integers.
struct AddressRange {
    subnet: Cidr,
    first: u128,
    last: u128,
}

impl<'a> Pools<'a> {
    pub(super) fn new(tables: &'a Tables) -> Self {
        Self {
            tables,
            allocated: BTreeSet::new(),
            exhausted: BTreeSet::new(),
            static_vips: None,
        }
    }

    /// Allocates the next free address after the last allocated one, wrapping around, from the first subnet that has
    /// one.
    pub(super) fn take(&mut self, network: NetworkId, cursor: &mut AllocatorCursor) -> Option<Cidr> {
        let stored = self.tables.network(network)?;
        if self.static_vips.is_none() && !stored.spec.ipam.is_empty() {
            self.static_vips = Some(
                self.tables
                    .services()
                    .flat_map(|service| chosen_ips(&service.spec))
                    .collect(),
            );
        }
        let ranges = allocatable_ranges(stored);
        let reserved_tails: Vec<u32> = reserved_addresses(stored).map(address_tail).collect();
        for range in &ranges {
            if self.exhausted.contains(&(network, range.first)) {
                continue;
            }
            let Some(address) = self.next_free(network, range, &ranges, &reserved_tails, cursor) else {
                self.exhausted.insert((network, range.first));
                continue;
            };
            cursor.addresses.insert(network, address);
            self.allocated.insert((network, address));
            return Some(Cidr {
                address,
                prefix: range.subnet.prefix,
            });
        }
        None
    }

    /// Searches `range`, starting after the cursor, for an address whose tail is free in all ranges of the network.
    fn next_free(
        &self,
        network: NetworkId,
        range: &AddressRange,
        all_ranges: &[AddressRange],
        reserved_tails: &[u32],
        cursor: &AllocatorCursor,
    ) -> Option<IpAddr> {
        let is_held = |address: IpAddr| {
            self.tables.addresses().is_held(network, address)
                || self.allocated.contains(&(network, address))
                || self.static_vips.as_ref().is_some_and(|vips| vips.contains(&address))
        };
        let last_allocated = cursor.addresses.get(&network).copied();
        for address in range.after(last_allocated) {
            if reserved_tails.contains(&address_tail(address)) || is_held(address) {
                continue;
            }
            let mut same_tail = all_ranges.iter().filter_map(|other| other.subnet.with_tail_of(address));
            if !same_tail.any(|other| is_held(other.address)) {
                return Some(address);
            }
        }
        None
    }

    /// Allocates a specific address, or explains why it is unavailable.
    pub(super) fn claim(&mut self, network: &Network, address: IpAddr) -> Result<Cidr, String> {
        let id = network.id;
        let name = &network.spec.name;
        let is_ipv4 = network.subnet.is_some_and(|first| first.address.is_ipv4());
        let contains_address = |subnet: &Cidr| subnet.address.is_ipv4() == is_ipv4 && subnet.contains(address);
        let Some(subnet) = network.subnets().find(contains_address) else {
            let candidates = network.subnets().filter(|subnet| subnet.address.is_ipv4() == is_ipv4);
            let candidates: Vec<String> = candidates.map(|subnet| subnet.to_string()).collect();
            return Err(format!(
                "address {address} is not in network {name}: use an address in {}",
                candidates.join(", ")
            ));
        };
        if is_ipv4 && !is_host_address(subnet, address) {
            return Err(format!(
                "address {address} is reserved on network {name}: use an address in {subnet} other than its first and last"
            ));
        }
        let is_held =
            |other: IpAddr| self.tables.addresses().is_held(id, other) || self.allocated.contains(&(id, other));
        let mut same_tail = network.subnets().filter_map(|subnet| subnet.with_tail_of(address));
        let is_reserved = reserved_addresses(network).any(|other| address_tail(other) == address_tail(address));
        if is_reserved || is_held(address) || same_tail.any(|other| is_held(other.address)) {
            return Err(format!("Address already in use: {address} is taken on network {name}"));
        }
        self.allocated.insert((id, address));
        Ok(Cidr {
            address,
            prefix: subnet.prefix,
        })
    }

    /// Releases addresses from an allocation that could not be completed.
    pub(super) fn release(&mut self, attachments: &[NetworkAttachment]) {
        for attachment in attachments {
            self.allocated.remove(&(attachment.network, attachment.address.address));
        }
    }

    /// Returns the message for an exhausted network, with a suggested fix.
    pub(super) fn exhaustion_message(&self, network: &Network) -> String {
        let allocated = self.allocated.iter().filter(|(id, _)| *id == network.id).count();
        let used = self.tables.addresses().count(network.id) + allocated;
        let name = &network.spec.name;
        let size = size(network);
        let remedy = if network.spec.ingress {
            "remove tasks of services with published ports"
        } else {
            "remove tasks or services from it, or move services to a network with a larger subnet"
        };
        format!("{NO_FREE_ADDRESS}{name}: {used} of {size} are in use; {remedy}")
    }
}

/// Precedes the network's name in a task's error.
pub(crate) const NO_FREE_ADDRESS: &str = "no free address on network ";

/// Returns the network on which the task waits for a free address.
pub(crate) fn exhausted_network<'a>(tables: &'a Tables, task: &Task) -> Option<&'a Network> {
    let (name, _) = task.status.error.strip_prefix(NO_FREE_ADDRESS)?.split_once(": ")?;
    tables.network_named(name).map(AsRef::as_ref)
}

impl AddressRange {
    /// Iterates over the whole range, starting after `previous` if it is in this subnet.
    fn after(&self, previous: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let previous = previous.filter(|address| self.subnet.contains(*address));
        let next = previous.map_or(self.first, |address| number_of(address) + 1);
        let to_end = next.max(self.first)..=self.last;
        let wrapped_around = self.first..next.min(self.last + 1);
        let numbers = to_end.chain(wrapped_around);
        numbers.filter_map(|number| self.subnet.address_from_bits(number))
    }
}

/// Returns the allocatable range of each subnet, using the IPv4 subnets if there are any. The network address and the
/// broadcast address are excluded.
fn allocatable_ranges(network: &Network) -> Vec<AddressRange> {
    let is_primary_family = |subnet: &Cidr| {
        network
            .subnet
            .is_some_and(|first| first.address.is_ipv4() == subnet.address.is_ipv4())
    };
    network
        .subnets()
        .filter(is_primary_family)
        .filter_map(|subnet| allocatable_range(network, subnet))
        .collect()
}

/// Returns the subnet's host addresses within its configured IP range, or `None` if there are none.
fn allocatable_range(network: &Network, subnet: Cidr) -> Option<AddressRange> {
    let (lowest, highest) = subnet.bounds();
    let mut first = lowest.checked_add(1)?;
    let mut last = highest.checked_sub(1)?;
    if let Some((low, high)) = network.range(subnet).map(|range| range.bounds()) {
        first = first.max(low);
        last = last.min(high);
    }
    (first <= last).then_some(AddressRange { subnet, first, last })
}

/// Returns whether the address is in the subnet, and is neither its first nor its last.
pub(super) fn is_host_address(subnet: Cidr, address: IpAddr) -> bool {
    let (first, last) = subnet.bounds();
    let is_at = |bits| subnet.address_from_bits(bits) == Some(address);
    subnet.contains(address) && !is_at(first) && !is_at(last)
}

/// Returns the addresses in `shoal.virtual-ips`.
pub(super) fn chosen_ips(spec: &ServiceSpec) -> impl Iterator<Item = IpAddr> {
    label::entries(&spec.labels, VIRTUAL_IPS)
        .into_iter()
        .filter_map(|entry| entry.parse().ok())
}

/// Returns the addresses that are never allocated: gateways and the user's auxiliary addresses.
fn reserved_addresses(network: &Network) -> impl Iterator<Item = IpAddr> {
    network
        .subnets()
        .filter_map(|subnet| network.gateway(subnet))
        .chain(network.spec.reserved.values().copied())
}

/// Returns how many addresses a network has for services and tasks.
fn size(network: &Network) -> u128 {
    let range_size = |part: &AddressRange| {
        let reserved: BTreeSet<u128> = reserved_addresses(network).map(number_of).collect();
        let total = part.last - part.first + 1;
        let reserved_count = reserved.range(part.first..=part.last).count();
        total - reserved_count as u128
    };
    allocatable_ranges(network).iter().map(range_size).sum()
}

fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, Meta, NetworkSpec};

    use super::*;

    #[test]
    fn the_network_and_broadcast_addresses_cannot_be_claimed() {
        let address = |last: u8| IpAddr::from([10, 1, 0, last]);
        let network = Network {
            id: NetworkId::from_random(1),
            meta: Meta::default(),
            spec: NetworkSpec::default(),
            subnet: Some(Cidr {
                address: address(0),
                prefix: 29,
            }),
            extra_subnets: Vec::new(),
            vni: None,
        };
        let tables = Tables::default();
        let mut pools = Pools::new(&tables);
        assert!(pools.claim(&network, address(0)).is_err());
        assert!(pools.claim(&network, address(7)).is_err());
        assert!(pools.claim(&network, address(6)).is_ok());
    }
}
