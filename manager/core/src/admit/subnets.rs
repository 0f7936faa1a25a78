//! Which subnets a new network may have.

use std::net::IpAddr;

use shoal_proto::model::{AddressFamilies, Cidr, ControlError, ControlErrorKind, IpamConfig, NetworkSpec};

use super::Problems;
use crate::deciders::constraint::name_of;
use crate::deciders::subnet::{free_ipv6_subnet, free_subnet, hidden_route, mesh_subnet, overlapped};
use crate::limits::{IPV6_MTU, IPV6_PREFIX_BESIDE_IPV4, SUBNETS_A_NETWORK};
use crate::store::Tables;

/// Hosts keep these for themselves.
const RESERVED: [&str; 6] = ["127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"];

/// Whether a network has addresses of a family, by its wish. Published ports are answered in both, unless packets are to be
/// shorter than IPv6 lets them be.
pub(super) fn has_family(spec: &NetworkSpec, ipv4: bool) -> bool {
    let is_asked = match spec.families {
        AddressFamilies::Ipv4 => ipv4,
        AddressFamilies::Ipv6 => !ipv4,
        AddressFamilies::Both => true,
    };
    let is_meshs = spec.ingress && (ipv4 || wished_mtu(spec).is_none_or(|mtu| mtu >= IPV6_MTU));
    is_asked || is_meshs || spec.ipam.iter().any(|config| config.subnet.address.is_ipv4() == ipv4)
}

/// Looks at the subnets that the user named.
pub(super) fn check_subnets(tables: &Tables, spec: &NetworkSpec, problems: &mut Problems) {
    problems.add_if(spec.ipam.len() > SUBNETS_A_NETWORK, || {
        format!("{} subnets were named: name at most {SUBNETS_A_NETWORK}", spec.ipam.len())
    });
    for (position, config) in spec.ipam.iter().enumerate() {
        let subnet = config.subnet;
        let before = spec.ipam.iter().take(position).find(|other| other.subnet.overlaps(&subnet));
        if let Some(other) = before {
            problems.add(format!("subnets {} and {subnet} of this network overlap: name each once", other.subnet));
        }
        check_room(&subnet, has_family(spec, true), problems);
        check_place(tables, &subnet, problems);
        check_parts(config, has_family(spec, true), problems);
    }
}

/// The subnets of a network whose own are well: those named, and one from the pools for a family that has none. Those of
/// IPv4 come first.
pub(super) fn choose_subnets(tables: &Tables, spec: &NetworkSpec) -> Result<Vec<Cidr>, ControlError> {
    let mut subnets: Vec<Cidr> = spec.ipam.iter().map(|config| config.subnet).collect();
    let exhausted = |pools: &str| {
        let text = format!(
            "no subnet is left for network {}: every one of the swarm's default {pools} is another network's, or hosts have \
             routes to it; remove networks, or name one with --subnet",
            spec.name
        );
        ControlError::new(ControlErrorKind::FailedPrecondition, text)
    };
    let lacks = |subnets: &[Cidr], ipv4: bool| {
        has_family(spec, ipv4) && !subnets.iter().any(|subnet| subnet.address.is_ipv4() == ipv4)
    };
    if lacks(&subnets, true) {
        let free = if spec.ingress { mesh_subnet(tables) } else { free_subnet(tables) };
        subnets.push(free.ok_or_else(|| exhausted("address pools"))?);
    }
    if lacks(&subnets, false) {
        subnets.push(free_ipv6_subnet(tables).ok_or_else(|| exhausted("IPv6 addresses"))?);
    }
    subnets.sort_by_key(|subnet| subnet.address.is_ipv6());
    Ok(subnets)
}

fn check_room(subnet: &Cidr, has_ipv4: bool, problems: &mut Problems) {
    let (lowest, highest) = subnet.bounds();
    let smallest = if subnet.address.is_ipv4() { 30 } else { 126 };
    problems.add_if(highest - lowest < 3, || {
        format!("subnet {subnet} has no room for tasks: name a /{smallest} or larger")
    });
    problems.add_if(has_ipv4 && subnet.address.is_ipv6() && subnet.prefix > IPV6_PREFIX_BESIDE_IPV4, || {
        format!(
            "subnet {subnet} has no room for IPv6 addresses that end in the IPv4 ones beside them: name a \
             /{IPV6_PREFIX_BESIDE_IPV4} or larger, such as a /64"
        )
    });
}

fn check_place(tables: &Tables, subnet: &Cidr, problems: &mut Problems) {
    problems.add_if(subnet.network() != *subnet, || {
        format!("subnet {subnet} has bits beyond its prefix: write {}", subnet.network())
    });
    let mut reserved = RESERVED.iter().flat_map(|text| text.parse::<Cidr>());
    problems.add_if(reserved.any(|other| other.overlaps(subnet)), || {
        format!("subnet {subnet} can't be used: hosts keep its addresses for themselves; name a private one")
    });
    if let Some((other, taken)) = overlapped(tables, subnet) {
        problems.add(format!(
            "Pool overlaps with other one on this address space: {subnet} meets {taken} of network {}; name another",
            other.spec.name
        ));
    }
    if let Some((node, route)) = hidden_route(tables, subnet) {
        problems.add(format!(
            "Pool overlaps with other one on this address space: {subnet} would hide {route}, which host {} has a route to, \
             from containers; name another",
            name_of(&node)
        ));
    }
}

/// Gateway and range are of the subnet that they were named with.
fn check_parts(config: &IpamConfig, has_ipv4: bool, problems: &mut Problems) {
    let subnet = config.subnet;
    let inside = |address: IpAddr| subnet.contains(address);
    if let Some(gateway) = config.gateway.filter(|gateway| !inside(*gateway)) {
        problems.add(format!("no matching subnet for gateway {gateway}: name one in {subnet}"));
    }
    let Some(range) = config.range else { return };
    problems.add_if(!inside(range.address) || range.prefix < subnet.prefix, || {
        format!("no matching subnet for range {range}: name a part of {subnet}")
    });
    problems.add_if(has_ipv4 && subnet.address.is_ipv6(), || {
        format!("range {range} can't be kept: IPv6 addresses end in the IPv4 ones beside them; name a range of those")
    });
}

/// The size of packets that the user named for a network.
pub(crate) fn wished_mtu(spec: &NetworkSpec) -> Option<u32> {
    spec.driver_options.get(OPTION_MTU)?.parse().ok()
}

/// Docker's names of options that mean something here.
pub(super) const OPTION_MTU: &str = "com.docker.network.driver.mtu";
