//! Skips what a user's login scripts print before the output of a remote command.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::limits::LOGIN_TEXT_BYTES_MAX;

/// The search for the marker with which the command's own output begins.
pub(crate) struct LoginText {
    marker: &'static [u8],
    /// What has been read so far. `None` once the marker has been found.
    skipped: Option<Vec<u8>>,
    /// The part of the marker that belongs to the output, and has yet to be returned.
    kept: &'static [u8],
}

impl LoginText {
    /// The reader gets `kept` in place of the marker.
    pub(crate) fn before(marker: &'static str, kept: &'static str) -> Self {
        Self {
            marker: marker.as_bytes(),
            skipped: Some(Vec::new()),
            kept: kept.as_bytes(),
        }
    }

    /// Reads from `source`, after the login's text. If the marker never comes, the output is empty.
    pub(crate) fn poll_read_after(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while let Some(skipped) = &mut self.skipped {
            // One byte at a time, so that nothing after the marker has to be kept.
            let mut byte = [0];
            let mut read = ReadBuf::new(&mut byte);
            ready!(Pin::new(&mut *source).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            skipped.extend(byte);
            if skipped.ends_with(self.marker) {
                self.skipped = None;
            } else if skipped.len() > LOGIN_TEXT_BYTES_MAX {
                let problem =
                    format!("the login prints more than {LOGIN_TEXT_BYTES_MAX} bytes before it runs a command");
                return Poll::Ready(Err(io::Error::other(problem)));
            }
        }
        if self.kept.is_empty() {
            return Pin::new(source).poll_read(cx, buffer);
        }
        let (now, later) = self.kept.split_at(self.kept.len().min(buffer.remaining()));
        buffer.put_slice(now);
        self.kept = later;
        Poll::Ready(Ok(()))
    }
}
