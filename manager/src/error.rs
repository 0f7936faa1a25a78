//! The errors that prevent a manager from starting or force it to stop.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use shoal_manager_core::{RecoveryError, RestoreError};
use shoal_proto::model::ControlError;

use crate::log::LogError;
use crate::member::MemberFileError;

/// A manager could not be started, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The listening socket could not be made.
    #[error("listen on {address}: choose another --listen-addr, or stop who uses it")]
    Listen {
        /// What was asked for.
        address: SocketAddr,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The log.
    #[error("use the raft log")]
    Log(#[from] LogError),
    /// The log holds what this version can't read.
    #[error("take up the raft log")]
    Restore(#[from] RestoreError),
    /// The log, or a backup, holds nothing that a swarm could go on from.
    #[error("go on from the swarm's last state")]
    Recovery(#[from] RecoveryError),
    /// The file that says which member this is.
    #[error("tell which member of the consensus this is")]
    Member(#[from] MemberFileError),
    /// Init or join on a directory that holds a manager's log.
    #[error("make a new manager in {directory}: it holds a manager's log already; start it, or leave the swarm first")]
    Occupied {
        /// The data directory.
        directory: PathBuf,
    },
    /// Start on a directory that is no member's.
    #[error("start the manager in {directory}: it belongs to no member of this swarm; join the swarm again")]
    Vacant {
        /// The data directory.
        directory: PathBuf,
    },
    /// The swarm refused.
    #[error(transparent)]
    Refused(#[from] ControlError),
    /// No manager let this one join.
    #[error("join the consensus through the managers at {remotes}")]
    Join {
        /// host:port of those that were asked.
        remotes: String,
        /// What the last one said.
        #[source]
        source: ControlError,
    },
    /// A thread could not be started.
    #[error("start a thread")]
    Thread(#[source] io::Error),
    /// The gRPC server broke.
    #[error("serve gRPC")]
    Serve(#[source] tonic::transport::Error),
    /// It is asked after its end.
    #[error("ask the manager of this host: it has ended")]
    Ended,
    /// The driver or the server panicked.
    #[error("run the manager: one of its parts broke")]
    Broken,
}
