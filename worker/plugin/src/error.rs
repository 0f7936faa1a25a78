//! Errors of finding and calling a plugin. They appear in API responses and task statuses, so they end with the fix.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::Capability;

/// Why a plugin could not be found or called.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("plugin {name:?} not found: install it, or start it with its socket at {}", socket.display())]
    NotFound { name: String, socket: PathBuf },
    #[error("plugin {0} found but disabled: run 'docker plugin enable {0}'")]
    Disabled(String),
    #[error("{} contains no valid plugin address: write unix:///PATH or tcp://HOST:PORT into it", .0.display())]
    Spec(PathBuf),
    #[error("cannot read {}: check its owner and permissions", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("plugin {name} is not a {}: it must implement {}", wanted.noun(), wanted.interface())]
    WrongKind { name: String, wanted: Capability },
    /// The plugin implements an interface that Shoal refuses.
    #[error("{0} are not supported: Shoal runs volume, log, secret and CSI plugins")]
    Unsupported(String),
    /// The request was not sent.
    #[error("cannot connect to plugin {name} at {address}: check that it is running")]
    Unreachable {
        name: String,
        address: String,
        source: io::Error,
    },
    /// The request may still take effect.
    #[error("plugin {name} did not respond to {method} within {limit:?}: check its log, or restart it")]
    TimedOut {
        name: String,
        method: &'static str,
        limit: Duration,
    },
    /// The request may have taken effect.
    #[error("the {method} request to plugin {name} failed: check its log")]
    Http {
        name: String,
        method: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    // The parser's error is omitted, because it may contain part of a secret.
    #[error("the response of plugin {name} to {method} is invalid: check that it implements Docker's plugin protocol")]
    InvalidResponse { name: String, method: &'static str },
    /// The plugin answered with an error.
    #[error("{method}: {reason}")]
    Rejected { method: &'static str, reason: String },
}

impl PluginError {
    /// Returns whether the plugin is not installed or not running, so that it received no request.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        matches!(
            self,
            Self::NotFound { .. } | Self::Disabled(_) | Self::Unreachable { .. }
        )
    }
}
