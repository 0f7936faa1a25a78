//! The backend traits that identify callers, manage users and keep the audit log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_boxed_async::boxed_async;
use shoal_syntax::access::{Allowances, Right, Rights};

use crate::types::{AuditEntry, AuditLog, AuditResult, LoginRequest, Timestamp, User, UserCredentials};
use crate::{ApiError, Caller, RemoteNode};

/// The credentials of a new connection. Certificates are verified, and in DER.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// The user ID on one of the daemon's Unix sockets.
    Unix(u32),
    /// On one of the daemon's TCP addresses.
    Tcp(Option<Vec<u8>>),
    /// The process ID on the read-only socket.
    Task(Option<i32>),
    /// On the swarm's port for users.
    User(Option<Vec<u8>>),
}

/// The caller on a connection.
pub struct Identity {
    pub caller: Caller,
    /// Resolves when the connection must be closed.
    pub revoked: Option<BoxFuture<'static, ()>>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.caller.fmt(out)
    }
}

/// Identifies callers, and checks their rights for containers.
#[boxed_async]
pub trait AccessBackend: Send + Sync + 'static {
    async fn identify(&self, credential: Credential) -> Identity;

    /// Checks the current user's right for a task's container on any node. Returns the caller for that node.
    async fn admit_to_container(&self, reference: &str, right: Right) -> Result<Caller, ApiError>;

    /// Checks that a container on this node mounts only the stack's own volumes and the `allowed` ones.
    fn check_volumes(&self, reference: &str, stack: &str, allowed: &[String]) -> Result<(), ApiError>;

    /// Makes an exec that has started on this node end when the current user loses the right to run it.
    fn track_exec(&self, id: &str);

    /// Returns the addresses at which the swarm serves users, or `None` unless this manager can check users now.
    async fn user_addresses(&self) -> Option<Vec<String>>;

    /// On a worker, returns a manager that answers the discovery requests of its tasks.
    fn manager(&self) -> Option<Arc<dyn RemoteNode>>;
}

/// A change to an existing user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserChange {
    Remove,
    Grant(Rights),
    Revoke { scopes: Vec<String>, build: bool },
}

/// Users, their certificates, and the allowances of stacks.
#[boxed_async]
pub trait UserBackend: Send + Sync + 'static {
    async fn list_users(&self) -> Result<Vec<User>, ApiError>;
    async fn create_user(&self, user: User, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError>;
    /// Also revokes the user's earlier certificates.
    async fn renew_user(&self, name: String, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError>;
    async fn change_user(&self, name: String, change: UserChange) -> Result<(), ApiError>;
    async fn sign_in(&self, request: LoginRequest) -> Result<UserCredentials, ApiError>;
    async fn allowances(&self, stack: &str) -> Result<Allowances, ApiError>;
    async fn change_allowances(&self, stack: String, allowances: Allowances, adds: bool) -> Result<(), ApiError>;
}

/// Selects entries of the audit log. Empty fields match everything.
#[derive(Debug, Clone, Default)]
pub struct AuditQuery {
    pub user: String,
    /// Part of the object.
    pub object: String,
    /// Part of the action.
    pub action: String,
    pub result: Option<AuditResult>,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub limit: usize,
    /// Includes a manager's copies of the other managers' entries.
    pub with_copies: bool,
}

/// Writes this node's audit log, and reads those of all nodes.
#[boxed_async]
pub trait AuditBackend: Send + Sync + 'static {
    /// Waits until the caller may cause another entry. Fails if it is far above its rate.
    async fn pace(&self, caller: &Caller) -> Result<(), ApiError>;
    /// Fails if the last entry could not be written.
    fn check_writable(&self) -> Result<(), ApiError>;
    fn record(&self, caller: &Caller, entry: AuditEntry);
    async fn node_entries(&self, query: AuditQuery) -> Result<AuditLog, ApiError>;
    /// `encoded` is the same query as a query string.
    async fn swarm_entries(&self, query: AuditQuery, encoded: &str) -> Result<AuditLog, ApiError>;
}
