//! What happens on a client's connection, for its time limits and for `head_scan`.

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
