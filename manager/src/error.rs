//! The errors that prevent a manager from starting or force it to stop.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use shoal_manager_core::{RecoveryError, RestoreError};
use shoal_proto::model::ControlError;

use crate::member_file::MemberFileError;
use crate::wal::LogError;

/// An error that prevented a manager from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The message starts with Docker's, including its lower-case description of the cause.
    #[error(
        "manager stopped: failed to listen on remote API address: listen tcp {address}: bind: {}; choose another \
         --listen-addr, or stop the process that uses it",
        cause.to_string().to_lowercase()
    )]
    Listen { address: SocketAddr, cause: io::Error },
    #[error("failed to access the Raft log")]
    Log(#[from] LogError),
    /// The log contains data that this version cannot decode.
    #[error("failed to restore state from the Raft log")]
    Restore(#[from] RestoreError),
    /// The log or backup contains no state that a swarm can be recovered from.
    #[error("failed to recover the swarm from its last state")]
    Recovery(#[from] RecoveryError),
    #[error("failed to access the Raft member file")]
    Member(#[from] MemberFileError),
    /// Init or join was attempted on a directory that already holds a Raft log.
    #[error(
        "cannot create a new manager in {directory}: it already holds a Raft log; start that manager, or leave the swarm first"
    )]
    Occupied {
        /// The data directory.
        directory: PathBuf,
    },
    /// The directory does not belong to a member of this swarm.
    #[error(
        "cannot start the manager in {directory}: it does not belong to a member of this swarm; join the swarm again"
    )]
    Vacant {
        /// The data directory.
        directory: PathBuf,
    },
    /// The swarm rejected the request.
    #[error(transparent)]
    Rejected(#[from] ControlError),
    /// No manager admitted this one.
    #[error("failed to join the Raft group through the managers at {remotes}")]
    Join {
        /// The host:port addresses that were tried.
        remotes: String,
        /// The error from the last manager that was tried.
        #[source]
        source: ControlError,
    },
    #[error("failed to start a thread")]
    Thread(#[source] io::Error),
    /// The gRPC server failed.
    #[error("failed to serve gRPC")]
    Serve(#[source] tonic::transport::Error),
    /// A request was made after the manager exited.
    #[error("the manager on this node has stopped")]
    Ended,
    /// The driver or the server panicked.
    #[error("the manager failed: an internal component panicked")]
    Broken,
}
