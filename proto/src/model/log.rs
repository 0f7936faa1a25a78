//! Requests that a manager sends to a node when a client reads service or task logs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ServiceId, TaskId, Timestamp};

/// Identifies a log request on the manager that created it. Randomly generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LogRequestId(pub u64);

/// Asks a node to publish container logs. Sent again with the same ID if the stream is interrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRequest {
    /// The node includes this ID when it publishes.
    pub id: LogRequestId,
    /// host:port of the manager that receives the lines.
    pub manager: String,
    pub target: LogTarget,
    pub options: LogOptions,
    /// Where to resume, if some lines were already published.
    #[serde(default)]
    pub resume: Option<LogResume>,
}

/// The service or task whose logs are requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogTarget {
    /// All tasks of a service.
    Service(ServiceId),
    /// One task.
    Task(TaskId),
}

/// Selects which log lines to return.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogOptions {
    /// Keep streaming new lines, including those of future tasks.
    pub follow: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Exclude lines before this time.
    pub since: Option<Timestamp>,
    /// Exclude lines after this time.
    pub until: Option<Timestamp>,
    /// Return only this many of each task's last lines. `None` returns all.
    pub tail: Option<u64>,
    /// Merge the existing lines of all tasks in time order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ordered: bool,
    /// Also search the nodes' archives, which hold the logs of removed and one-off tasks, for the service with this
    /// name. If the target is a task, the name is ignored, and only turns the search on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// Return only the lines that match this regular expression. A node before format version 14 ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grep: Option<String>,
}

impl LogOptions {
    /// The key of a log line's detail that names the task's stack. A node adds it for a task that it has found through
    /// [`Self::archive`], because the managers may no longer know the task. The value is empty if the stack is unknown.
    pub const STACK_DETAIL: &str = "shoal.stack";
}

/// Where to resume reading, after an interrupted stream or on a node that received its first task after the request
/// began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogResume {
    /// When the request began, by the manager's clock. Older lines are skipped for tasks that are not in `after`.
    #[serde(rename = "begun")]
    pub started_at: Timestamp,
    /// The timestamp of the last line received from each task.
    pub after: BTreeMap<TaskId, Timestamp>,
}
