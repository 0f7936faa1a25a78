//! Records what happens on a client's connection. The watchdog in `connection` reads that to enforce the time limits,
//! and `head_scan` to tell where a request begins.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::limits::STALL_TIME;

/// What a connection's stream, its requests and its watchdog tell each other.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The numbers of requests that have begun and ended.
    pub(crate) started: AtomicU64,
    pub(crate) finished: AtomicU64,
    /// Data has been read or written since the time limits were last checked.
    pub(crate) has_progressed: AtomicBool,
    pub(crate) is_http2: AtomicBool,
    /// hyper has sent all of an HTTP/1 response, holds no input, and waits for the next request.
    pub(crate) is_idle: AtomicBool,
    /// The headers of the current HTTP/1 request include `Content-Length`. hyper drops that header if the request also
    /// has `Transfer-Encoding`, and the proxy must refuse such a request.
    pub(crate) has_length: AtomicBool,
    /// The size of the last request's body, or `u64::MAX` if the size is unknown because the body is chunked or the
    /// request asks for a protocol upgrade.
    pub(crate) body_bytes: AtomicU64,
    /// The longest `timeout` of the routes that the connection has used, in seconds.
    longest_timeout: AtomicU64,
}

impl Activity {
    /// Lets the connection carry no data for at least `limit`, so that the watchdog does not cut a route's `timeout`
    /// short.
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
