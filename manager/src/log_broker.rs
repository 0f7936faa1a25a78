//! Collects container logs from all nodes for the clients of this manager (`service logs`).
//!
//! Each subscriber has a [`subscription_task`] that locates the tasks, asks the leader to send log requests to their
//! nodes, and repeats a request if a publication is interrupted. The decisions are made by [`subscription_state`],
//! which does no I/O. Nodes publish directly and concurrently to this manager, and [`subscriptions`] routes each
//! publication to its subscriber. A slow subscriber blocks only its own publications. A node that is down, removed or
//! unresponsive produces one warning line, and the logs then end with an error.
//!
//! Invariants: only a node that received a request can publish, and only under its own identity. All work stops when
//! the subscriber disconnects.

mod merge;
mod subscription_state;
mod subscription_task;
mod subscriptions;

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use shoal_proto::model::{NodeId, ServiceId, TaskId, Timestamp};
use tokio::sync::mpsc;

pub(crate) use subscription_task::SubscriptionTask;
pub(crate) use subscriptions::{PublishError, Subscriptions};

/// A stream of log lines, ordered across tasks only on request. It ends with an error unless the logs are
/// complete. Dropping it cancels the subscription.
pub type LogLines = mpsc::Receiver<Result<Vec<LogLine>, IncompleteLogs>>;

/// Why a subscriber did not get all lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteLogs {
    #[error("incomplete log stream: the warnings name the logs that could not be retrieved")]
    Missing,
    #[error("incomplete log stream: this node's manager has stopped")]
    ManagerStopped,
}

/// A line of container output, or a warning that output is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The node that published the line, according to its certificate.
    pub node: NodeId,
    pub service: ServiceId,
    pub task: TaskId,
    pub time: Timestamp,
    pub stream: LogStream,
    /// The labels and environment variables that the log options select.
    pub details: BTreeMap<String, String>,
    /// The line, including its newline if it had one.
    pub text: Bytes,
}

/// The output stream that a line was written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    Stdout,
    Stderr,
    /// The manager's warning about missing output.
    Warning,
}

/// Returns the wall clock time.
pub(crate) fn now() -> Timestamp {
    let since_epoch = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX))
}
