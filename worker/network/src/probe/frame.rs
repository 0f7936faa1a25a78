//! The probe format: 24 bytes after the Ethernet header, padded with zeros in a path MTU probe.
//!
//! It consists of a four-byte magic and version, a kind byte, three zero bytes, and the big-endian token and sequence
//! number. The sender chooses the token, so only a host that saw the probe can reply to it.

/// The size of an encoded frame in bytes.
pub(super) const SIZE: usize = 24;

const MAGIC: [u8; 4] = *b"shp1";

/// A probe or its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: FrameKind,
    /// A random value chosen by the prober.
    pub(super) token: u64,
    /// The prober's sequence number.
    pub(super) sequence: u64,
}

/// The kind of probe or reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameKind {
    Ping,
    Pong,
    /// A padded probe for the path MTU. Its reply is short.
    MtuProbe,
    MtuReply,
    /// A probe that must be answered on the port on which it arrived.
    PortProbe,
    PortReply,
}

impl Frame {
    pub(super) fn encode(&self) -> Vec<u8> {
        let kind = match self.kind {
            FrameKind::Ping => 1,
            FrameKind::Pong => 2,
            FrameKind::MtuProbe => 3,
            FrameKind::MtuReply => 4,
            FrameKind::PortProbe => 5,
            FrameKind::PortReply => 6,
        };
        let token = self.token.to_be_bytes();
        let sequence = self.sequence.to_be_bytes();
        [&MAGIC[..], &[kind, 0, 0, 0], &token, &sequence].concat()
    }

    /// Returns `None` if the bytes are not a probe. Trailing bytes are ignored.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (magic, rest) = bytes.split_first_chunk::<4>()?;
        let (kind, rest) = rest.split_first_chunk::<4>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let (sequence, _) = rest.split_first_chunk::<8>()?;
        if *magic != MAGIC {
            return None;
        }
        let kind = match kind {
            [1, 0, 0, 0] => FrameKind::Ping,
            [2, 0, 0, 0] => FrameKind::Pong,
            [3, 0, 0, 0] => FrameKind::MtuProbe,
            [4, 0, 0, 0] => FrameKind::MtuReply,
            [5, 0, 0, 0] => FrameKind::PortProbe,
            [6, 0, 0, 0] => FrameKind::PortReply,
            _ => return None,
        };
        Some(Self {
            kind,
            token: u64::from_be_bytes(*token),
            sequence: u64::from_be_bytes(*sequence),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn frames_round_trip(token: u64, sequence: u64, padding in 0..30_usize) {
            for kind in [FrameKind::Ping, FrameKind::Pong, FrameKind::MtuProbe, FrameKind::MtuReply, FrameKind::PortProbe, FrameKind::PortReply] {
                let frame = Frame { kind, token, sequence };
                let mut bytes = frame.encode();
                prop_assert_eq!(bytes.len(), SIZE);
                bytes.resize(bytes.len() + padding, 0);
                prop_assert_eq!(Frame::decode(&bytes), Some(frame));
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let decoded = Frame::decode(&bytes);
            prop_assert!(decoded.is_none() || bytes.starts_with(&MAGIC));
        }
    }
}
