//! Types for `GET /shoal/doctor`, which checks whether a host is fit to run Shoal.

use serde::{Deserialize, Serialize};

/// `GET /shoal/doctor`, and the output of `shoald doctor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DoctorReport {
    pub checks: Vec<DoctorCheck>,
}

/// The result of one check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DoctorCheck {
    /// The name to show. Programs identify a check by `kind` instead.
    pub name: String,
    /// Set for the checks that a client treats specially. An earlier release sends none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<DoctorKind>,
    pub status: DoctorStatus,
    /// What the check found.
    pub message: String,
    /// How to fix the problem. Empty if there is none.
    pub fix: String,
}

/// What a check is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DoctorKind {
    /// The size of containers' logs is limited by default.
    LogLimit,
    /// No other program uses the swarm's default ports.
    FreePorts,
    /// The host firewall admits other nodes on the default port for TLS.
    NodePortOpen,
    /// The host firewall admits other nodes on the default port for VXLAN.
    DataPortOpen,
    /// The host firewall admits other nodes on the default port for WireGuard.
    TunnelPortOpen,
    /// The kernel has a feature that encrypted networks need.
    Encryption,
    /// restic, which backups need, is installed.
    Restic,
    /// A kind that only a later release knows.
    #[serde(other)]
    Unknown,
}

/// The outcome of a check, ordered by severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DoctorStatus {
    #[default]
    Ok,
    /// Shoal runs, but a feature is unavailable or at risk.
    Warning,
    /// Shoal cannot work correctly on this host.
    Error,
}
