//! Framing: a 16-byte header followed by the body. The decoder accepts input split at any point and validates every
//! length.
//!
//! The header is little-endian: magic `SH`, version u8, kind u8, descriptor count u8, three zero bytes, body length
//! u32, sequence u32. Descriptors arrive in order as ancillary data, and each frame takes as many as its header
//! declares.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use crate::limits::{MESSAGE_BYTES_MAX, MESSAGE_DESCRIPTORS_MAX};
use crate::wire::message::PROTOCOL_VERSION;

/// A message whose body has not been parsed.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    /// Matches a response to its request. It is 0 for events.
    pub(crate) sequence: u32,
    pub(crate) body: Vec<u8>,
    pub(crate) descriptors: Vec<OwnedFd>,
}

/// The type of a frame's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Request = 1,
    Response = 2,
    Event = 3,
    /// A descriptor that the client stores for a future keeper.
    StoredFd = 4,
}

/// A malformed frame. The connection is closed, because the rest of the stream cannot be trusted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("the peer does not use the Shoal keeper protocol")]
    Magic,
    #[error("the peer uses keeper protocol version {0}, but this program uses version {PROTOCOL_VERSION}")]
    Version(u8),
    #[error("unknown message kind {0}")]
    Kind(u8),
    #[error("message of {0} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")]
    Length(u64),
    #[error("message with {0} descriptors exceeds the limit of {MESSAGE_DESCRIPTORS_MAX}")]
    TooManyDescriptors(usize),
    #[error("message declares {declared} descriptors, but {received} were received")]
    Descriptors { declared: usize, received: usize },
}

pub(super) const HEADER_BYTES: usize = 16;
const MAGIC: [u8; 2] = *b"SH";

/// Encodes one frame.
///
/// # Errors
/// Fails if the body is too long or there are too many descriptors.
pub(super) fn encode(kind: Kind, sequence: u32, body: &[u8], descriptors: usize) -> Result<Vec<u8>, FrameError> {
    let length = match u32::try_from(body.len()) {
        Ok(length) if body.len() <= MESSAGE_BYTES_MAX => length,
        _ => return Err(FrameError::Length(body.len() as u64)),
    };
    let count = match u8::try_from(descriptors) {
        Ok(count) if descriptors <= MESSAGE_DESCRIPTORS_MAX => count,
        _ => return Err(FrameError::TooManyDescriptors(descriptors)),
    };
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&[PROTOCOL_VERSION, kind as u8, count, 0, 0, 0]);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&sequence.to_le_bytes());
    bytes.extend_from_slice(body);
    Ok(bytes)
}

impl Frame {
    /// Returns the bytes to send together with the frame's descriptors.
    ///
    /// # Errors
    /// Fails if the body is too long or there are too many descriptors.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, FrameError> {
        self.encode_with(self.descriptors.len())
    }

    /// Like [`Frame::encode`], for a number of descriptors that the frame does not own.
    pub(crate) fn encode_with(&self, descriptors: usize) -> Result<Vec<u8>, FrameError> {
        encode(self.kind, self.sequence, &self.body, descriptors)
    }
}

/// Reassembles frames from socket reads.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    bytes: Vec<u8>,
    descriptors: VecDeque<OwnedFd>,
}

impl Decoder {
    /// Buffers received bytes and descriptors.
    ///
    /// # Errors
    /// Fails if more descriptors are pending than the buffered frames could carry.
    pub(crate) fn push(&mut self, bytes: &[u8], descriptors: Vec<OwnedFd>) -> Result<(), FrameError> {
        self.bytes.extend_from_slice(bytes);
        self.descriptors.extend(descriptors);
        // One read may contain several small frames, each with its own descriptors, so this bound is loose.
        if self.descriptors.len() > MESSAGE_DESCRIPTORS_MAX * (1 + self.bytes.len() / HEADER_BYTES) {
            return Err(FrameError::Descriptors {
                declared: 0,
                received: self.descriptors.len(),
            });
        }
        Ok(())
    }

    /// Returns the next frame, or `None` if it is still incomplete.
    ///
    /// # Errors
    /// Fails if the input is not a valid frame.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(header) = self.bytes.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        if header[..2] != MAGIC {
            return Err(FrameError::Magic);
        }
        if header[2] != PROTOCOL_VERSION {
            return Err(FrameError::Version(header[2]));
        }
        let kind = match header[3] {
            1 => Kind::Request,
            2 => Kind::Response,
            3 => Kind::Event,
            4 => Kind::StoredFd,
            other => return Err(FrameError::Kind(other)),
        };
        let declared = usize::from(header[4]);
        let length = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
        let sequence = u32::from_le_bytes([header[12], header[13], header[14], header[15]]);
        if length > MESSAGE_BYTES_MAX {
            return Err(FrameError::Length(length as u64));
        }
        if declared > MESSAGE_DESCRIPTORS_MAX {
            return Err(FrameError::TooManyDescriptors(declared));
        }
        let end = HEADER_BYTES + length;
        if self.bytes.len() < end {
            return Ok(None);
        }
        if declared > self.descriptors.len() {
            return Err(FrameError::Descriptors {
                declared,
                received: self.descriptors.len(),
            });
        }
        let body = self.bytes[HEADER_BYTES..end].to_vec();
        self.bytes.drain(..end);
        Ok(Some(Frame {
            kind,
            sequence,
            body,
            descriptors: self.descriptors.drain(..declared).collect(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(kind: Kind, sequence: u32, body: &[u8]) -> Vec<u8> {
        encode(kind, sequence, body, 0).unwrap()
    }

    #[test]
    fn rejects_malformed_frames() {
        let good = frame(Kind::Request, 1, b"x");
        let broken = |at: usize, byte: u8| {
            let mut bytes = good.clone();
            bytes[at] = byte;
            let mut decoder = Decoder::default();
            decoder.push(&bytes, Vec::new()).unwrap();
            decoder.next().unwrap_err()
        };
        assert_eq!(broken(0, b'X'), FrameError::Magic);
        assert_eq!(broken(2, 99), FrameError::Version(99));
        assert_eq!(broken(3, 0), FrameError::Kind(0));
        assert_eq!(
            broken(4, 1),
            FrameError::Descriptors {
                declared: 1,
                received: 0
            }
        );
        assert_eq!(broken(4, 200), FrameError::TooManyDescriptors(200));
        assert_eq!(
            encode(Kind::Request, 0, b"", 200),
            Err(FrameError::TooManyDescriptors(200))
        );
        assert!(matches!(broken(11, 0xff), FrameError::Length(_)));
        assert!(encode(Kind::Request, 0, &vec![0; MESSAGE_BYTES_MAX + 1], 0).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_in_any_pieces_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400), cut in 1usize..40) {
            let mut decoder = Decoder::default();
            for piece in bytes.chunks(cut) {
                decoder.push(piece, Vec::new()).unwrap();
                while let Ok(Some(_)) = decoder.next() {}
            }
        }

        #[test]
        fn one_flipped_byte_never_panics(body in proptest::collection::vec(any::<u8>(), 0..100), at in 0usize..116, value: u8) {
            let mut bytes = frame(Kind::Response, 7, &body);
            let at = at % bytes.len();
            bytes[at] = value;
            let mut decoder = Decoder::default();
            decoder.push(&bytes, Vec::new()).unwrap();
            while let Ok(Some(_)) = decoder.next() {}
        }

        #[test]
        fn frames_decode_for_any_chunking(bodies in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..100), 0..8), cut in 1usize..50) {
            let stream: Vec<u8> = bodies.iter().enumerate().flat_map(|(n, body)| frame(Kind::Event, n as u32, body)).collect();
            let mut decoder = Decoder::default();
            let mut seen = Vec::new();
            for piece in stream.chunks(cut) {
                decoder.push(piece, Vec::new()).unwrap();
                while let Some(frame) = decoder.next().unwrap() {
                    prop_assert_eq!(frame.sequence as usize, seen.len());
                    seen.push(frame.body);
                }
            }
            prop_assert_eq!(seen, bodies);
        }
    }
}
