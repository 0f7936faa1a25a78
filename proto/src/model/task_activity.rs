//! What the tasks of a failing site are doing, as their nodes see it. It is never stored.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{LoggedError, TaskId};

/// One task's last half minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskActivity {
    pub task: TaskId,
    pub load: TaskLoad,
    /// What the task has mostly waited for while its own clients waited.
    pub wait: Option<PeerWait>,
    /// The error that the task keeps logging.
    #[serde(default)]
    pub logged_error: Option<LoggedError>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskLoad {
    /// A user has paused the container.
    Paused,
    /// It uses hardly any CPU time.
    Idle,
    Moderate,
    /// It uses much of a CPU, or more.
    Busy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PeerWait {
    /// The server neither accepts nor refuses a TCP connection.
    Connection(SocketAddr),
    /// The task has sent data over a TCP connection, and has received none since.
    Answer(SocketAddr),
    /// A DNS query has no answer.
    NameLookup,
}
