//! Volume errors.

use std::io;
use std::path::PathBuf;

use shoal_plugin::PluginError;

use super::DriverOptions;
use crate::limits::{PLUGIN_VOLUME_NAME_MAX, VOLUME_MOUNT_TIMEOUT};

/// Error from a volume operation.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The name is not valid as a directory name.
    #[error(
        "create {0}: {0:?} includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are \
         allowed, and at most 255. If you intended to pass a host directory, use absolute path"
    )]
    Name(String),
    #[error("invalid volume name {0:?}: use at most {PLUGIN_VOLUME_NAME_MAX} bytes and no control characters")]
    PluginVolumeName(String),
    /// The plugin is missing, not running, or not a volume driver.
    #[error("error looking up volume plugin {}", name.escape_debug())]
    Driver { name: String, source: Box<PluginError> },
    /// A call to a plugin failed.
    #[error("{action} {name}")]
    Plugin {
        action: &'static str,
        name: String,
        source: Box<PluginError>,
    },
    /// The plugin has said neither yes nor no about a name that this host does not know.
    #[error(
        "cannot tell whether plugin {driver} has volume {name}: repair or remove the plugin, or name the volume's driver"
    )]
    /// A plugin failed to answer whether it has a volume of a name that this host does not know.
    Undecided {
        name: String,
        driver: String,
        source: Box<VolumeError>,
    },
    #[error(transparent)]
    TimedOut(Box<PluginError>),
    /// The plugin has mounted the volume, but reading or populating it hangs.
    #[error("volume {0} did not respond within {VOLUME_MOUNT_TIMEOUT:?}: check its plugin and its storage")]
    Unresponsive(String),
    #[error("create {name}: driver '{driver}' already has volume '{name}': volume name must be unique")]
    OtherDriver { name: String, driver: String },
    /// The options are not shown, because any of them may be a password.
    #[error(
        "volume {0} already exists with different options: use another name, or remove it once no service has its earlier options"
    )]
    OtherPluginOptions(String),
    #[error(
        "a plugin's volume is unavailable: failed to read {}: {reason}; repair or restore the file, or delete it to have \
         the volume found in its plugin again",
        path.display()
    )]
    UnreadableRecord { path: PathBuf, reason: io::Error },
    /// An invalid or unsupported option.
    #[error("invalid volume option '{option}={value}': {remedy}")]
    Option {
        option: String,
        /// Redacted if it may contain a secret.
        value: String,
        /// How to fix the option.
        remedy: &'static str,
    },
    /// A volume with this name exists with different options.
    #[error(
        "volume {name} already exists with different options ({options}): use another name, or remove it once no service has those options"
    )]
    OtherOptions {
        name: String,
        /// The existing volume's options.
        options: DriverOptions,
    },
    #[error("remove {0}: volume is in use")]
    InUse(String),
    /// The volume can be neither removed nor moved.
    #[error("volume {name} contains the mount point {}: unmount it first", point.display())]
    ContainsMount { name: String, point: PathBuf },
    #[error("volume {0} is being moved between nodes: wait for the move to end")]
    Moving(String),
    /// A volume cannot be moved to this host.
    #[error("volume {0} already exists: remove it there first")]
    NameTaken(String),
    #[error("failed to mount volume {name} ({options})")]
    Mount {
        name: String,
        options: DriverOptions,
        source: io::Error,
    },
    /// The subpath does not exist or escapes the volume.
    #[error(
        "cannot access path '{0}': the volume subpath is not a directory inside the volume: create it first and do not use '..'"
    )]
    Subpath(String),
    /// No volume has this name.
    #[error("get {0}: no such volume")]
    NotFound(String),
    /// The volume's `volume.json` cannot be read, so its options are unknown.
    #[error(
        "volume {name} is unavailable: failed to read {}: {reason}; repair or restore the file, or delete it to make the \
         volume a plain local directory that can be used or removed",
        path.display()
    )]
    Unreadable {
        /// The volume's name.
        name: String,
        /// The path of `volume.json`.
        path: PathBuf,
        /// The I/O or parse error.
        reason: io::Error,
    },
    /// An empty mounted volume could not be populated.
    #[error("failed to populate volume {name} from the image; use the nocopy option to leave it empty")]
    Populate { name: String, source: Box<VolumeError> },
    #[error("failed to copy {0} from the image: directories are nested too deeply")]
    TooDeep(PathBuf),
    /// A filesystem operation failed.
    #[error("failed to {action} {}", path.display())]
    File {
        /// The operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl VolumeError {
    pub(super) fn file(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::File {
            action,
            path: path.into(),
            source,
        }
    }

    pub(super) fn driver(name: &str, source: PluginError) -> Self {
        Self::Driver {
            name: name.to_owned(),
            source: Box::new(source),
        }
    }

    pub(super) fn plugin(action: &'static str, name: &str, source: PluginError) -> Self {
        Self::Plugin {
            action,
            name: name.to_owned(),
            source: Box::new(source),
        }
    }

    pub(super) fn option(option: &str, value: &str, remedy: &'static str) -> Self {
        Self::Option {
            option: option.to_owned(),
            value: value.to_owned(),
            remedy,
        }
    }

    /// Returns whether a retry may succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::File { .. } | Self::Moving(_) => true,
            Self::TimedOut(_) | Self::Unresponsive(_) | Self::Undecided { .. } => true,
            Self::Driver { source, .. } | Self::Plugin { source, .. } => matches!(
                **source,
                PluginError::Unreachable { .. } | PluginError::TimedOut { .. } | PluginError::Http { .. }
            ),
            Self::Populate { source, .. } => source.is_temporary(),
            // These errors are permanent: the source is missing or the kernel rejects the options.
            Self::Mount { source, .. } => {
                let permanent = [
                    libc::ENOENT,
                    libc::ENOTDIR,
                    libc::ENODEV,
                    libc::EINVAL,
                    libc::EACCES,
                    libc::EPERM,
                ];
                !source.raw_os_error().is_some_and(|code| permanent.contains(&code))
            }
            _ => false,
        }
    }
}
