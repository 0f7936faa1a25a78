//! The backend trait for backups and standby copies.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{Protection, StoredBackup, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProtectionAction {
    Backup,
    Verify,
    Cancel,
    Restore { at: Option<Timestamp>, node: Option<String> },
    Failover { is_forced: bool },
}

/// A subject is a service or `SERVICE.SLOT`. The empty one is the swarm's state.
#[boxed_async]
pub trait ProtectionBackend: Send + Sync {
    /// Without a subject, it lists all.
    async fn protections(&self, subject: Option<&str>) -> Result<Vec<Protection>, ApiError>;
    /// Reads the repository. Oldest first.
    async fn stored_backups(&self, subject: &str) -> Result<Vec<StoredBackup>, ApiError>;
    /// Returns as soon as the managers have stored the request.
    async fn protect(&self, subject: &str, action: ProtectionAction) -> Result<Vec<Protection>, ApiError>;
}
