//! The samples that a node sends to the leader for canaries and autoscaling. They are never stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ServiceId, TaskId, Version};

/// One node's report on the load of autoscaled services, and on the results of canaries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// For each autoscaled service that has had a request since the last report, the mean number of open requests in
    /// the last second, in thousandths. `None` if no proxy has answered.
    pub requests: Option<BTreeMap<ServiceId, u64>>,
    /// The CPU use of each task, in thousandths of a core.
    pub cpu: BTreeMap<TaskId, u64>,
    /// The mount point of a writable anonymous volume, for each task in `cpu` that has one. The managers cannot find
    /// these themselves, because only the node knows the volumes that an image declares.
    pub anonymous_volumes: BTreeMap<TaskId, String>,
    /// The counts since the last report, by service and [`Canary::id`](super::Canary::id).
    pub canaries: Vec<(ServiceId, Version, CanaryCounts)>,
}

/// The results of the requests that the proxy assigned at random to the stable version or the canary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryCounts {
    pub stable: RequestCounts,
    pub canary: RequestCounts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    pub requests: u64,
    pub errors: u64,
    /// The number of errors that began a burst, which means that they did not closely follow an error of either
    /// version.
    pub bursts: u64,
    /// The total time until the headers of the successful responses.
    pub micros: u64,
    /// The 4xx responses. An older node counts them as successes.
    #[serde(default, skip_serializing_if = "FaultCounts::is_empty")]
    pub client_errors: FaultCounts,
    /// The stalls. A stall is counted while its request is still open, and the request's end is counted separately.
    #[serde(default, skip_serializing_if = "FaultCounts::is_empty")]
    pub stalls: FaultCounts,
}

/// What can go wrong with a request. The versions are compared separately for each kind of fault, so that a kind that
/// is common in both versions cannot hide a difference in another kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFault {
    /// A 5xx response, or no complete one.
    Error,
    /// A 4xx response.
    ClientError,
    /// A long wait for the task's headers, or for more of its body.
    Stall,
}

impl RequestFault {
    pub const ALL: [Self; 3] = [Self::Error, Self::ClientError, Self::Stall];
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    pub count: u64,
    /// The number of faults that began a burst, which means that they did not closely follow a fault of the same kind
    /// in either version.
    pub bursts: u64,
}

impl FaultCounts {
    fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn add(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.bursts = self.bursts.saturating_add(other.bursts);
    }
}

impl CanaryCounts {
    pub fn add(&mut self, other: &Self) {
        self.stable.add(&other.stable);
        self.canary.add(&other.canary);
    }

    /// Returns whether the canary's rate of a fault is above `factor` times that of the stable version, plus `margin`.
    #[must_use]
    pub fn has_more(&self, fault: RequestFault, factor: f64, margin: f64) -> bool {
        self.canary.rate(fault) > factor * self.stable.rate(fault) + margin
    }
}

impl RequestCounts {
    pub fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.bursts = self.bursts.saturating_add(other.bursts);
        self.micros = self.micros.saturating_add(other.micros);
        self.client_errors.add(&other.client_errors);
        self.stalls.add(&other.stalls);
    }

    #[must_use]
    pub fn successes(&self) -> u64 {
        self.requests
            .saturating_sub(self.errors)
            .saturating_sub(self.client_errors.count)
    }

    #[must_use]
    pub fn faults(&self, fault: RequestFault) -> FaultCounts {
        match fault {
            RequestFault::Error => FaultCounts {
                count: self.errors,
                bursts: self.bursts,
            },
            RequestFault::ClientError => self.client_errors,
            RequestFault::Stall => self.stalls,
        }
    }

    /// Returns the number of these faults per request, or the number of faults if no request has ended yet.
    #[must_use]
    pub fn rate(&self, fault: RequestFault) -> f64 {
        self.faults(fault).count as f64 / self.requests.max(1) as f64
    }

    /// Returns the mean time until the headers of a successful response, or zero if there has been none.
    #[must_use]
    pub fn mean_millis(&self) -> f64 {
        self.micros as f64 / 1000.0 / self.successes().max(1) as f64
    }
}
