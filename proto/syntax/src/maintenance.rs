//! The purposes and states of maintenance. Each name is stored and shown in the API, so it never changes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a node goes down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MaintenancePurpose {
    /// The host restarts, and its containers stop.
    #[default]
    Reboot,
    /// Only the daemon restarts.
    Upgrade,
    /// The node leaves the swarm.
    Retirement,
}

impl MaintenancePurpose {
    /// Returns the command that does this work.
    #[must_use]
    pub fn command(self) -> &'static str {
        match self {
            Self::Reboot => "shoal node reboot",
            Self::Upgrade => "shoal swarm upgrade",
            Self::Retirement => "shoal node retire",
        }
    }
}

impl fmt::Display for MaintenancePurpose {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(out)
    }
}

/// Whether a command that maintains nodes is still at work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    #[default]
    Running,
    /// Its client has stopped or is silent. The same command resumes it.
    Abandoned,
    /// It was abandoned too long ago to be resumed.
    Expired,
}

impl fmt::Display for RunState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(out)
    }
}
