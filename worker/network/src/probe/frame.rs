//! The form of a probe: 24 bytes behind the Ethernet header, and in a long question zeros behind those.
//!
//! Four bytes of mark and version, one of kind, three of zero, then token and sequence, both big-endian. The token is
//! the asker's: whoever does not see the question can't answer it.

/// Bytes of a frame.
pub(super) const SIZE: usize = 24;

const MARK: [u8; 4] = *b"shp1";

/// A probe, or the answer to one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: FrameKind,
    /// Drawn by the asker.
    pub(super) token: u64,
    /// The asker's own number of the question.
    pub(super) sequence: u64,
}

/// Question or answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameKind {
    Ask,
    Answer,
    /// How long a packet may be is what it asks; the answer is short.
    AskLength,
    AnswerLength,
    /// To be answered by the port that it came by.
    AskWay,
    AnswerWay,
}

impl Frame {
    pub(super) fn encode(&self) -> Vec<u8> {
        let kind = match self.kind {
            FrameKind::Ask => 1,
            FrameKind::Answer => 2,
            FrameKind::AskLength => 3,
            FrameKind::AnswerLength => 4,
            FrameKind::AskWay => 5,
            FrameKind::AnswerWay => 6,
        };
        let (token, sequence) = (self.token.to_be_bytes(), self.sequence.to_be_bytes());
        [&MARK[..], &[kind, 0, 0, 0], &token, &sequence].concat()
    }

    /// `None` when it is none. What follows does not count.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mark, rest) = bytes.split_first_chunk::<4>()?;
        let (kind, rest) = rest.split_first_chunk::<4>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let (sequence, _) = rest.split_first_chunk::<8>()?;
        let kind = match (*mark == MARK, kind) {
            (true, [1, 0, 0, 0]) => FrameKind::Ask,
            (true, [2, 0, 0, 0]) => FrameKind::Answer,
            (true, [3, 0, 0, 0]) => FrameKind::AskLength,
            (true, [4, 0, 0, 0]) => FrameKind::AnswerLength,
            (true, [5, 0, 0, 0]) => FrameKind::AskWay,
            (true, [6, 0, 0, 0]) => FrameKind::AnswerWay,
            _ => return None,
        };
        Some(Self { kind, token: u64::from_be_bytes(*token), sequence: u64::from_be_bytes(*sequence) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_was_written_is_read(token: u64, sequence: u64, padding in 0..30_usize) {
            for kind in [FrameKind::Ask, FrameKind::Answer, FrameKind::AskLength, FrameKind::AnswerLength, FrameKind::AskWay, FrameKind::AnswerWay] {
                let frame = Frame { kind, token, sequence };
                let mut bytes = frame.encode();
                prop_assert_eq!(bytes.len(), SIZE);
                bytes.resize(bytes.len() + padding, 0);
                prop_assert_eq!(Frame::decode(&bytes), Some(frame));
            }
        }

        #[test]
        fn no_bytes_are_too_odd(bytes: Vec<u8>) {
            let decoded = Frame::decode(&bytes);
            prop_assert!(decoded.is_none() || bytes.starts_with(&MARK));
        }
    }
}
