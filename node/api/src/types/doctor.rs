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
    pub name: String,
    pub status: DoctorStatus,
    /// What the check found.
    pub message: String,
    /// How to fix the problem. Empty if there is none.
    pub fix: String,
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
