//! Whether the host has IPsec policies: they say which packets must be sealed, and packets that skip the host's stack
//! don't meet them.

use std::io;

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkPayload, NetlinkSerializable};
use nix::libc::EPROTONOSUPPORT;

use super::channel::Channel;

/// linux/netlink.h: NETLINK_XFRM.
const POLICIES: isize = 6;
/// linux/xfrm.h: XFRM_MSG_GETSPDINFO, and its answer.
const GET_COUNTS: u16 = 0x25;
const COUNTS: u16 = 0x24;
/// The attribute that has them, six numbers: policies for packets that come, go and are forwarded, then what sockets have.
const SPD_INFO: u16 = 1;

/// A message about policies: its kind, and what follows the header.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PolicyMessage {
    kind: u16,
    body: Vec<u8>,
}

/// Whether the calling thread's namespace has any. A kernel without IPsec has none.
pub(crate) fn seals_packets() -> io::Result<bool> {
    let mut channel = match Channel::open(POLICIES) {
        Err(error) if error.raw_os_error() == Some(EPROTONOSUPPORT) => return Ok(false),
        opened => opened?,
    };
    let found = channel.get(PolicyMessage { kind: GET_COUNTS, body: vec![0; 4] })?;
    Ok(found.iter().any(|message| message.kind == COUNTS && counts(&message.body).any(|count| count > 0)))
}

/// The counts of policies, not of sockets'.
fn counts(body: &[u8]) -> impl Iterator<Item = u32> {
    let number = |bytes: &[u8]| u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    // Flags, and the attribute's length and kind.
    let is_counts = body.get(6..8) == Some(&SPD_INFO.to_ne_bytes());
    body.get(8..20).filter(|_| is_counts).into_iter().flat_map(move |counts| counts.chunks_exact(4).map(number))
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
        Ok(Self { kind: header.message_type, body: payload.to_vec() })
    }
}

impl From<PolicyMessage> for NetlinkPayload<PolicyMessage> {
    fn from(message: PolicyMessage) -> Self {
        Self::InnerMessage(message)
    }
}
