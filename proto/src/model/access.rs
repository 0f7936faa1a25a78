//! Users, the allowances of stacks, and who makes a request. docs/internals/access.md describes the checks.
//!
//! A *deployer* is a user whose role lets them deploy a stack. They may use a resource outside that stack, such as a
//! host path or a port, only if an administrator has given the stack an *allowance* for it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_syntax::access::{Allowances, OidcTrust, Rights};
use shoal_syntax::label::{self, CONFINED, LabelError};

use super::{Issued, Labels, Meta, STACK_LABEL, StackPolicyId, Timestamp, UserId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub id: UserId,
    pub meta: Meta,
    pub name: String,
    pub rights: Rights,
    /// A random number that the user's certificates carry. A certificate with another number is refused, so changing
    /// the number revokes the earlier certificates.
    pub serial: u64,
    /// When the user's certificate expires. `None` for a user who signs in with OIDC.
    pub expires: Option<Timestamp>,
    pub oidc: Option<OidcTrust>,
}

/// Ties a certificate to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKey {
    pub id: UserId,
    pub serial: u64,
}

/// The resources outside a stack that its deployers may use. The policy outlives the stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackPolicy {
    pub id: StackPolicyId,
    pub meta: Meta,
    pub stack: String,
    pub allowed: Allowances,
}

/// The client for which a manager makes a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    pub name: String,
    pub kind: ActorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActorKind {
    /// A client of the daemon's own sockets.
    Host,
    /// A client of the read-only socket.
    Task,
    /// An authenticated user. The leader looks up the user's rights in its store.
    User(UserKey),
}

/// A change of users or allowances. Each is safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessRequest {
    /// Stores the CA for users, unless there is one.
    CreateCa(Issued),
    CreateUser(User),
    RemoveUser {
        name: String,
    },
    /// Invalidates the user's earlier certificates.
    Renew {
        name: String,
        serial: u64,
        expires: Timestamp,
    },
    /// Sets the roles for the given scopes.
    Grant {
        name: String,
        rights: Rights,
    },
    /// Removes any role for the given scopes.
    Revoke {
        name: String,
        scopes: Vec<String>,
        build: bool,
    },
    Allow {
        stack: String,
        allowances: Allowances,
    },
    Disallow {
        stack: String,
        allowances: Allowances,
    },
}

/// The part of a deployer's limits that only a node can check, because the managers do not know its volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    pub stack: String,
    /// The volumes that the deployer has been allowed to use. Any other volume must be a plain local one with the
    /// stack's label.
    pub allowed_volumes: Vec<String>,
}

impl Confinement {
    /// Reads the label that [`Self::to_label`] writes, skipping its leading `true`. Returns `None` without the label.
    #[must_use]
    pub fn from_labels(labels: &Labels) -> Option<Self> {
        let allowed_volumes = labels.get(CONFINED)?.split(',').skip(1).map(str::to_owned).collect();
        Some(Self {
            stack: labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            allowed_volumes,
        })
    }

    /// Returns the value of the label [`CONFINED`]: `true`, followed by the allowed volumes, as in `true,data,cache`.
    #[must_use]
    pub fn to_label(&self) -> String {
        self.allowed_volumes
            .iter()
            .fold("true".to_owned(), |label, name| label + "," + name)
    }
}

/// The swarm's settings for the port on which managers serve users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserPort {
    pub port: u16,
    /// The host names and addresses that clients use, besides each manager's own.
    pub names: Vec<String>,
}

impl UserPort {
    /// Returns `None` if the swarm has no such port.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, LabelError> {
        let Some(port) = label::port(labels, label::USERS_PORT)? else {
            return Ok(None);
        };
        let names = label::entries(labels, label::USERS_NAMES);
        if let Some(invalid) = names.iter().find(|name| !is_address_or_host_name(name)) {
            return Err(LabelError::malformed(label::USERS_NAMES, invalid));
        }
        Ok(Some(Self {
            port,
            names: names.into_iter().map(str::to_owned).collect(),
        }))
    }
}

/// Returns whether the text is an IP address, or consists of letters, digits and hyphens between single dots.
fn is_address_or_host_name(name: &str) -> bool {
    let is_dns_label =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    name.parse::<IpAddr>().is_ok() || name.split('.').all(is_dns_label)
}
