//! The autoscaling labels of a service, and the number of replicas that the leader has chosen.
//!
//! A service whose minimum is 0 can *sleep*: it scales to zero while it gets no requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, AUTOSCALE, AUTOSCALE_CPU, AUTOSCALE_IDLE, AUTOSCALE_REQUESTS, LabelError};

use super::{Labels, NodeId};

const IDLE_DEFAULT: Duration = Duration::from_secs(300);

/// The target for concurrent requests per task, for a service that can scale to zero and sets no target itself.
const REQUESTS_DEFAULT: f64 = 50.0;

/// The replica count that the autoscaler has chosen. It is kept outside the spec, so that a deploy does not reset it
/// and a change does not conflict with a client's update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scale {
    pub replicas: u64,
    /// Why the count last changed, for the user.
    pub reason: String,
    /// Where a task ran when the service last went to sleep. That node has the image.
    pub last_node: Option<NodeId>,
    /// The slot of the task that ran on `last_node`. The service's data belongs to this slot.
    pub last_slot: Option<u64>,
}

/// The range of a service's replicas, and the load that each should carry.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AutoscaleSettings {
    pub min: u64,
    pub max: u64,
    /// The target for the cores that each task uses.
    pub cpu: Option<f64>,
    /// The target for the concurrent requests to each task.
    pub requests: Option<f64>,
    /// The time without a request after which the service sleeps. `None` unless the minimum is 0.
    pub idle: Option<Duration>,
}

/// Parses `MIN-MAX`. The range must allow at least one replica.
fn parse_range(text: &str) -> Option<(u64, u64)> {
    let (min, max) = text.split_once('-')?;
    let min: u64 = min.trim().parse().ok()?;
    let max: u64 = max.trim().parse().ok()?;
    if min <= max && max > 0 { Some((min, max)) } else { None }
}

/// Parses the load that each task should carry, in cores or in concurrent requests.
fn parse_target(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number| (0.001..=1e6).contains(number))
}

impl AutoscaleSettings {
    /// Reads the settings from a service's labels. Returns `None` if the service has no range.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, LabelError> {
        let Some((min, max)) = label::trimmed(labels, AUTOSCALE, parse_range)? else {
            return Ok(None);
        };
        let mut settings = Self {
            min,
            max,
            cpu: label::trimmed(labels, AUTOSCALE_CPU, parse_target)?,
            requests: label::trimmed(labels, AUTOSCALE_REQUESTS, parse_target)?,
            idle: label::duration(labels, AUTOSCALE_IDLE)?,
        };
        let can_sleep = min == 0;
        settings.idle = if can_sleep {
            Some(settings.idle.unwrap_or(IDLE_DEFAULT))
        } else {
            None
        };
        let has_target = settings.cpu.is_some() || settings.requests.is_some();
        if !has_target && min < max {
            if !can_sleep {
                let problem = format!("{min}-{max} needs a target: add {AUTOSCALE_CPU} or {AUTOSCALE_REQUESTS}");
                return Err(LabelError::new(AUTOSCALE, &problem));
            }
            settings.requests = Some(REQUESTS_DEFAULT);
        }
        Ok(Some(settings))
    }

    /// Returns whether scaling depends on the requests that the proxies report.
    #[must_use]
    pub fn needs_proxy(&self) -> bool {
        self.requests.is_some() || self.idle.is_some()
    }
}
