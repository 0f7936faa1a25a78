//! Chooses between a service's canary and its stable version, and records how each request ends.
//!
//! During a *comparison*, a share of the requests goes to the canary, and the outcomes are counted for each version
//! (each `Side`). The leader judges the canary by those counts.

use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Instant;

use hyper::header::CONTENT_TYPE;
use hyper::{HeaderMap, StatusCode};
use shoal_proto::model::{CanaryCounts, RequestFault, RequestOutcome, Share, Side, TrafficSplit, Version};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

use crate::limits::{HANG_TIME, PATIENCE};
use crate::lock;
use crate::upstream::{Upstream, opaque};

/// One comparison, for all routes of a service.
#[derive(Debug)]
pub(crate) struct Split {
    pub(crate) id: Version,
    pub(crate) share: Share,
    /// The name of the cookie that keeps a browser on one version, whose pages name assets that the other may lack.
    pub(crate) cookie: String,
    /// When this proxy began the comparison.
    since: Instant,
    state: Mutex<TrafficSplit>,
    /// Asks the daemon to take a sample.
    urgent: Arc<Notify>,
}

impl Split {
    pub(crate) fn new(service: &str, id: Version, share: Share, urgent: &Arc<Notify>) -> Arc<Self> {
        let cookie = format!("shoal_canary_{}", opaque(service));
        Arc::new(Self {
            id,
            share,
            cookie,
            since: Instant::now(),
            state: Mutex::default(),
            urgent: Arc::clone(urgent),
        })
    }

    pub(crate) fn take_counts(&self) -> CanaryCounts {
        lock(&self.state).take_counts()
    }

    /// Returns whether requests are divided between the versions.
    pub(crate) fn is_active(&self, canary: &Upstream) -> bool {
        self.share != Share::NONE && !canary.backends.load().is_empty()
    }

    /// Returns the cookie value for a version. It contains the comparison's ID, so that a cookie from an earlier
    /// comparison matches neither version.
    pub(crate) fn cookie_value(&self, side: Side) -> String {
        format!("{}-{side:?}", self.id.0)
    }

    /// Chooses a request's version, and starts to observe the request. `None` means that the request goes to the stable
    /// version and is not counted. `session` is the value of the route's sticky cookie or, if the route has none, of
    /// [`Self::cookie`]. It keeps a client on the version that it had before.
    pub(crate) fn choose(
        self: &Arc<Self>,
        stable: &Upstream,
        canary: &Upstream,
        session: Option<&str>,
    ) -> Option<Observation> {
        let start = Instant::now();
        let side = match session {
            Some(session) if canary.has_session(session) || session == self.cookie_value(Side::Canary) => Side::Canary,
            Some(session) if stable.has_session(session) || session == self.cookie_value(Side::Stable) => Side::Stable,
            _ => {
                // Each `RandomState` has new keys, so any hash is a random number.
                let random = RandomState::new().hash_one(0);
                lock(&self.state).choose(self.share, random, start - self.since)?
            }
        };
        Some(Observation {
            split: Arc::clone(self),
            side,
            start,
            outcome: None,
            wait: None,
            has_stalled: false,
            is_event_stream: false,
        })
    }
}

/// Returns the version that the client asks for in the `Shoal-Canary` header, if any. An invalid value is refused,
/// because the client would otherwise believe that it had tested the canary.
pub(crate) fn requested_side(headers: &HeaderMap) -> Result<Option<Side>, StatusCode> {
    let Some(value) = headers.get("shoal-canary") else {
        return Ok(None);
    };
    match value.as_bytes().to_ascii_lowercase().as_slice() {
        b"true" | b"1" => Ok(Some(Side::Canary)),
        b"false" | b"0" => Ok(Some(Side::Stable)),
        _ => Err(StatusCode::BAD_REQUEST),
    }
}

/// A request in the comparison. It is recorded when this is dropped, because its body may yet be cut short.
#[derive(Debug)]
pub(crate) struct Observation {
    split: Arc<Split>,
    pub(crate) side: Side,
    start: Instant,
    /// `None` until the response's headers have arrived.
    outcome: Option<RequestOutcome>,
    /// Since when the task has sent nothing, and the timer for a stall.
    wait: Option<(Instant, Pin<Box<Sleep>>)>,
    has_stalled: bool,
    /// The body of such a response may pause for any time, and ends when the client leaves.
    is_event_stream: bool,
}

impl Observation {
    pub(crate) fn on_response(&mut self, status: StatusCode, headers: &HeaderMap) {
        let kind = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        self.is_event_stream = kind.starts_with("text/event-stream") || kind.starts_with("application/grpc");
        self.wait = None;
        self.outcome = Some(if status.is_server_error() {
            RequestOutcome::Failure(RequestFault::Error)
        } else if status.is_client_error() {
            RequestOutcome::Failure(RequestFault::ClientError)
        } else {
            RequestOutcome::Success(self.start.elapsed())
        });
    }

    /// Notes that the proxy is waiting for the task. A stall is recorded at once, because a request that hangs may
    /// never end.
    pub(crate) fn on_wait(&mut self, context: &mut Context<'_>) {
        if self.is_event_stream {
            return;
        }
        let (_, timer) = self
            .wait
            .get_or_insert_with(|| (Instant::now(), Box::pin(sleep(HANG_TIME))));
        if !self.has_stalled && timer.as_mut().poll(context).is_ready() {
            self.has_stalled = true;
            self.record(RequestOutcome::Failure(RequestFault::Stall));
        }
    }

    pub(crate) fn on_frame(&mut self) {
        self.wait = None;
    }

    /// Ends the observation, if there is one, of a request that got no complete response. The request counts as an
    /// error only if the task is at fault.
    pub(crate) fn abort(observation: &mut Option<Self>, is_fault_of_task: bool) {
        if let Some(mut observation) = observation.take() {
            observation.wait = None;
            observation.outcome = Some(if is_fault_of_task {
                RequestOutcome::Failure(RequestFault::Error)
            } else {
                RequestOutcome::Unknown
            });
        }
    }

    fn record(&self, outcome: RequestOutcome) {
        let split = &self.split;
        let is_urgent = lock(&split.state).record(self.side, outcome, split.since.elapsed());
        if is_urgent {
            split.urgent.notify_one();
        }
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        // A client that gives up after a long wait counts as an error of the task.
        let waiting_since = if self.outcome.is_none() {
            Some(self.start)
        } else {
            self.wait.as_ref().map(|(since, _)| *since)
        };
        if waiting_since.is_some_and(|since| since.elapsed() > PATIENCE) {
            self.outcome = Some(RequestOutcome::Failure(RequestFault::Error));
        }
        self.record(self.outcome.unwrap_or(RequestOutcome::Unknown));
    }
}
