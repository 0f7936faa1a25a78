//! A swarm without backups and standby copies.

use shoal_api::types::{Protection, StoredBackup};
use shoal_api::{ApiError, ProtectionAction, ProtectionBackend};
use shoal_boxed_async::boxed_async;

use super::Fake;

#[boxed_async]
impl ProtectionBackend for Fake {
    async fn protections(&self, _: Option<&str>) -> Result<Vec<Protection>, ApiError> {
        Ok(Vec::new())
    }

    async fn stored_backups(&self, _: &str) -> Result<Vec<StoredBackup>, ApiError> {
        Ok(Vec::new())
    }

    async fn protect(&self, _: &str, _: ProtectionAction) -> Result<Vec<Protection>, ApiError> {
        Ok(Vec::new())
    }
}
