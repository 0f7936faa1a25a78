//! Accepts hand-written request lines, such as that of `curl -g 'http://localhost/services?filters={"name":["web"]}'`.
//!
//! Quotes and angle brackets must be percent-encoded in a query. dockerd accepts them unencoded, but hyper rejects the
//! request before Shoal's code sees it, so this module encodes them on the way in. Bodies are never modified: after the
//! first request that has a body or a protocol upgrade, the rest of the connection passes through unchanged.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEADER_SCAN_BYTES;

/// A connection wrapper that percent-encodes request lines so that hyper accepts them.
#[derive(Debug)]
pub(super) struct LenientRequestLine<S> {
    socket: S,
    scanner: Scanner,
    /// Bytes that have been read and rewritten but not yet returned.
    pending: Vec<u8>,
}

/// Tracks the position within a connection's request headers.
#[derive(Debug, Default)]
struct Scanner {
    state: ScanState,
    /// The start of the current line, in lower case.
    line: Vec<u8>,
    /// A body or another protocol follows the current request's headers.
    has_body_or_upgrade: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ScanState {
    #[default]
    RequestLine,
    Headers,
    /// Scanning has stopped, and all remaining bytes pass through.
    Passthrough,
}

impl Scanner {
    /// Appends `bytes` to `output`, with request lines encoded.
    fn read(&mut self, bytes: &[u8], output: &mut Vec<u8>) {
        for (position, byte) in bytes.iter().enumerate() {
            match (self.state, byte) {
                (ScanState::Passthrough, _) => return output.extend_from_slice(&bytes[position..]),
                (ScanState::RequestLine, b'"' | b'<' | b'>') => {
                    output.extend_from_slice(percent_encode_byte(*byte).as_bytes())
                }
                (ScanState::RequestLine | ScanState::Headers, _) => output.push(*byte),
            }
            if *byte == b'\n' {
                self.end_line();
            } else if self.line.len() < HEADER_SCAN_BYTES {
                self.line.push(byte.to_ascii_lowercase());
            }
        }
    }

    /// Advances the state at the end of a line, and notes a header that announces a body or an upgrade.
    fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        let line = line.trim_ascii();
        self.state = match self.state {
            // Clients may send an empty line before a request.
            ScanState::RequestLine if line.is_empty() => ScanState::RequestLine,
            ScanState::Headers if line.is_empty() && self.has_body_or_upgrade => ScanState::Passthrough,
            ScanState::Headers if line.is_empty() => ScanState::RequestLine,
            _ => ScanState::Headers,
        };
        let has_body = line
            .strip_prefix(b"content-length:")
            .is_some_and(|length| length.trim_ascii() != b"0");
        let is_chunked = line.starts_with(b"transfer-encoding:");
        let is_upgrade = line.starts_with(b"upgrade:");
        self.has_body_or_upgrade |= has_body || is_chunked || is_upgrade;
    }
}

impl<S> LenientRequestLine<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket,
            scanner: Scanner::default(),
            pending: Vec::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LenientRequestLine<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self {
            socket,
            scanner,
            pending,
        } = &mut *self;
        if pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(socket).poll_read(cx, buffer))?;
            if scanner.state == ScanState::Passthrough {
                return Poll::Ready(Ok(()));
            }
            // Encoding can make the bytes longer, so move them from `buffer` to `pending`, and return what fits below.
            scanner.read(&buffer.filled()[start..], pending);
            buffer.set_filled(start);
        }
        let rest = pending.split_off(pending.len().min(buffer.remaining()));
        buffer.put_slice(pending);
        *pending = rest;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LenientRequestLine<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_lines_are_encoded_and_bodies_are_not() {
        let followed = "POST /y?z=%221%22 HTTP/1.1\r\nContent-Length: 3\r\n\r\n\"a\"GET /x?\"";
        let sent = "\r\nGET /x?filters={\"a\":[\"<b>\"]} HTTP/1.1\r\nHost: \"h\"\r\nContent-Length: 0\r\n\r\n";
        let sent = sent.to_owned() + &followed.replace("%22", "\"");
        let expected =
            "\r\nGET /x?filters={%22a%22:[%22%3Cb%3E%22]} HTTP/1.1\r\nHost: \"h\"\r\nContent-Length: 0\r\n\r\n";
        for size in [1, 7, sent.len()] {
            let mut scanner = Scanner::default();
            let mut read = Vec::new();
            for piece in sent.as_bytes().chunks(size) {
                scanner.read(piece, &mut read);
            }
            assert_eq!(String::from_utf8(read).unwrap(), expected.to_owned() + followed);
        }
    }
}
