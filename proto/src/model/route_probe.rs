//! The request with which one node's proxy regularly tests a route, and what it can find.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{RevisionId, ServiceId};

/// The `probe` options of a route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteProbe {
    /// The path and the query, which follow the route's own path.
    pub target: String,
    /// The name that stands in for a wildcard or catch-all host.
    pub host: Option<String>,
    /// An answer that takes longer is slow.
    pub slow: Duration,
}

impl RouteProbe {
    pub const DEFAULT_SLOW: Duration = Duration::from_secs(2);
    /// How much longer than `slow` a probe waits for its answer.
    const PATIENCE: Duration = Duration::from_secs(8);

    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.slow.saturating_add(Self::PATIENCE)
    }
}

/// A route whose probes fail or are slow. It has no measured time, so that it stays equal while the fault lasts, and
/// nothing that the task wrote, because it is quoted in notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeFinding {
    pub url: String,
    /// `SERVICE.SLOT` of the last task that was tried. It is empty if none was.
    pub task: String,
    pub fault: ProbeFault,
    /// The probe took long enough for the task to have waited for another server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_late: bool,
}

/// Whether a route has passed or failed its probes during a release. A route that has done neither yet has no verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeVerdict {
    pub release: RevisionId,
    pub service: ServiceId,
    pub url: String,
    /// `None` if the route has passed.
    pub failure: Option<ProbeFinding>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeFault {
    Slow,
    Timeout,
    Status(u16),
    /// The route has no task, or the connection could not be opened or ended before the answer did.
    Connection,
    /// The proxy lacks the service of `forward-auth`, and so admits nobody.
    NoSignInService,
}
