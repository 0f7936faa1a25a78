//! The backend trait for stack revisions and one-off tasks.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{Home, OneOffSpec, ReleaseRequest, Revision, RollbackRequest, VolumeForgetResponse};

/// Dropping this guard removes the job of a one-off task.
pub type RunGuard = Box<dyn Send>;

/// A method that starts a release returns as soon as the managers have stored it.
#[boxed_async]
pub trait ReleaseBackend: Send + Sync + 'static {
    async fn release(&self, stack: &str, request: ReleaseRequest) -> Result<Revision, ApiError>;

    async fn roll_back_stack(&self, stack: &str, request: RollbackRequest) -> Result<Revision, ApiError>;

    /// Returns one revision, or all of them with the oldest first.
    async fn revisions(&self, stack: &str, number: Option<u64>, with_changes: bool) -> Result<Vec<Revision>, ApiError>;

    /// Drops the history of a stack that has no services.
    async fn remove_revisions(&self, stack: &str) -> Result<(), ApiError>;

    /// Sorted by service.
    async fn homes(&self, stack: &str) -> Result<Vec<Home>, ApiError>;

    /// Drops the home of a service and its group. The node may have been removed.
    async fn forget_home(&self, service: &str, node: &str) -> Result<VolumeForgetResponse, ApiError>;

    /// Creates a one-off job whose task stays in the state `ready`, and returns the job's ID.
    async fn create_one_off(&self, service: &str, spec: OneOffSpec) -> Result<(String, RunGuard), ApiError>;

    async fn start_one_off(&self, job: &str) -> Result<(), ApiError>;

    /// Promotes a service's canary, unless its spec has changed since `version`.
    async fn promote(&self, service: &str, version: Option<u64>) -> Result<(), ApiError>;
}
