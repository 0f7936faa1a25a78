//! Checks the endpoints and networks that callers ask for, as far as that needs no state.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::limits::{ATTACHMENTS_MAX, CONTAINER_ID_LENGTH_MAX};
use crate::plan::Interface;
use crate::{AttachmentNetwork, EndpointRequest, LocalSubnet, NetworkError, NetworkKind, NetworkPlanInput};

/// The MTUs that a network may have, in bytes: from the datagram size that every IPv4 host must accept, to the largest
/// IP packet less the 50 bytes that VXLAN adds.
const MTUS: RangeInclusive<u32> = 576..=65_485;

/// A VXLAN network identifier has 24 bits.
const VNIS: RangeInclusive<u32> = 1..=0xff_ffff;

/// Returns the error for a field whose value cannot be used.
pub(super) fn invalid(field: &'static str, value: impl ToString, remedy: &'static str) -> NetworkError {
    NetworkError::Invalid {
        field,
        value: value.to_string(),
        remedy,
    }
}

pub(super) fn check_request(request: &EndpointRequest) -> Result<(), NetworkError> {
    check_container_id(&request.container_id)?;
    if request.attachments.len() > ATTACHMENTS_MAX {
        return Err(too_many_attachments(request.attachments.len()));
    }
    for attachment in &request.attachments {
        if attachment.network == AttachmentNetwork::Bridge
            && let Some(cidr) = attachment.address
            && cidr.address.is_ipv6()
        {
            let remedy = "use an IPv4 address; the data path does not support IPv6 yet";
            return Err(invalid("attachment address", cidr.address, remedy));
        }
    }
    if request.host_ports.iter().any(|port| port.target == 0) {
        return Err(invalid(
            "target port",
            0,
            "specify the container's port, from 1 to 65535",
        ));
    }
    Ok(())
}

pub(super) fn too_many_attachments(count: usize) -> NetworkError {
    invalid("attachments", count, "attach at most 62 networks")
}

/// Checks that the ID is safe to use as a file name.
fn check_container_id(id: &str) -> Result<(), NetworkError> {
    let has_valid_length = (1..=CONTAINER_ID_LENGTH_MAX).contains(&id.len());
    let has_valid_characters = id
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !has_valid_length || !has_valid_characters || id.starts_with('.') {
        return Err(invalid(
            "container id",
            id,
            "use 1 to 128 letters, digits, dots, dashes or underscores",
        ));
    }
    Ok(())
}

/// Checks that a container's interfaces have unique names and non-overlapping subnets.
pub(super) fn check_interfaces(interfaces: &[Interface]) -> Result<(), NetworkError> {
    for (position, interface) in interfaces.iter().enumerate() {
        for earlier_address in interfaces[..position].iter().flat_map(Interface::addresses) {
            let earlier = earlier_address.network();
            let mut subnets = interface.addresses().map(|address| address.network());
            if let Some(subnet) = subnets.find(|subnet| subnet.overlaps(&earlier)) {
                let remedy = "the container's networks have overlapping subnets (one may be the gateway bridge); recreate the network with a different --subnet";
                return Err(invalid("network subnet", format!("{subnet} and {earlier}"), remedy));
            }
        }
    }
    let mut names = BTreeSet::new();
    for name in interfaces.iter().map(Interface::name) {
        if names.contains(&name) {
            let remedy = "another interface of the container has this name; choose a different one";
            return Err(invalid("interface name", name, remedy));
        }
        names.insert(name);
    }
    Ok(())
}

pub(super) fn check_overlay(spec: &NetworkPlanInput) -> Result<(), NetworkError> {
    if !VNIS.contains(&spec.vni) {
        return Err(invalid("vni", spec.vni, "use a value from 1 to 16777215"));
    }
    if let Some(address) = spec.node_address
        && !spec.subnets().any(|subnet| subnet.contains(address))
    {
        return Err(invalid(
            "node address",
            address,
            "use an address in the network's subnet",
        ));
    }
    if spec.kind == NetworkKind::Ingress && spec.node_address.is_none() {
        return Err(invalid(
            "node address",
            "none",
            "assign this host an address on the ingress network",
        ));
    }
    check_mtu(spec.mtu)
}

pub(super) fn check_mtu(mtu: Option<u32>) -> Result<(), NetworkError> {
    match mtu {
        Some(mtu) if !MTUS.contains(&mtu) => Err(invalid("mtu", mtu, "use a value from 576 to 65485")),
        _ => Ok(()),
    }
}

pub(super) fn check_local_subnet(local: &LocalSubnet) -> Result<(), NetworkError> {
    let LocalSubnet { subnet, range, gateway } = local;
    if subnet.address.is_ipv4() && !(8..=30).contains(&subnet.prefix) {
        return Err(invalid("network subnet", subnet, "use a prefix length of 8 to 30"));
    }
    if subnet.address.is_ipv6() && !(8..=126).contains(&subnet.prefix) {
        return Err(invalid("network subnet", subnet, "use a prefix length of 8 to 126"));
    }
    if !subnet.contains(*gateway) {
        return Err(invalid("gateway", gateway, "use an address in the subnet"));
    }
    if let Some(range) = range {
        let is_within_subnet = subnet.contains(range.address) && range.prefix >= subnet.prefix;
        if !is_within_subnet {
            return Err(invalid("ip range", range, "use a range within the subnet"));
        }
    }
    Ok(())
}
