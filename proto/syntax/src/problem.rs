//! The rules, severities and subjects of problems.
//!
//! Each variant's name in snake case is stored and shown in the API, the metrics and webhooks, so it never changes.

use std::fmt;
use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// What is wrong, or what has happened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    NoLeader,
    QuorumAtRisk,
    RootCertificateExpiring,
    MixedVersions,
    MaintenanceAbandoned,
    NodeDown,
    ManagerUnreachable,
    /// The node reports a network fault or clock skew.
    NodeFault,
    NodePressure,
    DiskFull,
    DiskFillingUp,
    NodeCertificateExpiring,
    ProxyDown,
    RoutePortClosed,
    OutOfMemory,
    CrashLoop,
    NoRunningTask,
    TasksPending,
    ReplicasShort,
    ReleaseFailed,
    UpdatePaused,
    UpdateStuck,
    JobFailed,
    MemoryNearLimit,
    CpuThrottled,
    WouldNotSurviveNodeLoss,
    VolumeLeftBehind,
    DataCopyProblem,
    DrillFailed,
    RouteErrors,
    RouteSlow,
    RouteCertificateProblem,
    RouteCertificateExpiring,
    FloatingAddressDown,
    FloatingCommandFailing,
    AddressRecordsStale,
    ChannelFailing,
    /// A service or a stack got a new spec.
    Release,
    /// A standby copy replaced lost data.
    Failover,
    /// A node that serves routes has another address.
    NodeAddressChanged,
    /// DNS no longer sends the visitors of a probed domain to the swarm.
    DomainAddressChanged,
    /// A rule of a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Rule {
    /// Returns whether the rule describes a moment instead of a condition. It is then listed only in the history, and
    /// its end is not announced.
    #[must_use]
    pub fn is_event(self) -> bool {
        matches!(
            self,
            Self::Release | Self::Failover | Self::NodeAddressChanged | Self::DomainAddressChanged
        )
    }
}

/// How urgent a problem is, from least to most. An alert channel announces problems from a chosen severity up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Info,
    #[default]
    Warning,
    Critical,
}

/// The kind of object that has a problem.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubjectKind {
    #[default]
    Swarm,
    Node,
    Stack,
    Service,
    /// A standalone container.
    Container,
    Volume,
    Route,
    Channel,
    #[serde(other)]
    Unknown,
}

/// The stage of a problem between its detection and its end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemState {
    /// It has not yet lasted for its rule's delay, so nobody has been notified.
    Pending,
    #[default]
    Firing,
    /// Its condition has cleared, and it ends unless the condition returns soon.
    Recovering,
    Ended,
}

/// The format in which a channel's messages are sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChannelKind {
    Slack,
    Discord,
    Teams,
    Telegram,
    Ntfy,
    PagerDuty,
    Email,
    /// Signed as the Standard Webhooks specification describes.
    #[default]
    Webhook,
    /// It gets no messages. The leader requests its URL regularly, so that its receiver notices if that stops.
    Heartbeat,
}

/// Implements `Display` and `FromStr` for enums, with the names that serde gives their variants.
macro_rules! display_and_parse_by_serde_name {
    ($($name:ident),+) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(out)
            }
        }

        /// An enum with an `Unknown` variant accepts every name. Other enums fail with a list of the valid names.
        impl FromStr for $name {
            type Err = Error;

            fn from_str(name: &str) -> Result<Self, Error> {
                Self::deserialize(StrDeserializer::new(name))
            }
        }
    )+};
}
display_and_parse_by_serde_name!(Rule, Severity, SubjectKind, ProblemState, ChannelKind);
