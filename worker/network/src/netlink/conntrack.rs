//! Deletes conntrack entries that were DNATed to an address that no longer exists, or that predate a published port.
//!
//! Otherwise a UDP client that keeps sending would follow the old translation forever, and TCP clients would wait for a
//! reply that never comes. Once the entry is deleted, the next packet is refused or goes to another backend. `actor`
//! decides which addresses are gone.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily, NetfilterSubsystem,
};
use nix::libc::{ENOENT, IPPROTO_UDP};

use super::attribute::{bytes, nest};
use super::channel::{Channel, NetlinkRequest};

/// Deletes all entries that were DNATed to one of these addresses. Returns how many there were.
pub(super) fn flush_conntrack(channel: &mut Channel, gone: &BTreeSet<IpAddr>) -> io::Result<usize> {
    let mut count = 0;
    // Each dump walks the kernel's entire table for all namespaces, so skip unused families. NAT never changes the
    // family.
    let families = [
        (NetfilterProtoFamily::IPv4, gone.iter().any(IpAddr::is_ipv4)),
        (NetfilterProtoFamily::IPv6, gone.iter().any(IpAddr::is_ipv6)),
    ];
    for (family, is_used) in families {
        if is_used {
            // Since Linux 5.15 the kernel filters out entries without DNAT, which on a forwarding host is nearly all.
            let translated = vec![ConntrackAttribute::CtaStatus(Status::DstNat)];
            let query = message(family, ConntrackMessage::Get(translated));
            count += flush_family(channel, query, |entry| tuple_if_translated_to(entry, gone))?;
        }
    }
    Ok(count)
}

/// Deletes the entries of UDP flows to these ports of the host's `addresses` that were not DNATed. Only the first
/// packet of a flow passes the NAT rules, so a sender that started early would never reach the container.
pub(super) fn flush_untranslated(
    channel: &mut Channel,
    addresses: &BTreeSet<IpAddr>,
    ports: &BTreeSet<u16>,
) -> io::Result<usize> {
    let mut count = 0;
    for family in [NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6] {
        count += flush_family(channel, udp_query(family), |entry| {
            untranslated_tuple(entry).filter(|tuple| is_udp_to(tuple, addresses, ports))
        })?;
    }
    Ok(count)
}

/// Returns an entry's original tuple, unless the entry was DNATed.
fn untranslated_tuple(attributes: Vec<ConntrackAttribute>) -> Option<Vec<Tuple>> {
    let mut original = None;
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaStatus(status) if status.contains(Status::DstNat) => return None,
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            _ => {}
        }
    }
    original
}

/// Returns whether a flow is UDP to one of `ports`, at a loopback address or one of `addresses`.
fn is_udp_to(tuple: &[Tuple], addresses: &BTreeSet<IpAddr>, ports: &BTreeSet<u16>) -> bool {
    let is_host_address = |end: &IPTuple| match end {
        IPTuple::DestinationAddress(address) => address.is_loopback() || addresses.contains(address),
        _ => false,
    };
    let is_published = |part: &ProtoTuple| matches!(part, ProtoTuple::DestinationPort(port) if ports.contains(port));
    tuple.iter().all(|part| match part {
        Tuple::Ip(ends) => ends.iter().any(is_host_address),
        Tuple::Proto(parts) => parts.contains(&ProtoTuple::Protocol(Protocol::Udp)) && parts.iter().any(is_published),
        _ => true,
    })
}

/// Returns a query for UDP entries. It uses raw attributes, because the kernel requires the filter to be marked as
/// nested, which `ConntrackAttribute` cannot do.
fn udp_query(family: NetfilterProtoFamily) -> NetfilterMessage {
    const GET: u8 = 1;
    const ORIGINAL_TUPLE: u16 = 1;
    const TUPLE_PROTOCOL: u16 = 2;
    const PROTOCOL_NUMBER: u16 = 1;
    const FILTER: u16 = 25;
    const ORIGINAL_FLAGS: u16 = 1;
    const COMPARE_PROTOCOL_NUMBER: u32 = 1 << 3;
    let attributes = vec![
        nest(
            ORIGINAL_TUPLE,
            &[nest(TUPLE_PROTOCOL, &[bytes(PROTOCOL_NUMBER, &[IPPROTO_UDP as u8])])],
        ),
        nest(FILTER, &[bytes(ORIGINAL_FLAGS, &COMPARE_PROTOCOL_NUMBER.to_ne_bytes())]),
    ];
    let query = NetfilterMessageInner::Other {
        subsys: NetfilterSubsystem::Conntrack,
        message_type: GET,
        attributes,
    };
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), query)
}

/// Dumps the entries that match `query`, and deletes those for which `select` returns the original tuple.
fn flush_family(
    channel: &mut Channel,
    query: NetfilterMessage,
    select: impl Fn(Vec<ConntrackAttribute>) -> Option<Vec<Tuple>>,
) -> io::Result<usize> {
    let family = query.header.family;
    let mut requests = Vec::new();
    for entry in channel.dump(query)? {
        let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.inner else {
            continue;
        };
        let Some(tuple) = select(attributes) else { continue };
        let deletion = ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuple)]);
        requests.push(NetlinkRequest {
            message: message(family, deletion),
            flags: 0,
            // The entry may have expired meanwhile.
            tolerated: &[ENOENT],
        });
    }
    let count = requests.len();
    channel.perform(requests).map_err(|rejection| rejection.error)?;
    Ok(count)
}

/// Returns an entry's original tuple if it was DNATed to one of these addresses.
fn tuple_if_translated_to(attributes: Vec<ConntrackAttribute>, gone: &BTreeSet<IpAddr>) -> Option<Vec<Tuple>> {
    let mut original = None;
    let mut translated = false;
    let mut is_gone = false;
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => {
                // After DNAT, replies come from the address that the connection was translated to.
                is_gone = source(&tuple).is_some_and(|address| gone.contains(&address))
            }
            ConntrackAttribute::CtaStatus(status) => translated = status.contains(Status::DstNat),
            _ => {}
        }
    }
    if translated && is_gone { original } else { None }
}

fn source(tuple: &[Tuple]) -> Option<IpAddr> {
    tuple.iter().find_map(|part| match part {
        Tuple::Ip(addresses) => addresses.iter().find_map(|address| match address {
            IPTuple::SourceAddress(address) => Some(*address),
            _ => None,
        }),
        _ => None,
    })
}

fn message(family: NetfilterProtoFamily, message: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message)
}
