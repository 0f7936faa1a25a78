//! Deletes conntrack entries that were DNATed to an address that no longer exists.
//!
//! Otherwise a UDP client that keeps sending would follow the old translation forever, and TCP clients would wait for a
//! reply that never comes. Once the entry is deleted, the next packet is refused or goes to another backend. `actor`
//! decides which addresses are gone.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, Status, Tuple};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use nix::libc::ENOENT;

use super::channel::{Channel, Request};

/// Deletes all entries that were DNATed to one of these addresses. Returns how many there were.
pub(super) fn flush_conntrack(channel: &mut Channel, gone: &BTreeSet<IpAddr>) -> io::Result<usize> {
    let mut count = 0;
    // Each dump walks the kernel's entire table for all namespaces, so skip unused families. NAT never changes the
    // family.
    for (family, in_family) in [
        (NetfilterProtoFamily::IPv4, IpAddr::is_ipv4 as fn(&IpAddr) -> bool),
        (NetfilterProtoFamily::IPv6, IpAddr::is_ipv6),
    ] {
        if gone.iter().any(in_family) {
            count += flush_family(channel, family, gone)?;
        }
    }
    Ok(count)
}

fn flush_family(channel: &mut Channel, family: NetfilterProtoFamily, gone: &BTreeSet<IpAddr>) -> io::Result<usize> {
    // Since Linux 5.15 the kernel filters out entries without DNAT, which on a forwarding host is nearly all of them.
    let translated = ConntrackAttribute::CtaStatus(Status::DstNat);
    let found = channel.dump(message(family, ConntrackMessage::Get(vec![translated])))?;
    let requests: Vec<Request<NetfilterMessage>> = found
        .into_iter()
        .filter_map(|found| match found.inner {
            NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) => original_tuple(attributes, gone),
            _ => None,
        })
        .map(|tuple| Request {
            message: message(family, ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuple)])),
            flags: 0,
            // The entry has already expired.
            tolerated: &[ENOENT],
        })
        .collect();
    let count = requests.len();
    channel.perform(requests).map_err(|rejection| rejection.error)?;
    Ok(count)
}

/// Returns an entry's original tuple if it was DNATed to one of these addresses.
fn original_tuple(attributes: Vec<ConntrackAttribute>, gone: &BTreeSet<IpAddr>) -> Option<Vec<Tuple>> {
    let mut original = None;
    let (mut translated, mut is_gone) = (false, false);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => is_gone = source(&tuple).is_some_and(|one| gone.contains(&one)),
            ConntrackAttribute::CtaStatus(status) => translated = status.contains(Status::DstNat),
            _ => {}
        }
    }
    original.filter(|_| translated && is_gone)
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
