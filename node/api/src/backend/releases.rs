//! The backend trait for stack revisions and one-off tasks.
//!
//! A release applies a new version of a whole stack, and a revision is its record. A service's home is the node that
//! has its data. A one-off task runs a command with a service's spec, in a temporary job.

use serde_json::Value;
use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{Home, OneOffSpec, ReleaseRequest, Revision, RollbackRequest, VolumeForgetResponse};

/// Dropping this guard removes the job of a one-off task.
pub type RunGuard = Box<dyn Send>;

/// Starts and lists releases, and runs one-off tasks. A method that starts a release returns as soon as the managers
/// have stored it.
#[boxed_async]
pub trait ReleaseBackend: Send + Sync + 'static {
    async fn release(&self, stack: &str, request: ReleaseRequest) -> Result<Revision, ApiError>;

    async fn roll_back_stack(&self, stack: &str, request: RollbackRequest) -> Result<Revision, ApiError>;

    /// Returns the revision with this `number` or, for `None`, all revisions with the oldest first. `with_changes`
    /// includes the fields that each one changes.
    async fn revisions(&self, stack: &str, number: Option<u64>, with_changes: bool) -> Result<Vec<Revision>, ApiError>;

    /// Drops the history of a stack that has no services.
    async fn remove_revisions(&self, stack: &str) -> Result<(), ApiError>;

    /// Returns the homes of the stack's services, sorted by service. The stack `*` selects all homes.
    async fn homes(&self, stack: &str) -> Result<Vec<Home>, ApiError>;

    /// Returns the entries that a client has stored about the stack's project directories. Only clients interpret them.
    async fn project_directories(&self, stack: &str) -> Result<Vec<Value>, ApiError>;

    async fn set_project_directories(&self, stack: &str, directories: Vec<Value>) -> Result<(), ApiError>;

    /// Drops the record that `node` is the home of a service and of the services that share its data. This also works
    /// for a node that has been removed.
    async fn forget_home(&self, service: &str, node: &str) -> Result<VolumeForgetResponse, ApiError>;

    /// Creates a one-off job, and returns its ID and its guard. The task waits in the state `ready` until
    /// `start_one_off` is called, so that the client can attach first.
    async fn create_one_off(&self, service: &str, spec: OneOffSpec) -> Result<(String, RunGuard), ApiError>;

    async fn start_one_off(&self, job: &str) -> Result<(), ApiError>;

    /// Promotes a service's canary, unless its spec has changed since `version`.
    async fn promote(&self, service: &str, version: Option<u64>) -> Result<(), ApiError>;
}
