//! What happens on a client's connection, for its time limits and for `head_scan`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::head_scan::HeadScan;
use crate::limits::STALL_TIME;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) started: AtomicU64,
    pub(crate) finished: AtomicU64,
    pub(crate) has_progressed: AtomicBool,
    pub(crate) is_http2: AtomicBool,
    /// hyper has sent all of an HTTP/1 response, holds no input, and waits for the next request.
    pub(crate) is_idle: AtomicBool,
    /// The headers of the current HTTP/1 request include `Content-Length`. hyper hides that beside `Transfer-Encoding`.
    pub(crate) has_length: AtomicBool,
    /// The size of the last request's body, or `u64::MAX` if it is chunked or a tunnel may follow.
    pub(crate) body_bytes: AtomicU64,
    /// The longest `timeout` of the routes that the connection has used, in seconds.
    longest_timeout: AtomicU64,
}

impl Activity {
    pub(crate) fn allow_silence(&self, limit: Duration) {
        self.longest_timeout.fetch_max(limit.as_secs(), Relaxed);
    }

    /// Returns how long the connection may carry no data while it has open requests.
    pub(crate) fn stall_time(&self) -> Duration {
        STALL_TIME.max(Duration::from_secs(self.longest_timeout.load(Relaxed)))
    }
}

/// A request is open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenRequest(Arc<Activity>);

impl OpenRequest {
    pub(crate) fn new(activity: &Arc<Activity>) -> Self {
        activity.started.fetch_add(1, Relaxed);
        Self(Arc::clone(activity))
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.finished.fetch_add(1, Relaxed);
    }
}

/// A TCP or TLS stream. With one type for both, hyper is compiled only once.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A client's stream, which records its activity. It counts as a connection also after an upgrade.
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

    /// Returns whether the client begins with HTTP/2. What this reads is read again.
    pub(crate) async fn has_http2_preface(&mut self) -> io::Result<bool> {
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
        let mut start = Vec::with_capacity(1024);
        while start.len() < PREFACE.len() && PREFACE.starts_with(&start) && self.read_buf(&mut start).await? > 0 {}
        self.unread = [&start[..], &self.unread].concat().into();
        Ok(start.starts_with(PREFACE))
    }

    fn poll_scanned(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            if let Some(escaped) = self.scan.read(&self.activity, &buffer.filled()[before..]) {
                self.unread = escaped.into();
                buffer.set_filled(before);
            }
        }
        buffer.put_slice(&self.unread.split_to(self.unread.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }

    fn wrote(&mut self, poll: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        self.record(poll.is_ready());
        poll
    }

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
