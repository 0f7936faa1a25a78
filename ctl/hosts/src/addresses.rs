//! Chooses the address that each new node advertises, and the pool for overlay networks. Does no I/O.
//!
//! A host often has several addresses. Each gets a [`Rank`] from the probes and from the other hosts' addresses, and
//! the best one wins. All nodes must use one family, so the choice is made for IPv4 and for IPv6, and the better one is
//! kept.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use crate::probe::ProbeTarget;
use crate::subnets;

pub(crate) const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);

/// The ranges outside [`DEFAULT_POOL`] that Docker's bridges do not use.
const OTHER_POOLS: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

/// The prefix length of the smallest part of [`DEFAULT_POOL`] that is still used as a pool.
const POOL_PREFIX_MAX: u8 = 16;

/// The shared address space of RFC 6598. It counts as private, because mesh VPNs use it.
const SHARED_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// Two addresses are taken to be in the same private range if they have this many leading bits in common.
const SAME_RANGE_BITS: u32 = 8;

/// Returns the largest pool that overlaps no route. It tries 10.0.0.0/8, then its halves, its quarters and so on, and
/// takes the highest free part of the first size that has one. If none is free, it tries [`OTHER_POOLS`].
pub(crate) fn free_pool(routes: &[Ipv4Net]) -> Option<Ipv4Net> {
    let is_free = |pool: &Ipv4Net| routes.iter().all(|route| !subnets::collide(*route, *pool));
    for prefix_length in DEFAULT_POOL.prefix_len()..=POOL_PREFIX_MAX {
        if let Ok(parts) = DEFAULT_POOL.subnets(prefix_length)
            && let Some(highest_free) = parts.filter(is_free).last()
        {
            return Some(highest_free);
        }
    }
    OTHER_POOLS.into_iter().find(is_free)
}

/// Returns whether traffic to the address may cross the internet.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || SHARED_RANGE.contains(&v4)),
        IpAddr::V6(v6) => !(v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local()),
    }
}

/// Returns the length of the common prefix, which is 0 for addresses of different families.
fn common_bits(left: IpAddr, right: IpAddr) -> u32 {
    match (left, right) {
        (IpAddr::V4(left), IpAddr::V4(right)) => (left.to_bits() ^ right.to_bits()).leading_zeros(),
        (IpAddr::V6(left), IpAddr::V6(right)) => (left.to_bits() ^ right.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// A new host with the addresses that it could advertise, or an existing node with its one address.
pub(crate) struct Site<'a> {
    pub(crate) name: &'a str,
    pub(crate) addresses: Vec<IpAddr>,
    /// The probes from this host that have failed.
    pub(crate) unreachable: &'a [ProbeTarget],
}

impl Site<'_> {
    /// Counts the ports that this site has failed to reach at `address`, which belongs to the host named `host`.
    fn failed_probes(&self, host: &str, address: IpAddr) -> usize {
        let is_there = |target: &&ProbeTarget| target.host == host && target.address == address;
        self.unreachable.iter().filter(is_there).count()
    }

    /// Returns the most leading bits that another host's `address` has in common with any address of this site. An
    /// identical address does not count, because two hosts that both have it must be on separate networks.
    fn nearness(&self, address: IpAddr) -> u32 {
        let different = self.addresses.iter().filter(|own| **own != address);
        different.map(|own| common_bits(*own, address)).max().unwrap_or(0)
    }
}

/// The hosts that must reach each other.
pub(crate) struct Sites<'a> {
    pub(crate) new_hosts: Vec<Site<'a>>,
    pub(crate) nodes: Vec<Site<'a>>,
    /// The number of ports that were probed on each address of a new host.
    pub(crate) probed_ports: usize,
}

/// The best addresses of one family.
struct Choice {
    addresses: Vec<Option<IpAddr>>,
    faults: FamilyFaults,
}

/// What speaks against a family. The derived order compares the fields from the top, so the worst fault is first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FamilyFaults {
    nodes_without_address: usize,
    new_hosts_without_address: usize,
    /// The new hosts whose best address some other host cannot reach at all.
    unreached_hosts: usize,
}

/// What speaks against an address; the lowest rank wins. The derived order compares the fields from the top. If a
/// firewall makes the probes of all addresses fail, the later fields still decide.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Some host reaches none of the address's ports.
    is_unreached: bool,
    /// The address is private, and some host has no other address in the same private range.
    is_isolated: bool,
    is_public: bool,
    failed_probes: usize,
    /// The leading bits that the address has in common with the most distant host. More is better, so the order is
    /// reversed.
    nearness: Reverse<u32>,
}

impl Sites<'_> {
    /// Returns an address for each new host, in their order and all of one family. It is `None` for a host that has no
    /// address of that family.
    pub(crate) fn choose_addresses(&self) -> Vec<Option<IpAddr>> {
        let ipv4 = self.choose_in_family(IpAddr::is_ipv4);
        let ipv6 = self.choose_in_family(IpAddr::is_ipv6);
        if ipv4.faults <= ipv6.faults {
            ipv4.addresses
        } else {
            ipv6.addresses
        }
    }

    fn choose_in_family(&self, is_in_family: fn(&IpAddr) -> bool) -> Choice {
        let mut addresses = Vec::new();
        let mut unreached_hosts = 0;
        for site in &self.new_hosts {
            let candidates = site.addresses.iter().copied().filter(is_in_family);
            let best = candidates.min_by_key(|address| self.rank(site, *address));
            if best.is_some_and(|address| self.rank(site, address).is_unreached) {
                unreached_hosts += 1;
            }
            addresses.push(best);
        }
        let lacks_family = |site: &&Site<'_>| !site.addresses.iter().any(is_in_family);
        let faults = FamilyFaults {
            nodes_without_address: self.nodes.iter().filter(lacks_family).count(),
            new_hosts_without_address: self.new_hosts.iter().filter(lacks_family).count(),
            unreached_hosts,
        };
        Choice { addresses, faults }
    }

    /// Ranks one of the addresses of `site`, from the view of all other hosts.
    fn rank(&self, site: &Site<'_>, address: IpAddr) -> Rank {
        let all = self.new_hosts.iter().chain(&self.nodes);
        let peers: Vec<&Site<'_>> = all.filter(|peer| peer.name != site.name).collect();
        let Some(nearness) = peers.iter().map(|peer| peer.nearness(address)).min() else {
            // Without peers, all addresses rank alike, and the host keeps its first one.
            return Rank::default();
        };
        let failures: Vec<usize> = peers
            .iter()
            .map(|peer| peer.failed_probes(site.name, address))
            .collect();
        Rank {
            is_unreached: failures.iter().any(|count| *count >= self.probed_ports),
            is_isolated: !is_public(address) && nearness < SAME_RANGE_BITS,
            is_public: is_public(address),
            failed_probes: failures.iter().sum(),
            nearness: Reverse(nearness),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_the_largest_that_no_host_routes() {
        let pool = |routes: &[&str]| {
            let routes: Vec<Ipv4Net> = routes.iter().map(|route| subnets::parse(route).unwrap()).collect();
            free_pool(&routes).map(|pool| pool.to_string())
        };
        assert_eq!(pool(&["192.168.1.0/24", "0.0.0.0/1"]).unwrap(), "10.0.0.0/8");
        assert_eq!(pool(&["10.0.0.0/16"]).unwrap(), "10.128.0.0/9");
        assert_eq!(pool(&["10.0.0.1", "10.255.0.0/24"]).unwrap(), "10.128.0.0/10");
        assert_eq!(pool(&["10.0.0.0/8"]).unwrap(), "172.16.0.0/16");
        assert_eq!(pool(&["10.0.0.0/8", "172.16.0.0/12", "198.18.0.0/15"]), None);
    }
}
