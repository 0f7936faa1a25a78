//! Every client of the fake is an administrator. The cluster tests cover roles and the audit log.

use std::sync::Arc;

use shoal_api::types::{AuditEntry, AuditLog};
use shoal_api::{AccessBackend, ApiError, AuditBackend, AuditQuery, Caller, Credential, Identity, RemoteNode};
use shoal_boxed_async::boxed_async;
use shoal_syntax::access::Right;

use super::Fake;

#[boxed_async]
impl AccessBackend for Fake {
    async fn identify(&self, _: Credential) -> Identity {
        Identity {
            caller: Caller::host("uid:0"),
            revoked: None,
        }
    }

    async fn admit_to_container(&self, _: &str, _: Right) -> Result<Caller, ApiError> {
        unreachable!("administrators need no admission")
    }

    fn check_volumes(&self, _: &str, _: &str, _: &[String]) -> Result<(), ApiError> {
        unreachable!("administrators may use any volume")
    }

    fn track_exec(&self, _: &str) {}

    async fn user_addresses(&self) -> Option<Vec<String>> {
        None
    }

    fn manager(&self) -> Option<Arc<dyn RemoteNode>> {
        None
    }
}

#[boxed_async]
impl AuditBackend for Fake {
    async fn pace(&self, _: &Caller) -> Result<(), ApiError> {
        Ok(())
    }

    fn check_writable(&self) -> Result<(), ApiError> {
        Ok(())
    }

    fn record(&self, _: &Caller, _: AuditEntry) {}

    async fn node_entries(&self, _: AuditQuery) -> Result<AuditLog, ApiError> {
        Ok(AuditLog::default())
    }

    async fn swarm_entries(&self, query: AuditQuery, _: &str) -> Result<AuditLog, ApiError> {
        self.node_entries(query).await
    }
}
