//! What happens on a client's connection, for its time limits and for `head_scan`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use crate::head_scan::HeadScan;
use crate::limits::STALL_TIME;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) started: AtomicU64,
    pub(crate) finished: AtomicU64,
    pub(crate) has_progressed: AtomicBool,
    pub(crate) is_http2: AtomicBool,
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

/// A client's stream, which records its activity. It counts as a connection also after an upgrade.
#[derive(Debug)]
pub(crate) struct Watched<S> {
    stream: S,
    activity: Arc<Activity>,
    scan: HeadScan,
    /// Input that the scan has changed, and hyper has yet to read.
    escaped: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl<S> Watched<S> {
    pub(crate) fn new(stream: S, activity: Arc<Activity>, permit: OwnedSemaphorePermit) -> Self {
        Self { stream, activity, scan: HeadScan::default(), escaped: Bytes::new(), _permit: permit }
    }

    fn progressed<T>(&self, poll: Poll<T>) -> Poll<T> {
        if poll.is_ready() {
            self.activity.has_progressed.store(true, Relaxed);
        }
        poll
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.escaped.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            if let Some(escaped) = this.scan.read(&this.activity, &buffer.filled()[before..]) {
                this.escaped = escaped.into();
                buffer.set_filled(before);
            }
        }
        buffer.put_slice(&this.escaped.split_to(this.escaped.len().min(buffer.remaining())));
        self.progressed(Poll::Ready(Ok(())))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.progressed(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.progressed(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
