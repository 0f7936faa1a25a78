//! A client's stream as hyper sees it: its input has passed `head_scan`, and its reads and writes count as activity.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::activity::Activity;
use crate::head_scan::HeadScan;

/// A TCP or TLS stream. With one type for both, hyper is compiled only once.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A client's stream, which records its activity. It holds the permit for the connection, so that the connection still
/// counts against the limit after a protocol upgrade.
pub(crate) struct Watched {
    stream: Box<dyn Stream>,
    activity: Arc<Activity>,
    scan: HeadScan,
    /// Input that has been scanned, and hyper has yet to read.
    unread: Bytes,
    awaits_input: bool,
    is_flushed: bool,
    _permit: OwnedSemaphorePermit,
}

impl Watched {
    pub(crate) fn new(stream: Box<dyn Stream>, activity: Arc<Activity>, permit: OwnedSemaphorePermit) -> Self {
        let scan = HeadScan::default();
        Self {
            stream,
            activity,
            scan,
            unread: Bytes::new(),
            awaits_input: false,
            is_flushed: true,
            _permit: permit,
        }
    }

    /// Returns whether the client begins with the HTTP/2 preface. The bytes are put back, so that hyper reads them too.
    pub(crate) async fn has_http2_preface(&mut self) -> io::Result<bool> {
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
        let mut start = Vec::with_capacity(1024);
        while start.len() < PREFACE.len() && PREFACE.starts_with(&start) {
            let count = self.read_buf(&mut start).await?;
            if count == 0 {
                break;
            }
        }
        self.unread = [&start[..], &self.unread].concat().into();
        Ok(start.starts_with(PREFACE))
    }

    /// Reads input and passes it through the scan. Escaping makes the input longer, so escaped input is served from
    /// `unread`.
    fn poll_scanned(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let already_filled = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            if let Some(escaped) = self.scan.read(&self.activity, &buffer.filled()[already_filled..]) {
                self.unread = escaped.into();
                buffer.set_filled(already_filled);
            }
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }

    /// Records an attempt to write, and returns its result unchanged.
    fn wrote(&mut self, poll: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        self.record(poll.is_ready());
        poll
    }

    /// Publishes whether data has moved, and whether the connection is now idle.
    fn record(&self, has_progressed: bool) {
        if has_progressed {
            self.activity.has_progressed.store(true, Relaxed);
        }
        let is_idle = self.awaits_input && self.is_flushed && self.scan.is_between_requests(&self.activity);
        self.activity.is_idle.store(is_idle, Relaxed);
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = self.poll_scanned(context, buffer);
        self.awaits_input = poll.is_pending();
        self.record(poll.is_ready());
        poll
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.wrote(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.wrote(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this whenever it has nothing left to write.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(context);
        self.is_flushed = poll.is_ready();
        self.record(false);
        poll
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.activity.is_idle.store(false, Relaxed);
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
