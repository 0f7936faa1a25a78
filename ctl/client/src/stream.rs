//! Streaming response bodies: the JSON lines of pull, load and events, and the multiplexed frames of logs and exec.

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use shoal_console::error::{Error, FrameError};
use shoal_console::limits::FRAME_BYTES_MAX;
use shoal_console::streams::{print_bytes, print_error_bytes};

use crate::limits::STREAM_LINE_BYTES_MAX;

/// Reads a body one JSON value at a time. Values may be separated by whitespace or record separators.
#[derive(Debug)]
pub struct JsonStream {
    body: Incoming,
    buffer: BytesMut,
    action: &'static str,
}

impl JsonStream {
    /// `action` completes "failed to ..." in error messages.
    pub fn new(body: Incoming, action: &'static str) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            action,
        }
    }

    /// Returns the next value, or `None` at the end.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Error> {
        loop {
            if let Some(value) = self.take()? {
                return Ok(Some(value));
            }
            match next_chunk(&mut self.body, self.action).await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => {
                    return Err(Error::InvalidResponse {
                        action: self.action,
                        source: "the last message is truncated".into(),
                    });
                }
            }
        }
    }

    /// Takes one complete value off the front of the buffer.
    fn take<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Error> {
        let is_separator = |byte: &&u8| byte.is_ascii_whitespace() || **byte == RECORD_SEPARATOR;
        let separators = self.buffer.iter().take_while(is_separator).count();
        self.buffer.advance(separators);
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter();
        match values.next() {
            None => Ok(None),
            Some(Ok(value)) => {
                let end = values.byte_offset();
                self.buffer.advance(end);
                Ok(Some(value))
            }
            // The value is incomplete, so the caller must read more.
            Some(Err(source)) if source.is_eof() && self.buffer.len() < STREAM_LINE_BYTES_MAX => Ok(None),
            Some(Err(source)) => Err(Error::InvalidResponse {
                action: self.action,
                source: source.into(),
            }),
        }
    }
}

/// Returns the next chunk of a body, or `None` at the end.
pub async fn next_chunk(body: &mut Incoming, action: &'static str) -> Result<Option<Bytes>, Error> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|source| Error::Transport { action, source })?;
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// The stream that a frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    Stdout,
    Stderr,
    /// An error message from the server, which ends the stream.
    System,
}

impl Channel {
    /// Writes a frame to the same stream of this process. A server's message is returned as the failure of `action`.
    pub fn print(self, bytes: &[u8], action: &'static str) -> Result<(), Error> {
        match self {
            Self::Stdout => print_bytes(bytes),
            Self::Stderr => print_error_bytes(bytes),
            Self::System => Err(Error::Stream {
                action,
                message: String::from_utf8_lossy(bytes).into_owned(),
            }),
        }
    }
}

/// Splits a multiplexed stream into frames. A frame is one channel byte, three zero bytes, a big-endian 32-bit length,
/// and the data.
#[derive(Debug, Default)]
pub struct Frames {
    buffer: BytesMut,
}

impl Frames {
    /// Appends received bytes, which may end in the middle of a frame.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Call at the end of the stream. Fails if a part of a frame remains.
    pub fn finish(&self) -> Result<(), FrameError> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Truncated)
        }
    }

    /// Like [`Self::next_frame`], and appends the complete frames of the same output channel that follow, to save
    /// writes.
    pub fn next_joined(&mut self) -> Result<Option<(Channel, Bytes)>, FrameError> {
        // A frame's first byte is the number of its channel.
        let Some(&channel_number) = self.buffer.first() else {
            return Ok(None);
        };
        let Some((channel, first)) = self.next_frame()? else {
            return Ok(None);
        };
        let mut joined = first.to_vec();
        // An invalid frame stays in the buffer, and the next call reports it.
        while channel != Channel::System
            && self.buffer.first() == Some(&channel_number)
            && let Ok(Some((_, more))) = self.next_frame()
        {
            joined.extend_from_slice(&more);
        }
        Ok(Some((channel, joined.into())))
    }

    /// Returns the next frame, or `None` if it has not arrived completely.
    pub fn next_frame(&mut self) -> Result<Option<(Channel, Bytes)>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        // Channel 0 is standard input, which Docker's clients also write to standard output.
        let channel = match header[0] {
            0 | 1 => Channel::Stdout,
            2 => Channel::Stderr,
            3 => Channel::System,
            other => return Err(FrameError::Channel(other)),
        };
        let length = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong(length));
        }
        if self.buffer.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        Ok(Some((channel, self.buffer.split_to(length).freeze())))
    }
}

/// The size of a frame header in bytes.
const HEADER_BYTES: usize = 8;
/// Precedes each value in a JSON text sequence (RFC 7464).
const RECORD_SEPARATOR: u8 = 0x1e;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_parsed_across_any_chunk_boundary() {
        let bytes = [
            b"\x01\0\0\0\0\0\0\x02hi".as_slice(),
            b"\x02\0\0\0\0\0\0\x00",
            b"\x03\0\0\0\0\0\0\x01x",
        ]
        .concat();
        for split in 0..bytes.len() {
            let mut frames = Frames::default();
            let mut seen = Vec::new();
            for part in [&bytes[..split], &bytes[split..]] {
                frames.push(part);
                assert_eq!(frames.finish().is_ok(), part.is_empty());
                while let Some(frame) = frames.next_frame().unwrap() {
                    seen.push(frame);
                }
            }
            let expected: [(Channel, &[u8]); 3] = [
                (Channel::Stdout, b"hi"),
                (Channel::Stderr, b""),
                (Channel::System, b"x"),
            ];
            assert_eq!(
                seen,
                expected.map(|(channel, bytes)| (channel, Bytes::from_static(bytes)))
            );
        }
    }

    #[test]
    fn joined_frames_keep_the_order_of_the_channels() {
        let mut frames = Frames::default();
        for (channel, byte) in [(1, b'a'), (1, b'b'), (2, b'c'), (1, b'd')] {
            frames.push(&[channel, 0, 0, 0, 0, 0, 0, 1, byte]);
        }
        frames.push(b"\x01\0\0\0\xff\xff\xff\xff");
        for (channel, text) in [(Channel::Stdout, "ab"), (Channel::Stderr, "c"), (Channel::Stdout, "d")] {
            assert_eq!(frames.next_joined().unwrap(), Some((channel, Bytes::from(text))));
        }
        assert!(matches!(frames.next_joined(), Err(FrameError::TooLong(_))));
    }

    #[test]
    fn rejects_invalid_frames() {
        let mut frames = Frames::default();
        frames.push(b"HTTP/1.1");
        assert_eq!(
            frames.next_frame().unwrap_err().to_string(),
            "unknown channel 72 in a multiplexed stream"
        );
        let mut frames = Frames::default();
        frames.push(b"\x01\0\0\0\xff\xff\xff\xff");
        assert!(matches!(frames.next_frame(), Err(FrameError::TooLong(0xffff_ffff))));
    }
}
