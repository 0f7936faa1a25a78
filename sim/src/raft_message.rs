//! Reads the header of an encoded Raft message, for traces and invariants.

/// The header fields of an `eraftpb.Message`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageHeader {
    pub(crate) kind: u64,
    pub(crate) from: u64,
    pub(crate) term: u64,
}

impl MessageHeader {
    /// Parses the integer fields of a message. Returns `None` if it is malformed.
    pub(crate) fn read(mut message: &[u8]) -> Option<Self> {
        let mut header = Self {
            kind: 0,
            from: 0,
            term: 0,
        };
        while !message.is_empty() {
            let tag = varint(&mut message)?;
            // A Protobuf tag has the wire type in its low three bits, and the field number above them.
            match tag & 7 {
                WIRE_VARINT => {
                    let value = varint(&mut message)?;
                    match tag >> 3 {
                        FIELD_KIND => header.kind = value,
                        FIELD_FROM => header.from = value,
                        FIELD_TERM => header.term = value,
                        _ => {}
                    }
                }
                WIRE_LENGTH_DELIMITED => {
                    let length = usize::try_from(varint(&mut message)?).ok()?;
                    message = message.get(length..)?;
                }
                _ => return None,
            }
        }
        Some(header)
    }

    /// Returns whether only a leader sends this kind of message.
    pub(crate) fn is_leader_only(self) -> bool {
        matches!(self.kind, APPEND | SNAPSHOT | HEARTBEAT | TIMEOUT_NOW)
    }

    /// Returns a human-readable name for the message's kind.
    pub(crate) fn name(self) -> &'static str {
        const NAMES: [&str; 19] = [
            "hup",
            "beat",
            "propose",
            "append",
            "append response",
            "request vote",
            "request vote response",
            "snapshot",
            "heartbeat",
            "heartbeat response",
            "unreachable",
            "snapshot status",
            "check quorum",
            "transfer leader",
            "timeout now",
            "read index",
            "read index response",
            "request pre-vote",
            "request pre-vote response",
        ];
        usize::try_from(self.kind)
            .ok()
            .and_then(|kind| NAMES.get(kind))
            .copied()
            .unwrap_or("unknown")
    }
}

const WIRE_VARINT: u64 = 0;
const WIRE_LENGTH_DELIMITED: u64 = 2;

// Field numbers of `eraftpb.Message`.
const FIELD_KIND: u64 = 1;
const FIELD_FROM: u64 = 3;
const FIELD_TERM: u64 = 4;

// Values of `eraftpb.MessageType`.
const APPEND: u64 = 3;
const SNAPSHOT: u64 = 7;
const HEARTBEAT: u64 = 8;
const TIMEOUT_NOW: u64 = 14;

/// Takes one Protobuf varint from the front of `bytes`.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}
