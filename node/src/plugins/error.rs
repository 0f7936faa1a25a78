//! Errors of managed plugins. Each message starts with Docker's text, if Docker has the same error.

use std::io;
use std::path::{Path, PathBuf};

use shoal_api::types::DecodeError;
use shoal_image::ImageError;
use shoal_runtime::client::KeeperError;

#[derive(Debug, thiserror::Error)]
pub enum ManagedPluginError {
    #[error("plugin {0:?} not found")]
    NotFound(String),
    #[error("multiple plugins found for {0:?}: use more of the ID, or the name")]
    Ambiguous(String),
    #[error("plugin {0} already exists")]
    Exists(String),
    #[error("plugin {0} is in use: remove the volumes and stop the containers that use it, or use --force")]
    InUse(String),
    #[error("plugin already enabled: plugin {0} is enabled")]
    AlreadyEnabled(String),
    #[error("plugin is already disabled: plugin {0} found but disabled")]
    AlreadyDisabled(String),
    #[error("plugin {0} is enabled: disable it first, or use --force")]
    RemoveEnabled(String),
    #[error("plugin must be disabled before upgrading: plugin {0} is enabled")]
    UpgradeEnabled(String),
    #[error("cannot set on an active plugin, disable plugin before setting: plugin {0} is enabled")]
    SetEnabled(String),
    /// Holds the required privileges.
    #[error("incorrect privileges: grant exactly those that the plugin requires: {0}")]
    Privileges(String),
    #[error("failed to parse config")]
    Parse(#[source] DecodeError),
    /// The configuration has a value that Shoal cannot apply.
    #[error("invalid plugin config: {field} {value:?}: {remedy}")]
    Config {
        field: &'static str,
        value: String,
        remedy: &'static str,
    },
    /// The plugin is of a type that Shoal does not call.
    #[error(transparent)]
    Unsupported(#[from] shoal_plugin::PluginError),
    /// An assignment of `plugin set` is invalid.
    #[error("{0}")]
    Setting(String),
    /// A mount's source or a device is missing on this host.
    #[error("the plugin needs {path:?} on this host: {reason}; {remedy}")]
    HostPath {
        path: String,
        reason: String,
        remedy: String,
    },
    #[error("plugin {name} {reason}; {output}")]
    NotListening {
        name: String,
        reason: String,
        output: String,
    },
    #[error("the host is shutting down")]
    ShuttingDown,
    #[error("failed to run the plugin")]
    Keeper(#[from] KeeperError),
    #[error(transparent)]
    Content(#[from] ImageError),
    #[error("failed to {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl ManagedPluginError {
    pub(super) fn config(field: &'static str, value: &str, remedy: &'static str) -> Self {
        Self::Config {
            field,
            value: value.to_owned(),
            remedy,
        }
    }

    pub(super) fn file<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::File {
            action,
            path: path.to_owned(),
            source: source.into(),
        }
    }
}
