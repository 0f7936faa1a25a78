//! The plugin interfaces that Shoal uses, and the refusal of all others.

use crate::PluginError;

/// An interface that a plugin implements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capability {
    Volume,
    Log,
    Secret,
    CsiNode,
    CsiController,
}

impl Capability {
    /// Parses an interface name of Docker's, in any case.
    ///
    /// # Errors
    /// Fails for an interface that Shoal does not support, and names its kind.
    pub fn parse(name: &str) -> Result<Self, PluginError> {
        let all = [
            Self::Volume,
            Self::Log,
            Self::Secret,
            Self::CsiNode,
            Self::CsiController,
        ];
        all.into_iter()
            .find(|known| known.interface().eq_ignore_ascii_case(name))
            .ok_or_else(|| {
                let kind = match name.to_ascii_lowercase().as_str() {
                    "networkdriver" => "network plugins",
                    "ipamdriver" => "IPAM plugins",
                    "authz" => "authorization plugins",
                    "metricscollector" => "metrics plugins",
                    _ => "plugins of this type",
                };
                PluginError::Unsupported(format!("{kind} ({})", name.escape_debug()))
            })
    }

    /// Returns Docker's name for the interface, as a plugin announces it.
    pub(crate) fn interface(self) -> &'static str {
        match self {
            Self::Volume => "VolumeDriver",
            Self::Log => "LogDriver",
            Self::Secret => "secretprovider",
            Self::CsiNode => "csinode",
            Self::CsiController => "csicontroller",
        }
    }

    /// Returns what error messages call a plugin with this capability.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Volume => "volume driver",
            Self::Log => "log driver",
            Self::Secret => "secret driver",
            Self::CsiNode => "CSI node plugin",
            Self::CsiController => "CSI controller plugin",
        }
    }
}
