//! What the tasks of a failing site are doing, as their nodes see it. It is never stored.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{LoggedError, TaskId, Timestamp};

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
    /// When the task began to log that error, if it may mean lost data.
    #[serde(default)]
    pub logged_since: Option<Timestamp>,
    #[serde(default)]
    pub mount_fault: Option<MountFault>,
    #[serde(default)]
    pub main_client: Option<MainClient>,
    /// It has a TCP server that other containers can reach, unlike most workers.
    #[serde(default)]
    pub accepts_connections: bool,
    /// It has a TCP server, but no other container can reach that.
    #[serde(default)]
    pub listens_only_on_loopback: bool,
    /// The latest commands that users have run in the task, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_commands: Vec<UserCommand>,
}

/// The times of an exec. Its command line may hold secrets, and stays in the node's audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UserCommand {
    pub started_at: Timestamp,
    /// `None` while it runs.
    pub ended_at: Option<Timestamp>,
}

impl UserCommand {
    /// The most that are reported for one task. They outlast the commands with which a user looks into a failure.
    pub const REPORTED_MAX: usize = 16;
}

/// The client that has most of a task's incoming connections, if those are many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MainClient {
    pub address: IpAddr,
    pub connections: u32,
}

/// What is wrong with one of a task's mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountFault {
    /// The path in the container.
    pub target: String,
    pub kind: MountFaultKind,
}

/// A name from a newer release decodes as `Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountFaultKind {
    Full,
    NoInodes,
    /// The mount should be writable, but its file system is not.
    ReadOnly,
    /// It hangs, or returns I/O errors.
    Unavailable,
    /// The host has another directory at the mount's source.
    Replaced,
    /// The host has another file system there.
    Unmounted,
    /// The host has nothing at the mount's source.
    Removed,
    /// The mount is a Unix socket that its server has deleted, as it does when it restarts.
    DeletedSocket,
    /// The mount should be writable, but has the attribute that `chattr +i` sets.
    Immutable,
    /// The task waits for the lock of a file in it, which a process outside the container holds.
    Locked,
    /// The mount is a single file, and the host now has another one with other content at its source.
    Outdated,
    #[serde(other)]
    Unknown,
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
