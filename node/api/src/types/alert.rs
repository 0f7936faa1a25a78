//! Types for notifications: the channels to which problems are announced, and the silences that suppress announcements.

use serde::{Deserialize, Serialize};
use shoal_syntax::problem::{ChannelKind, Severity};

use super::Timestamp;
use super::json::unset;

/// The body of `POST /shoal/alerts/channels`. The URL and the password are secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ChannelRequest {
    pub name: String,
    #[serde(rename = "URL")]
    pub url: String,
    /// `None` derives the kind from the URL.
    pub kind: Option<ChannelKind>,
    pub password: String,
    /// Root certificates in PEM.
    #[serde(rename = "CA")]
    pub ca: String,
    /// Limits the channel to the problems of these stacks, unless it is empty.
    pub stacks: Vec<String>,
    /// The lowest severity that is announced.
    pub severity: Severity,
    /// Successful releases are announced too.
    pub releases: bool,
    /// The nanoseconds between reminders of open critical problems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reminder_interval: Option<u64>,
    /// A message about a failing program quotes its last output.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logs: bool,
}

/// An entry of `GET /shoal/alerts/channels`, and the response to adding one.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Channel {
    pub name: String,
    pub kind: ChannelKind,
    /// The part of the URL that is not secret.
    pub destination: String,
    pub stacks: Vec<String>,
    pub severity: Severity,
    pub releases: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reminder_interval: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logs: bool,
    /// Why deliveries fail, until one succeeds.
    #[serde(skip_serializing_if = "unset")]
    pub error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
    /// The generated secret with which a webhook's requests are signed. Set only in the response to adding a webhook
    /// without a password.
    #[serde(skip_serializing_if = "unset")]
    pub signing_secret: String,
}

/// An entry of `GET /shoal/alerts/silences`, and the body of `POST`. A problem is silenced if it matches all of
/// `problem`, `stack`, `service` and `node`. An empty field matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Silence {
    #[serde(rename = "ID")]
    pub id: String,
    /// A rule, or a problem's ID.
    pub problem: String,
    pub stack: String,
    pub service: String,
    pub node: String,
    pub comment: String,
    /// How long the silence lasts, in nanoseconds. Only in a request.
    #[serde(skip_serializing_if = "unset")]
    pub duration: u64,
    pub until: Timestamp,
    pub author: String,
    /// The login name of an author that is `uid:N`, if it is known.
    #[serde(skip_serializing_if = "unset")]
    pub author_login: String,
}

// The `Debug` output of both types leaves out their secrets.
impl std::fmt::Debug for ChannelRequest {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("ChannelRequest")
    }
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Channel")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
