//! Reads the IPv4 subnets of routes and pools, and tells whether they collide.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// A route with a shorter prefix is wider than any pool. It is taken for a default route, such as a VPN's 0.0.0.0/1.
const POOL_PREFIX_MIN: u8 = 8;

/// Parses `ADDRESS[/LENGTH]`. Returns `None` for anything else, including IPv6.
#[must_use]
pub fn parse(text: &str) -> Option<Ipv4Net> {
    text.parse()
        .ok()
        .or_else(|| text.parse::<Ipv4Addr>().ok().map(Ipv4Net::from))
}

/// Returns whether a host's route overlaps a subnet. A default route does not count.
#[must_use]
pub fn collide(route: Ipv4Net, subnet: Ipv4Net) -> bool {
    let overlaps = route.contains(&subnet.addr()) || subnet.contains(&route.addr());
    route.prefix_len() >= POOL_PREFIX_MIN && overlaps
}
