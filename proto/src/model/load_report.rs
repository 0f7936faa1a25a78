//! The samples that a node sends to the leader for canaries and autoscaling. They are never stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ServiceId, TaskId, Version};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// The mean number of open requests in the last second, in thousandths, for each autoscaled service that has had one
    /// since the last report. `None` if no proxy has answered.
    pub requests: Option<BTreeMap<ServiceId, u64>>,
    /// Thousandths of a core.
    pub cpu: BTreeMap<TaskId, u64>,
    /// For the tasks in `cpu` that have a writable anonymous volume, its mount point. Only the node knows those that an
    /// image declares.
    pub anonymous_volumes: BTreeMap<TaskId, String>,
    /// The counts since the last report, by service and [`Canary::id`](super::Canary::id).
    pub canaries: Vec<(ServiceId, Version, CanaryCounts)>,
}

/// The requests that either version could have got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryCounts {
    pub stable: RequestCounts,
    pub canary: RequestCounts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    pub requests: u64,
    pub errors: u64,
    /// The errors that did not closely follow another one of either version.
    pub bursts: u64,
    /// The total time until the headers of the successful responses.
    pub micros: u64,
}

impl CanaryCounts {
    pub fn add(&mut self, other: &Self) {
        self.stable.add(&other.stable);
        self.canary.add(&other.canary);
    }

    /// Returns whether the canary's error rate is above `factor` times that of the stable version.
    #[must_use]
    pub fn has_more_errors(&self, factor: f64) -> bool {
        self.canary.error_rate() > factor * self.stable.error_rate()
    }
}

impl RequestCounts {
    pub fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.bursts = self.bursts.saturating_add(other.bursts);
        self.micros = self.micros.saturating_add(other.micros);
    }

    #[must_use]
    pub fn successes(&self) -> u64 {
        self.requests.saturating_sub(self.errors)
    }

    #[must_use]
    pub fn error_rate(&self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }

    #[must_use]
    pub fn mean_millis(&self) -> f64 {
        self.micros as f64 / 1000.0 / self.successes().max(1) as f64
    }
}
