//! Users, their certificates, and the audit log.

use serde::{Deserialize, Serialize};
use shoal_syntax::access::{OidcTrust, Rights};

use super::Timestamp;

/// The response of `GET /shoal/whoami`, an entry of `GET /shoal/users`, and the body of `POST /shoal/users`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct User {
    /// Callers that are not users have names such as `uid:0`, `tls:NAME` and `task:NAME`.
    pub name: String,
    pub rights: Rights,
    #[serde(rename = "OIDC", skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcTrust>,
    /// When its certificate expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
}

/// A user's TLS credentials, in PEM. A new user with OIDC gets no certificate and no key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UserCredentials {
    /// `tcp://HOST:PORT`.
    pub host: String,
    /// Every address at which the swarm serves users, in the same form.
    pub managers: Vec<String>,
    #[serde(rename = "CA")]
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

impl UserCredentials {
    /// On the port for users, `/_ping` has this header if the manager can check users. For a user, its value is
    /// [`Self::managers`], separated by commas.
    pub const MANAGERS_HEADER: &str = "shoal-managers";
}

/// The body of `POST /shoal/login`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LoginRequest {
    pub user: String,
    pub token: String,
}

/// One request in the audit log. It is also stored in this form, so its field names never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuditEntry {
    pub time: Timestamp,
    /// The node that received the request.
    pub node: String,
    pub user: String,
    /// An IP address, or `local`.
    pub address: String,
    /// The method and the path of the endpoint, such as `POST /services/{id}/update`.
    pub action: String,
    pub object: String,
    /// The names of the fields that the request changes.
    pub fields: Vec<String>,
    /// The command of an exec, the path of a copy, or the reason for a refusal.
    pub detail: String,
    pub result: AuditResult,
    pub status: u16,
}

/// What became of a request in the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditResult {
    Ok,
    /// A user's upload has begun. It gets another entry when it ends.
    Started,
    Failed,
    /// The caller lacks the right.
    Refused,
    /// Not set, or a result that only a later release knows.
    #[default]
    #[serde(rename = "", other)]
    Unknown,
}

impl AuditResult {
    /// Returns the serialized name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Started => "started",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::Unknown => "",
        }
    }

    /// Returns the known result with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Ok, Self::Started, Self::Failed, Self::Refused]
            .into_iter()
            .find(|result| result.as_str() == name)
    }
}

/// The response of `GET /shoal/audit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuditLog {
    /// The latest entries that match, oldest first.
    pub entries: Vec<AuditEntry>,
    /// Earlier entries match too.
    pub truncated: bool,
    /// One message for each node whose entries are missing.
    pub errors: Vec<String>,
}

impl std::fmt::Debug for UserCredentials {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("UserCredentials")
    }
}

impl std::fmt::Debug for LoginRequest {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("LoginRequest")
    }
}
