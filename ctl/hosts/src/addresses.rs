//! Chooses the address that each new node advertises, and the pool for overlay networks. Does no I/O.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use crate::probe::Target;
use crate::subnets;

pub(crate) const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);

/// The ranges outside [`DEFAULT_POOL`] that Docker's bridges do not use.
const OTHER_POOLS: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

/// Returns the largest pool that overlaps no route: the last free part of 10.0.0.0/8, or else another range.
pub(crate) fn free_pool(routes: &[Ipv4Net]) -> Option<Ipv4Net> {
    let is_free = |pool: &Ipv4Net| routes.iter().all(|route| !subnets::collide(*route, *pool));
    let last_free_part = |length: u8| DEFAULT_POOL.subnets(length).ok()?.filter(is_free).last();
    (8..=16)
        .find_map(last_free_part)
        .or_else(|| OTHER_POOLS.into_iter().find(is_free))
}

/// The range 100.64.0.0/10 counts as private, because mesh VPNs use it.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_shared = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10).contains(&v4);
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared)
        }
        IpAddr::V6(v6) => !(v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local()),
    }
}

fn common_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// A new host with its candidates, or a node with its one address.
pub(crate) struct Site<'a> {
    pub(crate) name: &'a str,
    pub(crate) addresses: Vec<IpAddr>,
    /// What this host does not reach.
    pub(crate) unreachable: &'a [Target],
}

/// Returns an address for each of the first `count` sites, all of one family, or `None` for a site that has none.
/// `ports` is the number of ports that were tested on each address.
pub(crate) fn choose(sites: &[Site<'_>], count: usize, ports: usize) -> Vec<Option<IpAddr>> {
    let ipv4 = choose_in_family(sites, count, ports, IpAddr::is_ipv4);
    let ipv6 = choose_in_family(sites, count, ports, IpAddr::is_ipv6);
    if ipv4.faults <= ipv6.faults {
        ipv4.addresses
    } else {
        ipv6.addresses
    }
}

/// The best addresses of one family.
struct Choice {
    addresses: Vec<Option<IpAddr>>,
    faults: FamilyFaults,
}

/// The worst first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FamilyFaults {
    nodes_without_address: usize,
    new_hosts_without_address: usize,
    unreached_hosts: usize,
}

fn choose_in_family(sites: &[Site<'_>], count: usize, ports: usize, is_in_family: fn(&IpAddr) -> bool) -> Choice {
    let (new_hosts, nodes) = sites.split_at(count);
    let mut addresses = Vec::new();
    let mut unreached_hosts = 0;
    for site in new_hosts {
        let candidates = site.addresses.iter().copied().filter(is_in_family);
        let best = candidates.min_by_key(|address| rank(sites, site, *address, ports));
        if best.is_some_and(|address| rank(sites, site, address, ports).is_unreached) {
            unreached_hosts += 1;
        }
        addresses.push(best);
    }
    let lacking = |sites: &[Site<'_>]| {
        sites
            .iter()
            .filter(|site| !site.addresses.iter().any(is_in_family))
            .count()
    };
    let faults = FamilyFaults {
        nodes_without_address: lacking(nodes),
        new_hosts_without_address: lacking(new_hosts),
        unreached_hosts,
    };
    Choice { addresses, faults }
}

/// The faults of an address, the worst first. The later fields decide where a firewall hides the answer.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Some host reaches none of its ports.
    is_unreached: bool,
    /// It is private, and some host has no other address in the same private range.
    is_isolated: bool,
    is_public: bool,
    failed_probes: usize,
    nearness: Reverse<u32>,
}

fn rank(sites: &[Site<'_>], site: &Site<'_>, address: IpAddr, ports: usize) -> Rank {
    let others = || sites.iter().filter(|other| other.name != site.name);
    let failures = |other: &Site<'_>| {
        other
            .unreachable
            .iter()
            .filter(|it| it.host == site.name && it.address == address)
            .count()
    };
    let nearness = |other: &Site<'_>| {
        let bits = other.addresses.iter().map(|theirs| {
            if *theirs == address {
                0
            } else {
                common_bits(*theirs, address)
            }
        });
        bits.max().unwrap_or(0)
    };
    // A single host keeps its first address.
    let Some(nearness) = others().map(nearness).min() else {
        return Rank::default();
    };
    Rank {
        is_unreached: others().any(|other| failures(other) >= ports),
        is_isolated: !is_public(address) && nearness < 8,
        is_public: is_public(address),
        failed_probes: others().map(failures).sum(),
        nearness: Reverse(nearness),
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
