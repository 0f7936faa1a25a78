//! Docker's stdcopy framing, which multiplexes stdout and stderr on one connection. Each frame has an 8-byte header
//! (stream ID, three zero bytes, big-endian length) followed by the payload.

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio_util::codec::LengthDelimitedCodec;

use crate::OutputStream;
use crate::limits::RELAYED_FRAME_BYTES_MAX;

/// A response extension that says whether the stream is framed. Before API 1.42, the content type does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Framed(pub(super) bool);

/// The response header by which a node tells a manager that the stream is framed.
pub(super) const FRAMED_HEADER: &str = "shoal-framed";

/// The stream ID in a frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameStream {
    Stdout = 1,
    Stderr = 2,
    /// A daemon error, which makes the client stop.
    SystemError = 3,
}

impl From<OutputStream> for FrameStream {
    fn from(stream: OutputStream) -> Self {
        match stream {
            OutputStream::Stdout => Self::Stdout,
            OutputStream::Stderr => Self::Stderr,
        }
    }
}

/// Builds one frame. A payload is one line or one read, far below the header's 4 GiB limit.
pub(super) fn frame(stream: FrameStream, payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + payload.len());
    frame.put_u8(stream as u8);
    frame.put_bytes(0, 3);
    frame.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    frame.put_slice(payload);
    frame.freeze()
}

/// Builds the message with which the daemon ends a stream: a frame, or a line of its own on a terminal.
pub(super) fn notice(is_framed: bool, stream: FrameStream, text: &str) -> Bytes {
    if is_framed {
        frame(stream, format!("{text}\n").as_bytes())
    } else {
        format!("\r\n{text}\r\n").into()
    }
}

/// Returns a decoder that splits a stream into whole frames, each with its header.
pub(super) fn frame_codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .length_field_offset(4)
        .length_field_length(4)
        .length_adjustment(HEADER_BYTES as isize)
        .num_skip(0)
        .max_frame_length(RELAYED_FRAME_BYTES_MAX)
        .new_codec()
}

/// Content type of a framed stream.
pub(super) const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";

/// Content type of an unframed stream. Clients before API 1.42 also get it for framed streams.
pub(super) const RAW: &str = "application/vnd.docker.raw-stream";

const HEADER_BYTES: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_exact() {
        assert_eq!(&frame(FrameStream::Stderr, b"abc")[..], b"\x02\0\0\0\0\0\0\x03abc");
        assert_eq!(&frame(FrameStream::Stdout, &[7; 258])[..8], b"\x01\0\0\0\0\0\x01\x02");
    }
}
