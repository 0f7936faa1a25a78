//! The typed reasons that accompany messages. Messages are for people and may be reworded; code decides by these.
//!
//! Each variant's name in snake case is stored, sent between nodes and shown in the API, so it never changes. A name
//! from a newer release decodes as `Unknown`.

use std::fmt;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// Begins the status message of a node in maintenance once its host can go down. Like a reason's name, it never changes.
pub const READY_TO_REBOOT: &str = "ready to reboot";

/// Part of a backup's warning, and of its problem, if it has found much less data than the one before. It never changes.
pub const DATA_SHRUNK: &str = "shrunk to half or less";

/// Part of a backup's error if the service's own command has failed. The exit code follows. It never changes.
pub const COMMAND_EXIT: &str = "the command before the snapshot exited with code ";

/// Why a task is held back or has been stopped, or why a task whose container runs is not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskReason {
    /// It cannot be given an address on one of its networks.
    Address,
    /// The nodes that could run it are down, paused or drained.
    NodeUnavailable,
    Resources,
    Plugin,
    Constraint,
    Platform,
    HostPort,
    MaxReplicas,
    ClusterVolume,
    /// It waits for its local volumes: for their node, or for a move, a restore or another task to release them.
    LocalVolume,
    /// It has no local volumes, and waits for the home node of its group.
    Home,
    /// No node can be the home of its group, because their data is on several nodes or none can run them all.
    NoHome,
    /// It waits until the previous task of its at-most-one service is known to have stopped.
    AtMostOne,
    /// It is being replaced because its node no longer meets its constraints or reservations.
    Evicted,
    /// It was stopped to move its volumes, which does not count as a restart.
    Moved,
    /// Its container has Compose's life cycle and runs, but has yet to pass its health check or to open its ports.
    NotReady,
    /// Its container has Compose's life cycle and runs, although its health check has used up its retries.
    Unhealthy,
    /// The swarm is a drill, and the task could reach the outside.
    Isolation,
    /// It is a PostgreSQL server, and waits for another server on its node to stop using the same data.
    DataInUse,
    #[serde(other)]
    Unknown,
}

/// Why an update has changed course. A rollback that the user has requested has no reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateReason {
    /// It was rolled back because its tasks or its stack's release failed.
    Failed,
    /// It was rolled back because its canary failed.
    CanaryFailed,
    CanaryPromoted,
    #[serde(other)]
    Unknown,
}

impl UpdateReason {
    /// Returns whether the managers have rolled the update back on their own.
    #[must_use]
    pub fn is_rollback(self) -> bool {
        matches!(self, Self::Failed | Self::CanaryFailed)
    }
}

/// Identifies an error on which a client acts, where the HTTP status does not. Other errors have no code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The object has changed since it was read.
    OutOfSequence,
    NoLeader,
    NoSuchContainer,
    /// The host lacks the image, or has it only for another platform.
    NoSuchImage,
    /// The request's body or the release exceeds a size limit.
    TooLarge,
    /// A manager is too old to store the revisions of stacks.
    ReleasesUnsupported,
    /// The node has no volume of that name.
    NoSuchVolume,
    /// The volume exists, but lacks the path.
    NoSuchPath,
    #[serde(other)]
    Unknown,
}

impl ErrorCode {
    /// The HTTP response header that carries the code. The body stays exactly as Docker's.
    pub const HEADER: &str = "shoal-error-code";

    /// Returns the code with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<Error>::new(name)).unwrap_or(Self::Unknown)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_is_read_from_its_name() {
        assert_eq!(ErrorCode::NoSuchImage.to_string(), "no_such_image");
        assert_eq!(ErrorCode::from_name("no_such_image"), ErrorCode::NoSuchImage);
        assert_eq!(ErrorCode::from_name("from_a_newer_release"), ErrorCode::Unknown);
    }
}
