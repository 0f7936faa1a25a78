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
    /// A client of one of the daemon's Unix sockets, with its user ID.
    Unix(u32),
    /// A client of one of the daemon's TCP addresses, with its certificate if it presented one.
    Tcp(Option<Vec<u8>>),
    /// A container that uses the read-only API socket, with the client's process ID if the kernel reported it.
    Task(Option<i32>),
    /// A client of the port on which the swarm serves users, with its certificate if it presented one.
    User(Option<Vec<u8>>),
}

/// The caller on a connection.
pub struct Identity {
    pub caller: Caller,
    /// Resolves when the caller's access is revoked, so that the connection must be closed.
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

    /// Checks that the current user has `right` for a task's container on any node. Returns the caller with which the
    /// request continues on that node, whose rights are limited to the container.
    async fn admit_to_container(&self, reference: &str, right: Right) -> Result<Caller, ApiError>;

    /// Checks that a container on this node mounts only the stack's own volumes and the `allowed` ones.
    fn check_volumes(&self, reference: &str, stack: &str, allowed: &[String]) -> Result<(), ApiError>;

    /// Watches an exec that has started on this node, and ends it when the current user loses the right to run it.
    fn track_exec(&self, id: &str);

    /// Returns the addresses at which the swarm serves users. Returns `None` if this node cannot authenticate users
    /// now.
    async fn user_addresses(&self) -> Option<Vec<String>>;

    /// On a worker, returns a manager to which it can forward requests from the read-only socket. A worker does not
    /// have the swarm's services, tasks and nodes itself.
    fn manager(&self) -> Option<Arc<dyn RemoteNode>>;
}

/// A change to an existing user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserChange {
    Remove,
    Grant(Rights),
    /// Removes the user's roles in `scopes` and, if `build` is set, the right to build.
    Revoke {
        scopes: Vec<String>,
        build: bool,
    },
}

/// Manages users, their certificates, and the allowances of stacks. An allowance is something outside a stack, such as
/// a host path, that its deployers may use.
#[boxed_async]
pub trait UserBackend: Send + Sync + 'static {
    async fn list_users(&self) -> Result<Vec<User>, ApiError>;
    async fn create_user(&self, user: User, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError>;
    /// Issues a new certificate, and revokes the user's earlier ones.
    async fn renew_user(&self, name: String, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError>;
    async fn change_user(&self, name: String, change: UserChange) -> Result<(), ApiError>;
    async fn sign_in(&self, request: LoginRequest) -> Result<UserCredentials, ApiError>;
    async fn allowances(&self, stack: &str) -> Result<Allowances, ApiError>;
    /// Adds the allowances to the stack if `adds` is set, and otherwise removes them.
    async fn change_allowances(&self, stack: String, allowances: Allowances, adds: bool) -> Result<(), ApiError>;
}

/// Selects entries of the audit log. Empty fields match everything.
#[derive(Debug, Clone, Default)]
pub struct AuditQuery {
    pub user: String,
    /// Matches entries whose object contains this text.
    pub object: String,
    /// Matches entries whose action contains this text.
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
    /// Limits the rate at which a caller adds entries: waits until it may add another, or fails if it is far above the
    /// rate.
    async fn pace(&self, caller: &Caller) -> Result<(), ApiError>;
    /// Fails if the last entry could not be written.
    fn check_writable(&self) -> Result<(), ApiError>;
    fn record(&self, caller: &Caller, entry: AuditEntry);
    async fn node_entries(&self, query: AuditQuery) -> Result<AuditLog, ApiError>;
    /// Merges the entries of all nodes. `encoded` is `query` as a URL query string, for the requests to the other
    /// nodes.
    async fn swarm_entries(&self, query: AuditQuery, encoded: &str) -> Result<AuditLog, ApiError>;
}
