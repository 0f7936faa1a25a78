//! The channels to which problems are announced, and the silences that hold announcements back.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    AlertChannelId, Announced, ChannelKind, Meta, Problem, ProblemId, Reference, Sensitive, Severity, SilenceId,
    Timestamp,
};

/// A destination of notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertChannel {
    pub id: AlertChannelId,
    pub meta: Meta,
    pub spec: AlertChannelSpec,
    /// Set from a failed delivery until the next one that succeeds.
    pub failure: Option<DeliveryFailure>,
}

/// The user's settings for a channel: where it sends notifications, and for which problems.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertChannelSpec {
    pub name: String,
    pub kind: ChannelKind,
    /// Where notifications are sent. The leader's replies leave this and `secret` empty.
    pub url: Sensitive,
    /// A password, a token or a signing key, depending on the kind.
    pub secret: Sensitive,
    /// The part of the URL that may be shown, such as its host.
    pub destination: String,
    /// Root certificates in PEM that are trusted besides the host's.
    pub ca_pem: String,
    /// Limits the channel to the problems of these stacks, unless it is empty.
    pub stacks: Vec<String>,
    /// The lowest severity that is announced.
    pub severity: Severity,
    /// Successful releases are announced too.
    pub releases: bool,
    /// How often the channel is reminded of open critical problems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reminder_interval: Option<Duration>,
    /// A message about a failing program quotes its last output.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub quotes_logs: bool,
}

/// A channel's current series of failed deliveries: the time of the first, and the error of the latest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    pub since: Timestamp,
    /// Why the delivery failed. The text contains neither the URL nor the secret.
    pub message: String,
    #[serde(default, skip_serializing_if = "DeliveryRetry::is_empty")]
    pub retry: DeliveryRetry,
}

/// What the next leader must know to continue the retries of a channel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryRetry {
    /// The end of the pause that the receiver has asked for.
    pub paused_until: Option<Timestamp>,
    /// The addresses for which the mail server has deferred some of `records`.
    pub recipients: Vec<String>,
    pub records: Vec<(ProblemId, Announced)>,
    /// Why the mail server has refused a recipient permanently.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejection: Option<String>,
}

impl DeliveryRetry {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// While it lasts, the start of a matching problem is not announced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    pub id: SilenceId,
    pub meta: Meta,
    pub scope: SilenceScope,
    pub until: Timestamp,
    pub author: String,
    pub comment: String,
}

/// Selects the problems that match every field that is not empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SilenceScope {
    /// A rule's name, or a problem's key.
    pub problem: String,
    pub stack: String,
    /// A service's name.
    pub service: String,
    /// In a request, the node's name, ID or ID prefix. In a stored silence, the node's ID.
    pub node: String,
}

/// A change of the channels or the silences, or a manager's report on what it has sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertRequest {
    AddChannel(AlertChannelSpec),
    RemoveChannel {
        name: String,
    },
    AddSilence {
        scope: SilenceScope,
        duration: Duration,
        comment: String,
    },
    RemoveSilence {
        reference: Reference,
    },
    /// The channel's receiver has accepted a message about these records. It also ends the channel's failure.
    Delivered {
        channel: AlertChannelId,
        records: Vec<(ProblemId, Announced)>,
    },
    DeliveryFailed {
        channel: AlertChannelId,
        message: String,
        /// The news that is not sent again, because some recipients have it or it was given up. An older leader ignores
        /// this, and repeats the message.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        settled: Vec<(ProblemId, Announced)>,
        #[serde(default, skip_serializing_if = "DeliveryRetry::is_empty")]
        retry: DeliveryRetry,
    },
    /// A manager has announced a lost quorum to these channels. The new leader records it and announces its end.
    RecordOutage {
        id: ProblemId,
        problem: Problem,
        channels: Vec<AlertChannelId>,
    },
}
