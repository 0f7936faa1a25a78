//! Responses of the endpoints that return the recorded resource usage of a node, a service or a route.

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::json::unset;

/// The response to `GET /shoal/history`. The query selects a subject with `node`, `service` or `route`, and a period
/// with `since` and `until`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UsageHistory {
    /// The interval that each point covers.
    pub step_seconds: u64,
    /// Oldest first. An interval without samples has no point.
    pub points: Vec<UsagePoint>,
    /// Names the nodes whose samples are missing, and why.
    #[serde(skip_serializing_if = "unset")]
    pub warnings: Vec<String>,
}

/// The usage in one interval, summed over the nodes. A field that does not apply to the subject is zero, such as
/// `disk_used` for a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UsagePoint {
    /// The start of the interval.
    pub time: Timestamp,
    /// The mean number of busy cores.
    #[serde(rename = "CPU")]
    pub cpu: f64,
    /// The mean memory in use, in bytes.
    pub memory: u64,
    /// The most memory that the node, or any one task, used.
    pub memory_peak: u64,
    /// The node's memory, or the limit of one task. Zero without a limit.
    pub memory_limit: u64,
    /// Of a node: the file system that holds the data root.
    pub disk_used: u64,
    pub disk_total: u64,
    /// Of a service: the bytes that its tasks read from and wrote to block devices.
    pub block_read: u64,
    pub block_written: u64,
    /// The tasks that exited without being asked to.
    pub restarts: u64,
    #[serde(rename = "OOMKills")]
    pub oom_kills: u64,
    pub requests: u64,
    /// The 5xx responses.
    pub errors: u64,
    pub latency_mean_millis: f64,
    /// Estimated from a histogram.
    pub latency_p95_millis: f64,
}

/// The response to `GET /shoal/node/history`, with which a manager collects the samples of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeHistory {
    /// One sample for each interval, encoded as in the node's history files.
    pub samples: Vec<String>,
}
