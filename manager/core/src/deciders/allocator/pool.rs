//! The addresses of networks that nobody has.
//!
//! On one network no two addresses end alike, in the last four bytes: everybody's Ethernet address is made of them, and so
//! is the IPv6 address beside one of IPv4.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, Network, NetworkAttachment, NetworkId, PortProtocol, ServiceId, address_tail};

use crate::store::Tables;

/// Where the last searches ended, and who went away with too little.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The address that each network gave last.
    pub addresses: BTreeMap<NetworkId, IpAddr>,
    /// The port that was given last, of each protocol.
    pub ports: BTreeMap<PortProtocol, u16>,
    /// Services that got less than they asked for, because there was no more.
    pub short: BTreeSet<ServiceId>,
}

/// What networks have left, and what was given since the tables were as they are.
pub(super) struct Pools<'a> {
    tables: &'a Tables,
    given: BTreeSet<(NetworkId, IpAddr)>,
    /// Parts, by their first number, that were searched in vain: a large one takes milliseconds.
    full: BTreeSet<(NetworkId, u128)>,
}

/// Addresses of one subnet that may be given, as numbers.
struct Part {
    subnet: Cidr,
    first: u128,
    last: u128,
}

impl<'a> Pools<'a> {
    pub(super) fn new(tables: &'a Tables) -> Self {
        Self { tables, given: BTreeSet::new(), full: BTreeSet::new() }
    }

    /// The next free address after the one that was given last, going round; of the first subnet that has one.
    pub(super) fn take(&mut self, network: NetworkId, cursor: &mut Cursor) -> Option<Cidr> {
        let stored = self.tables.network(network)?;
        let parts = parts(stored);
        let kept: Vec<u32> = kept(stored).map(address_tail).collect();
        let is_held = |address: IpAddr| {
            self.tables.addresses().is_held(network, address) || self.given.contains(&(network, address))
        };
        let alike = |address: IpAddr| parts.iter().filter_map(move |part| part.subnet.ending_as(address));
        let is_free = |address: &IpAddr| {
            !kept.contains(&address_tail(*address))
                && !is_held(*address)
                && !alike(*address).any(|other| is_held(other.address))
        };
        let last = cursor.addresses.get(&network).copied();
        let found = parts.iter().find_map(|part| {
            if self.full.contains(&(network, part.first)) {
                return None;
            }
            let address = part.after(last).find(is_free);
            self.full.extend(address.is_none().then_some((network, part.first)));
            Some(Cidr { address: address?, prefix: part.subnet.prefix })
        })?;
        cursor.addresses.insert(network, found.address);
        self.given.insert((network, found.address));
        Some(found)
    }

    /// This very address, or why not.
    pub(super) fn claim(&mut self, network: &Network, address: IpAddr) -> Result<Cidr, String> {
        let (id, name) = (network.id, &network.spec.name);
        let is_ipv4 = network.subnet.is_some_and(|first| first.address.is_ipv4());
        let own = |subnet: &Cidr| subnet.address.is_ipv4() == is_ipv4 && subnet.contains(address);
        let Some(subnet) = network.subnets().find(own) else {
            let of = network.subnets().filter(|subnet| subnet.address.is_ipv4() == is_ipv4);
            let of: Vec<String> = of.map(|subnet| subnet.to_string()).collect();
            return Err(format!("address {address} is not of network {name}: name one of {}", of.join(", ")));
        };
        let is_held = |other: IpAddr| self.tables.addresses().is_held(id, other) || self.given.contains(&(id, other));
        let mut alike = network.subnets().filter_map(|subnet| subnet.ending_as(address));
        let is_kept = kept(network).any(|other| address_tail(other) == address_tail(address));
        if is_kept || is_held(address) || alike.any(|other| is_held(other.address)) {
            return Err(format!("Address already in use: {address} is another's on network {name}"));
        }
        self.given.insert((id, address));
        Ok(Cidr { address, prefix: subnet.prefix })
    }

    /// Takes back what was given for nothing.
    pub(super) fn give_back(&mut self, held: &[NetworkAttachment]) {
        for one in held {
            self.given.remove(&(one.network, one.address.address));
        }
    }

    /// That a network has no address left, and what helps.
    pub(super) fn shortage(&self, network: &Network) -> String {
        let given = self.given.iter().filter(|(id, _)| *id == network.id).count();
        let used = self.tables.addresses().count(network.id) + given;
        let name = &network.spec.name;
        let size = size(network);
        let remedy = if network.spec.ingress {
            "remove tasks of services with published ports"
        } else {
            "remove tasks or services from it, or move services to a network with a larger subnet"
        };
        format!("no free address on network {name}: {used} of {size} are in use; {remedy}")
    }
}

impl Part {
    /// All of them, beginning after `last` where that is one.
    fn after(&self, last: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let last = last.filter(|last| self.subnet.contains(*last));
        let next = last.map_or(self.first, |address| number_of(address) + 1);
        let in_turn = (next.max(self.first)..=self.last).chain(self.first..next.min(self.last + 1));
        in_turn.filter_map(|number| self.subnet.numbered(number))
    }
}

/// What may be given, subnet by subnet: of IPv4 where the network has that. The lowest of a subnet is the network's, the
/// highest is broadcast.
fn parts(network: &Network) -> Vec<Part> {
    let is_given =
        |subnet: &Cidr| network.subnet.is_some_and(|first| first.address.is_ipv4() == subnet.address.is_ipv4());
    let part = |subnet: Cidr| {
        let (lowest, highest) = subnet.bounds();
        let (mut first, mut last) = (lowest.checked_add(1)?, highest.checked_sub(1)?);
        if let Some((low, high)) = network.range(subnet).map(|range| range.bounds()) {
            (first, last) = (first.max(low), last.min(high));
        }
        (first <= last).then_some(Part { subnet, first, last })
    };
    network.subnets().filter(is_given).filter_map(part).collect()
}

/// What nobody is given: gateways, and what the user has reserved.
fn kept(network: &Network) -> impl Iterator<Item = IpAddr> {
    network.subnets().filter_map(|subnet| network.gateway(subnet)).chain(network.spec.reserved.values().copied())
}

/// How many addresses a network has for services and tasks.
fn size(network: &Network) -> u128 {
    let of_part = |part: &Part| {
        let kept: BTreeSet<u128> = kept(network).map(number_of).collect();
        part.last - part.first + 1 - kept.range(part.first..=part.last).count() as u128
    };
    parts(network).iter().map(of_part).sum()
}

fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}
