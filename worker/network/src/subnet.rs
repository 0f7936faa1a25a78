//! Chooses bridge subnets and allocates addresses in them.
//!
//! This module does no I/O. `actor` supplies the existing routes and endpoints.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use shoal_proto::model::Cidr;

use super::AddressPool;

/// The IPv6 subnet of the gateway bridge on every host: a unique local prefix (RFC 4193), randomly generated once for
/// Shoal. Its addresses never leave the host.
pub(super) const BRIDGE_IPV6: Cidr = Cidr {
    address: IpAddr::V6(Ipv6Addr::new(0xfd53, 0x9b1c, 0x74e3, 0, 0, 0, 0, 0)),
    prefix: 64,
};

/// The IPv6 subnet of the default bridge for standalone containers.
pub(super) const LOCAL_BRIDGE_IPV6: Cidr = Cidr {
    address: IpAddr::V6(Ipv6Addr::new(0xfd53, 0x9b1c, 0x74e4, 0, 0, 0, 0, 0)),
    prefix: 64,
};

/// Returns the first subnet of `pools` that overlaps none of `taken`.
pub(super) fn free_subnet(pools: &[AddressPool], taken: &[Cidr]) -> Option<Cidr> {
    pools.iter().find_map(|pool| {
        let (mut start, _) = pool.base.bounds();
        // An IPv6 pool can hold billions of subnets, so each step skips all that one taken range covers.
        loop {
            let candidate = Cidr {
                address: pool.base.address_from_bits(start)?,
                prefix: pool.size,
            };
            let Some(other) = taken.iter().find(|other| candidate.overlaps(other)) else {
                return Some(candidate);
            };
            let (_, candidate_end) = candidate.bounds();
            let (_, taken_end) = other.bounds();
            start = candidate_end.max(taken_end).checked_add(1)?;
        }
    })
}

/// Returns the bridge's own address: `subnet` itself if it has host bits, otherwise its first host address. Returns
/// `None` unless that is a host address in an IPv4 subnet with room for a container.
pub(super) fn gateway(subnet: Cidr) -> Option<Cidr> {
    let (lowest, highest) = subnet.bounds();
    // An address without host bits is the network address, `lowest`. The gateway is then the address after it.
    let gateway_number = number_of(subnet.address).max(lowest.checked_add(1)?);
    let is_usable = subnet.address.is_ipv4() && (1..=30).contains(&subnet.prefix) && gateway_number < highest;
    if !is_usable {
        return None;
    }
    Some(Cidr {
        address: subnet.address_from_bits(gateway_number)?,
        prefix: subnet.prefix,
    })
}

/// Returns the next free address after `last_allocated`, wrapping around. `range` limits the search to a part of the
/// subnet. Addresses are reused as late as possible, so that packets for a previous owner do not reach the new one.
pub(super) fn next_in_range(
    subnet: Cidr,
    range: Option<Cidr>,
    taken: &BTreeSet<IpAddr>,
    last_allocated: Option<IpAddr>,
) -> Option<IpAddr> {
    let (lowest, highest) = subnet.bounds();
    let (range_first, range_last) = range.unwrap_or(subnet).bounds();
    // Exclude the network and broadcast addresses.
    let first = range_first.max(lowest.checked_add(1)?);
    let end = range_last.min(highest.checked_sub(1)?).checked_add(1)?;
    let next = last_allocated.map_or(first, |address| number_of(address).saturating_add(1));
    let start = if (first..end).contains(&next) { next } else { first };
    let address_if_free = |number: u128| {
        subnet
            .address_from_bits(number)
            .filter(|address| !taken.contains(address))
    };
    (start..end).chain(first..start).find_map(address_if_free)
}

/// Returns the lower and the upper half of a subnet, or `None` for a single address.
pub(super) fn halves(subnet: Cidr) -> Option<[Cidr; 2]> {
    let (lowest, highest) = subnet.bounds();
    if lowest == highest {
        return None;
    }
    let prefix = subnet.prefix + 1;
    let ends = [subnet.address_from_bits(lowest)?, subnet.address_from_bits(highest)?];
    Some(ends.map(|address| Cidr { address, prefix }.network()))
}

/// Returns an address as a number, like the bounds of a subnet.
fn number_of(address: IpAddr) -> u128 {
    let (number, _) = Cidr::host(address).bounds();
    number
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BridgeSettings;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    fn first_free(pools: &[(&str, u8)], ipv4: bool, taken: &[&str]) -> Option<Cidr> {
        let address_pools = pools
            .iter()
            .map(|(base, size)| AddressPool {
                base: cidr(base),
                size: *size,
            })
            .collect();
        let settings = BridgeSettings {
            address_pools,
            ..BridgeSettings::default()
        };
        free_subnet(
            &settings.pools(ipv4),
            &taken.iter().copied().map(cidr).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn built_in_pools_end_with_192_168() {
        let free = |taken: &[&str]| first_free(&[], true, taken);
        assert_eq!(free(&[]), Some(cidr("172.17.0.0/16")));
        assert_eq!(free(&["172.17.4.0/24", "172.18.0.0/15"]), Some(cidr("172.20.0.0/16")));
        assert_eq!(
            free(&["172.16.0.0/13", "172.24.0.0/14", "172.28.0.0/15", "172.30.0.0/16"]),
            Some(cidr("172.31.0.0/16"))
        );
        assert_eq!(
            free(&["172.16.0.0/12", "192.168.0.9/32"]),
            Some(cidr("192.168.16.0/20"))
        );
        assert_eq!(free(&["172.16.0.0/12", "192.168.0.0/16"]), None);
    }

    #[test]
    fn configured_pools_replace_the_built_in_ones_of_their_family() {
        let pools = [("10.61.0.0/23", 24), ("fd61::/16", 112), ("10.70.0.0/16", 16)];
        assert_eq!(first_free(&pools, true, &["10.61.0.7/32"]), Some(cidr("10.61.1.0/24")));
        assert_eq!(first_free(&pools, true, &["10.61.0.0/16"]), Some(cidr("10.70.0.0/16")));
        assert_eq!(first_free(&pools, true, &["10.0.0.0/8"]), None);
        assert_eq!(first_free(&pools, false, &["fd61::/17"]), Some(cidr("fd61:8000::/112")));
        assert_eq!(first_free(&pools[1..2], true, &[]), Some(cidr("172.17.0.0/16")));
    }

    #[test]
    fn the_gateway_is_a_host_address() {
        assert_eq!(gateway(cidr("172.17.0.0/29")), Some(cidr("172.17.0.1/29")));
        assert_eq!(gateway(cidr("172.17.0.6/29")), Some(cidr("172.17.0.6/29")));
        for unusable in ["172.17.0.7/29", "172.17.0.0/31", "fd00::1/16"] {
            assert_eq!(gateway(cidr(unusable)), None, "{unusable}");
        }
    }

    #[test]
    fn allocation_wraps_around_and_runs_out() {
        let subnet = cidr("172.17.0.0/29");
        let address = |last: u8| IpAddr::from([172, 17, 0, last]);
        let mut taken = BTreeSet::from([address(1)]);
        let mut last = None;
        for expected in [2, 3, 4, 5, 6] {
            last = next_in_range(subnet, None, &taken, last);
            assert_eq!(last, Some(address(expected)));
            taken.insert(address(expected));
        }
        assert_eq!(next_in_range(subnet, None, &taken, last), None);
        taken.remove(&address(2));
        assert_eq!(next_in_range(subnet, None, &taken, last), Some(address(2)));
    }

    #[test]
    fn a_subnet_has_two_halves() {
        assert_eq!(
            halves(cidr("172.20.0.0/16")),
            Some(["172.20.0.0/17", "172.20.128.0/17"].map(cidr))
        );
        assert_eq!(
            halves(cidr("fd00::/64")),
            Some(["fd00::/65", "fd00::8000:0:0:0/65"].map(cidr))
        );
        assert_eq!(halves(cidr("172.20.0.1/32")), None);
    }

    #[test]
    fn a_range_bounds_addresses() {
        let subnet = cidr("10.9.0.0/24");
        let address = |last: u8| IpAddr::from([10, 9, 0, last]);
        let mut taken = BTreeSet::from([address(1)]);
        assert_eq!(next_in_range(subnet, None, &taken, None), Some(address(2)));
        let range = Some(cidr("10.9.0.128/30"));
        let mut last = None;
        for expected in [128, 129, 130, 131] {
            last = next_in_range(subnet, range, &taken, last);
            assert_eq!(last, Some(address(expected)));
            taken.insert(address(expected));
        }
        assert_eq!(next_in_range(subnet, range, &taken, last), None);
        assert_eq!(
            next_in_range(subnet, Some(cidr("10.9.0.252/30")), &taken, Some(address(254))),
            Some(address(252))
        );
        assert_eq!(next_in_range(cidr("10.9.0.0/31"), None, &taken, None), None);
        let [gateway, second, third] = ["fd00::1", "fd00::2", "fd00::3"].map(|text| text.parse::<IpAddr>().unwrap());
        let next =
            |taken: &[IpAddr], last| next_in_range(cidr("fd00::/64"), None, &taken.iter().copied().collect(), last);
        assert_eq!(next(&[gateway], None), Some(second));
        assert_eq!(next(&[gateway], Some(second)), Some(third));
    }
}
