//! The error type of membership changes.

use shoal_manager::ManagerError;
use shoal_manager::ca::CaError;
use shoal_manager::keys::KeyError;
use shoal_manager::signing::SigningError;
use shoal_proto::model::Cidr;

use super::address::AddressError;
use super::state::StateError;
use crate::identity::{EnrollError, FilesError, TlsError};

/// A membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// This node is already in a swarm.
    #[error(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one."
    )]
    Member,
    #[error("This node is not part of a swarm")]
    NotMember,
    /// This node is not a manager.
    #[error("{NOT_MANAGER}")]
    NotManager,
    /// Recovery was requested, but the swarm has a leader.
    #[error(
        "The swarm has a leader, so there is nothing to recover, and forcing a new cluster would split it in two; remove managers with 'node demote' and 'node rm'"
    )]
    HasLeader,
    #[error(
        "A majority of the managers accept connections but do not answer in time. They may have a leader, whose changes a recovery would discard: repair the link to them, or first stop shoald on those hosts"
    )]
    MayHaveLeader,
    /// A parameter is invalid.
    #[error("invalid value '{value}' for {field}: {remedy}")]
    Parameter {
        /// The flag.
        field: &'static str,
        value: String,
        /// What is expected.
        remedy: &'static str,
    },
    #[error("subnet size is out of range: {0}: set --default-addr-pool-mask-length to at most 29")]
    SubnetSize(u32),
    #[error(transparent)]
    DataPath(shoal_network::NetworkError),
    #[error(
        "invalid CIDR: \"{pool}\". Subnet size is too small for pool: {size}: set --default-addr-pool-mask-length to at least the pool's prefix length"
    )]
    SubnetLargerThanPool { pool: Cidr, size: u32 },
    #[error("Datapath port number is not in valid range (1024-49151) : {0}: choose another --data-path-port")]
    DataPathPort(u32),
    #[error(transparent)]
    Address(#[from] AddressError),
    /// None of the given managers issued a certificate.
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    /// No manager address was given.
    #[error("at least 1 RemoteAddr is required to join")]
    NoRemote,
    #[error("invalid remoteAddr \"\": invalid empty address: specify a manager as HOST:PORT")]
    EmptyRemote,
    /// The node has its certificate, but no manager has accepted its session yet.
    #[error(
        "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the \"docker info\" command to see the current swarm status of your node."
    )]
    JoinTimeout,
    /// A key or certificate could not be generated.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// The first certificate could not be signed.
    #[error(transparent)]
    Signing(#[from] SigningError),
    /// The credentials could not be stored or loaded.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The credentials cannot be used for TLS.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The swarm state file could not be stored or loaded.
    #[error(transparent)]
    State(#[from] StateError),
    #[error("{LOCKED}")]
    Locked,
    #[error("swarm is not locked")]
    NotLocked,
    /// The unlock key is malformed, or is not the one that this manager was locked with.
    #[error(
        "swarm could not be unlocked: invalid key provided. A manager that was offline while the key was rotated needs the previous key"
    )]
    UnlockKey(#[source] KeyError),
    /// The manager failed to start or run.
    #[error(transparent)]
    Manager(#[from] ManagerError),
    /// The worker failed to join or leave the swarm.
    #[error("failed to update the worker's swarm session")]
    Worker(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("shoald is shutting down")]
    ShuttingDown,
}

impl SwarmError {
    /// Returns whether the request itself is invalid, regardless of the node's state.
    #[must_use]
    pub fn is_invalid_request(&self) -> bool {
        match self {
            Self::Parameter { .. }
            | Self::SubnetSize(_)
            | Self::SubnetLargerThanPool { .. }
            | Self::DataPathPort(_)
            | Self::DataPath(_)
            | Self::Address(_)
            | Self::NoRemote
            | Self::EmptyRemote
            | Self::Signing(_) => true,
            Self::Enroll(error) => {
                matches!(
                    error,
                    EnrollError::Token(_) | EnrollError::Address(_) | EnrollError::Rejected(_)
                )
            }
            _ => false,
        }
    }
}

/// Docker's message, which users and tools recognize.
pub const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

/// Docker's message for a worker that is asked to do a manager's work.
const NOT_MANAGER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";
