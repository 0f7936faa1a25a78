//! Chooses the address that each new node advertises, and the pool for overlay networks. Does no I/O.

use std::cmp::Reverse;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use super::probe::Target;

/// An IPv4 subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subnet(Ipv4Addr, u32);

pub(super) const DEFAULT_POOL: Subnet = Subnet(Ipv4Addr::new(10, 0, 0, 0), 8);

impl Subnet {
    /// Parses `ADDRESS[/LENGTH]`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/').unwrap_or((text, "32"));
        Some(Self(address.parse().ok()?, length.parse().ok().filter(|length| *length <= 32)?))
    }

    pub(super) fn contains(self, address: IpAddr) -> bool {
        address.is_ipv4() && common_bits(self.0.into(), address) >= self.1
    }

    /// Returns whether this route overlaps `subnet`. Wider routes than any pool are a VPN's default route.
    pub(crate) fn collides_with(self, subnet: Self) -> bool {
        self.1 >= 8 && (self.contains(subnet.0.into()) || subnet.contains(self.0.into()))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.0, self.1)
    }
}

/// Returns the largest pool that overlaps no route: a part of 10.0.0.0/8, or else a range that bridges do not use.
pub(super) fn free_pool(routes: &[Subnet]) -> Option<Subnet> {
    let parts = |length: u32| {
        let part = move |index: u32| Subnet((DEFAULT_POOL.0.to_bits() | index << (32 - length)).into(), length);
        (0..1 << (length - 8)).rev().map(part)
    };
    let others = [Subnet(Ipv4Addr::new(172, 16, 0, 0), 16), Subnet(Ipv4Addr::new(198, 18, 0, 0), 15)];
    let is_free = |pool: &Subnet| routes.iter().all(|route| !route.collides_with(*pool));
    (8..=16).flat_map(parts).chain(others).find(is_free)
}

/// The range 100.64.0.0/10 counts as private, because mesh VPNs use it.
pub(super) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_shared = Subnet(Ipv4Addr::new(100, 64, 0, 0), 10).contains(address);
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
pub(super) struct Site<'a> {
    pub(super) name: &'a str,
    pub(super) addresses: Vec<IpAddr>,
    /// What this host does not reach.
    pub(super) unreachable: &'a [Target],
}

/// Returns an address for each of the first `count` sites, all of one family, or `None` for a site that has none.
/// `ports` is the number of ports that were tested on each address.
pub(super) fn choose(sites: &[Site<'_>], count: usize, ports: usize) -> Vec<Option<IpAddr>> {
    let choose_in = |is_ipv4: bool| {
        let has_family = |site: &&Site<'_>| site.addresses.iter().any(|address| address.is_ipv4() == is_ipv4);
        let best = |site: &Site<'_>| {
            let candidates = site.addresses.iter().filter(|address| address.is_ipv4() == is_ipv4);
            candidates.map(|address| (rank(sites, site, *address, ports), *address)).min_by_key(|(rank, _)| *rank)
        };
        let chosen: Vec<_> = sites[..count].iter().map(best).collect();
        let lacking = |sites: &[Site<'_>]| sites.len() - sites.iter().filter(has_family).count();
        let unreached = chosen.iter().flatten().filter(|(rank, _)| rank.is_unreached).count();
        ((lacking(&sites[count..]), lacking(&sites[..count]), unreached), chosen)
    };
    let (ipv4_faults, ipv4) = choose_in(true);
    let (ipv6_faults, ipv6) = choose_in(false);
    let chosen = if ipv4_faults <= ipv6_faults { ipv4 } else { ipv6 };
    chosen.into_iter().map(|best| best.map(|(_, address)| address)).collect()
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
    let failures =
        |other: &Site<'_>| other.unreachable.iter().filter(|it| it.host == site.name && it.address == address).count();
    let nearness = |other: &Site<'_>| {
        let bits =
            other.addresses.iter().map(|theirs| if *theirs == address { 0 } else { common_bits(*theirs, address) });
        bits.max().unwrap_or(0)
    };
    // A single host keeps its first address.
    let Some(nearness) = others().map(nearness).min() else { return Rank::default() };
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
            let routes: Vec<Subnet> = routes.iter().map(|route| Subnet::parse(route).unwrap()).collect();
            free_pool(&routes).map(|pool| pool.to_string())
        };
        assert_eq!(pool(&["192.168.1.0/24", "0.0.0.0/1"]).unwrap(), "10.0.0.0/8");
        assert_eq!(pool(&["10.0.0.0/16"]).unwrap(), "10.128.0.0/9");
        assert_eq!(pool(&["10.0.0.1", "10.255.0.0/24"]).unwrap(), "10.128.0.0/10");
        assert_eq!(pool(&["10.0.0.0/8"]).unwrap(), "172.16.0.0/16");
        assert_eq!(pool(&["10.0.0.0/8", "172.16.0.0/12", "198.18.0.0/15"]), None);
    }
}
