//! The backend trait for backups and standby copies.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{BackupStatus, StoredBackup, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupAction {
    Backup,
    Verify,
    Cancel,
    Restore {
        at: Option<Timestamp>,
        node: Option<String>,
    },
    Failover {
        is_forced: bool,
    },
}

/// A subject is a service or `SERVICE.SLOT`. The empty one is the swarm's state.
#[boxed_async]
pub trait BackupBackend: Send + Sync {
    /// Without a subject, it lists all.
    async fn backup_statuses(&self, subject: Option<&str>) -> Result<Vec<BackupStatus>, ApiError>;
    /// Reads the repository. Oldest first.
    async fn stored_backups(&self, subject: &str) -> Result<Vec<StoredBackup>, ApiError>;
    /// Returns as soon as the managers have stored the request.
    async fn request(&self, subject: &str, action: BackupAction) -> Result<Vec<BackupStatus>, ApiError>;
}
