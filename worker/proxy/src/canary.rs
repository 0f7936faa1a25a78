//! Chooses between a service's canary and its stable version, and records how each request ends.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hyper::{HeaderMap, StatusCode};
use shoal_proto::model::{CanaryCounts, RequestOutcome, Share, Side, TrafficSplit, Version};
use tokio::sync::Notify;

use crate::limits::PATIENCE;
use crate::lock;
use crate::upstream::Upstream;

/// One comparison, for all routes of a service.
#[derive(Debug)]
pub(crate) struct Split {
    pub(crate) id: Version,
    pub(crate) share: Share,
    since: Instant,
    state: Mutex<TrafficSplit>,
    /// Asks the daemon to take a sample.
    urgent: Arc<Notify>,
}

impl Split {
    pub(crate) fn new(id: Version, share: Share, urgent: &Arc<Notify>) -> Arc<Self> {
        Arc::new(Self { id, share, since: Instant::now(), state: Mutex::default(), urgent: Arc::clone(urgent) })
    }

    pub(crate) fn take_counts(&self) -> CanaryCounts {
        lock(&self.state).take_counts()
    }

    /// Chooses a request's version. `None` means the stable one, outside the comparison.
    pub(crate) fn choose(
        self: &Arc<Self>,
        stable: &Upstream,
        canary: &Upstream,
        session: Option<&str>,
    ) -> Option<Observation> {
        if self.share == Share::NONE || canary.backends.load().is_empty() {
            return None;
        }
        let start = Instant::now();
        let side = match session {
            Some(session) if canary.has_session(session) => Side::Canary,
            Some(session) if stable.has_session(session) => Side::Stable,
            // Each `RandomState` has new keys.
            _ => lock(&self.state).choose(self.share, RandomState::new().hash_one(0), start - self.since)?,
        };
        Some(Observation { split: Arc::clone(self), side, start, outcome: None })
    }
}

/// Returns the version that the client asks for. A misspelled value must not pass for a test of the canary.
pub(crate) fn requested_side(headers: &HeaderMap) -> Result<Option<Side>, StatusCode> {
    let Some(value) = headers.get("shoal-canary") else { return Ok(None) };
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
    outcome: Option<RequestOutcome>,
}

impl Observation {
    pub(crate) fn on_status(&mut self, status: StatusCode) {
        self.outcome = Some(if status.is_server_error() {
            RequestOutcome::Error
        } else {
            RequestOutcome::Success(self.start.elapsed())
        });
    }

    /// Records a request that got no complete response.
    pub(crate) fn abort(observation: &mut Option<Self>, is_fault_of_task: bool) {
        if let Some(mut observation) = observation.take() {
            observation.outcome = Some(if is_fault_of_task { RequestOutcome::Error } else { RequestOutcome::Unknown });
        }
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let abandoned =
            || if self.start.elapsed() > PATIENCE { RequestOutcome::Error } else { RequestOutcome::Unknown };
        let split = &self.split;
        if lock(&split.state).record(self.side, self.outcome.unwrap_or_else(abandoned), split.since.elapsed()) {
            split.urgent.notify_one();
        }
    }
}
