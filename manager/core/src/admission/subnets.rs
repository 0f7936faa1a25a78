//! Validates and allocates the subnets of a new network.
//!
//! In a dual-stack network, each IPv6 address embeds the IPv4 address of the same endpoint. That limits the IPv6
//! subnets and ranges that a user can choose.

use std::net::IpAddr;

use shoal_proto::model::{AddressFamilies, Cidr, ControlError, ControlErrorKind, IpamConfig, NetworkSpec};

use super::Problems;
use crate::labels::network_options::requested_mtu;
use crate::limits::{DUAL_STACK_IPV6_PREFIX_MAX, IPV6_MTU, SUBNETS_PER_NETWORK};
use crate::names::display_name;
use crate::reconcile::subnet::{
    floating_address_in, free_ipv6_subnet, free_subnet, ingress_subnet, overlapping_network, shadowed_route,
};
use crate::store::Tables;

/// Loopback, link-local, multicast and other reserved ranges.
const RESERVED: [&str; 6] = [
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/3",
    "::/8",
    "fe80::/10",
    "ff00::/8",
];

/// One IP address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    fn of(subnet: &Cidr) -> Self {
        if subnet.address.is_ipv4() {
            Self::Ipv4
        } else {
            Self::Ipv6
        }
    }
}

/// Returns whether the spec enables the address family. The ingress network has both families, unless its MTU is below
/// the IPv6 minimum.
pub(super) fn has_family(spec: &NetworkSpec, family: Family) -> bool {
    let is_requested = match spec.families {
        AddressFamilies::Ipv4 => family == Family::Ipv4,
        AddressFamilies::Ipv6 => family == Family::Ipv6,
        AddressFamilies::Both => true,
    };
    let needed_by_ingress =
        spec.ingress && (family == Family::Ipv4 || requested_mtu(spec).is_none_or(|mtu| mtu >= IPV6_MTU));
    is_requested || needed_by_ingress || specifies_subnet(spec, family)
}

fn specifies_subnet(spec: &NetworkSpec, family: Family) -> bool {
    spec.ipam.iter().any(|config| Family::of(&config.subnet) == family)
}

fn needs_default_subnet(spec: &NetworkSpec, family: Family) -> bool {
    has_family(spec, family) && !specifies_subnet(spec, family)
}

/// Validates the subnets that the user specified.
pub(super) fn check_subnets(tables: &Tables, spec: &NetworkSpec, problems: &mut Problems) {
    problems.add_if(spec.ipam.len() > SUBNETS_PER_NETWORK, || {
        format!(
            "{} subnets were specified: use at most {SUBNETS_PER_NETWORK}",
            spec.ipam.len()
        )
    });
    for (position, config) in spec.ipam.iter().enumerate() {
        let subnet = config.subnet;
        let earlier = &spec.ipam[..position];
        if let Some(other) = earlier.iter().find(|other| other.subnet.overlaps(&subnet)) {
            problems.add(format!(
                "subnets {} and {subnet} of this network overlap: use disjoint subnets",
                other.subnet
            ));
        }
        let has_ipv4 = has_family(spec, Family::Ipv4);
        check_subnet_size(&subnet, has_ipv4, problems);
        check_subnet_available(tables, &subnet, problems);
        check_gateway_and_range(config, has_ipv4, problems);
    }
}

/// Returns the subnets of a validated network: those specified, plus one from the default pools for each enabled family
/// that has none. IPv4 subnets come first.
pub(super) fn choose_subnets(tables: &Tables, spec: &NetworkSpec) -> Result<Vec<Cidr>, ControlError> {
    let mut subnets: Vec<Cidr> = spec.ipam.iter().map(|config| config.subnet).collect();
    let exhausted = |pools: &str| {
        let text = format!(
            "no subnet is left for network {}: all of the swarm's default {pools} are used by other networks or overlap host routes; remove networks, or specify --subnet",
            spec.name
        );
        ControlError::new(ControlErrorKind::FailedPrecondition, text)
    };
    if needs_default_subnet(spec, Family::Ipv4) {
        let free = if spec.ingress {
            ingress_subnet(tables)
        } else {
            free_subnet(tables)
        };
        subnets.push(free.ok_or_else(|| exhausted("address pools"))?);
    }
    if needs_default_subnet(spec, Family::Ipv6) {
        subnets.push(free_ipv6_subnet(tables).ok_or_else(|| exhausted("IPv6 addresses"))?);
    }
    subnets.sort_by_key(|subnet| subnet.address.is_ipv6());
    Ok(subnets)
}

fn check_subnet_size(subnet: &Cidr, has_ipv4: bool, problems: &mut Problems) {
    let (lowest, highest) = subnet.bounds();
    let longest_prefix = if subnet.address.is_ipv4() { 30 } else { 126 };
    // A subnet must have at least four addresses.
    problems.add_if(highest - lowest < 3, || {
        format!("subnet {subnet} has no room for tasks: use a /{longest_prefix} or larger")
    });
    problems.add_if(has_ipv4 && subnet.address.is_ipv6() && subnet.prefix > DUAL_STACK_IPV6_PREFIX_MAX, || {
        format!(
            "subnet {subnet} is too small for IPv6 addresses that embed the paired IPv4 address: use a /{DUAL_STACK_IPV6_PREFIX_MAX} or larger, such as a /64"
        )
    });
}

fn check_subnet_available(tables: &Tables, subnet: &Cidr, problems: &mut Problems) {
    problems.add_if(subnet.network() != *subnet, || {
        format!("subnet {subnet} has host bits set: use {}", subnet.network())
    });
    let mut reserved = RESERVED.iter().flat_map(|text| text.parse::<Cidr>());
    problems.add_if(reserved.any(|other| other.overlaps(subnet)), || {
        format!("subnet {subnet} can't be used: it overlaps a reserved range; use a private subnet")
    });
    if let Some((other, taken)) = overlapping_network(tables, subnet) {
        problems.add(format!(
            "Pool overlaps with other one on this address space: {subnet} overlaps {taken} of network {}; use another subnet",
            other.spec.name
        ));
    }
    if let Some(address) = floating_address_in(tables, subnet) {
        problems.add(format!(
            "subnet {subnet} contains the floating address {address}: use another subnet"
        ));
    }
    if let Some((node, route)) = shadowed_route(tables, subnet) {
        problems.add(format!(
            "Pool overlaps with other one on this address space: {subnet} would hide {route}, which host {} has a route to, from containers; use another subnet",
            display_name(&node)
        ));
    }
}

/// Checks that the gateway and the IP range are inside their subnet.
fn check_gateway_and_range(config: &IpamConfig, has_ipv4: bool, problems: &mut Problems) {
    let subnet = config.subnet;
    let inside = |address: IpAddr| subnet.contains(address);
    if let Some(gateway) = config.gateway.filter(|gateway| !inside(*gateway)) {
        problems.add(format!(
            "no matching subnet for gateway {gateway}: use an address in {subnet}"
        ));
    }
    let Some(range) = config.range else { return };
    problems.add_if(!inside(range.address) || range.prefix < subnet.prefix, || {
        format!("no matching subnet for range {range}: use a range within {subnet}")
    });
    problems.add_if(has_ipv4 && subnet.address.is_ipv6(), || {
        format!("range {range} can't be enforced: IPv6 addresses embed the paired IPv4 address; specify an IPv4 range instead")
    });
}
