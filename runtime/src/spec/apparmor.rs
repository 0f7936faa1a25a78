//! A container's AppArmor setting.

use serde::{Deserialize, Serialize};

/// The AppArmor profile that confines a container's processes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AppArmorProfile {
    /// `shoal-default` on a host with AppArmor and `apparmor_parser`, and none on other hosts.
    #[default]
    Default,
    /// No profile. The host's profiles then attach to the container's programs by their paths.
    Unconfined,
    /// A profile that the operator has loaded, or the built-in one. The container does not start without it.
    Named(String),
}

impl AppArmorProfile {
    /// The name of the built-in profile.
    pub const DEFAULT_NAME: &str = "shoal-default";

    /// Parses the value of `--security-opt apparmor=`. Docker's default profile stands for the built-in one.
    pub fn from_name(name: &str) -> Self {
        match name {
            "" => Self::Default,
            "docker-default" => Self::Named(Self::DEFAULT_NAME.to_owned()),
            "unconfined" => Self::Unconfined,
            _ => Self::Named(name.to_owned()),
        }
    }

    /// Returns the name of the profile to apply, or `None` to run unconfined. `enabled` says whether the host has
    /// AppArmor.
    pub fn name(&self, enabled: bool) -> Option<&str> {
        match self {
            Self::Default => enabled.then_some(Self::DEFAULT_NAME),
            Self::Unconfined => None,
            Self::Named(name) => Some(name),
        }
    }

    /// Serde's default for a stored spec without the field, whose container was started without a profile.
    pub(super) fn unconfined() -> Self {
        Self::Unconfined
    }
}
