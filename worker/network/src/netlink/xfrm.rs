//! Detects IPsec (XFRM) policies. Packets that eBPF forwards past the host's IP stack would bypass these policies too,
//! so callers check for them first.

use std::io;

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkPayload, NetlinkSerializable};
use nix::libc::EPROTONOSUPPORT;

use super::channel::Channel;

/// linux/netlink.h: NETLINK_XFRM.
const POLICIES: isize = 6;
/// linux/xfrm.h: XFRM_MSG_GETSPDINFO and its reply.
const GET_COUNTS: u16 = 0x25;
const COUNTS: u16 = 0x24;
/// The attribute with the six counts: inbound, outbound and forward policies, followed by the per-socket ones.
const SPD_INFO: u16 = 1;

/// An XFRM netlink message: its type and its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PolicyMessage {
    kind: u16,
    body: Vec<u8>,
}

/// Returns whether the calling thread's namespace has any IPsec policies. False if the kernel has no IPsec support.
pub(crate) fn has_ipsec_policies() -> io::Result<bool> {
    let mut channel = match Channel::open(POLICIES) {
        Err(error) if error.raw_os_error() == Some(EPROTONOSUPPORT) => return Ok(false),
        opened => opened?,
    };
    let found = channel.get(PolicyMessage {
        kind: GET_COUNTS,
        body: vec![0; 4],
    })?;
    Ok(found
        .iter()
        .any(|message| message.kind == COUNTS && counts(&message.body).any(|count| count > 0)))
}

/// Returns the policy counts, excluding per-socket policies.
fn counts(body: &[u8]) -> impl Iterator<Item = u32> {
    // The body starts with flags, followed by the attribute's length and type.
    let is_counts = body.get(6..8) == Some(&SPD_INFO.to_ne_bytes());
    let counts = if is_counts { body.get(8..20) } else { None };
    let (counts, _) = counts.unwrap_or_default().as_chunks();
    counts.iter().copied().map(u32::from_ne_bytes)
}

impl NetlinkSerializable for PolicyMessage {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.body.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.body);
    }
}

impl NetlinkDeserializable for PolicyMessage {
    type Error = io::Error;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, io::Error> {
        Ok(Self {
            kind: header.message_type,
            body: payload.to_vec(),
        })
    }
}

impl From<PolicyMessage> for NetlinkPayload<PolicyMessage> {
    fn from(message: PolicyMessage) -> Self {
        Self::InnerMessage(message)
    }
}
