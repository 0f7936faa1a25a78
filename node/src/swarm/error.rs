//! The error type of membership changes.

use shoal_manager::ManagerError;
use shoal_manager::ca::CaError;
use shoal_manager::keys::KeyError;
use shoal_manager::signing::SigningError;

use super::address::AddressError;
use super::state::StateError;
use crate::identity::{EnrollError, FilesError, TlsError};

/// A membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// This node is already in a swarm.
    #[error("This node is already part of a swarm: leave it first (swarm leave) if it should belong to another one")]
    Member,
    #[error("This node is not part of a swarm")]
    NotMember,
    /// This node is not a manager.
    #[error("This node is not a swarm manager: only managers have the swarm's state; run the recovery on a manager")]
    NotManager,
    /// Recovery was requested, but the swarm has a leader.
    #[error(
        "The swarm has a leader, so there is nothing to recover, and forcing a new cluster would split it in two; remove managers with 'node demote' and 'node rm'"
    )]
    HasLeader,
    /// A parameter is invalid.
    #[error("invalid value '{value}' for {field}: {remedy}")]
    Parameter {
        /// The flag.
        field: &'static str,
        value: String,
        /// What is expected.
        remedy: &'static str,
    },
    #[error(transparent)]
    Address(#[from] AddressError),
    /// None of the given managers issued a certificate.
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    /// No manager address was given.
    #[error("at least 1 RemoteAddr is required to join")]
    NoRemote,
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
            Self::Parameter { .. } | Self::Address(_) | Self::NoRemote | Self::Signing(_) => true,
            Self::Enroll(error) => {
                matches!(error, EnrollError::Token(_) | EnrollError::Address(_) | EnrollError::Rejected(_))
            }
            _ => false,
        }
    }
}

/// Docker's message, which users and tools recognize.
pub const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";
