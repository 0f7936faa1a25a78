//! Why something could not be done with a volume.

use std::io;
use std::path::PathBuf;

use super::DriverOptions;

/// Why something could not be done with a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The name can't be a folder's.
    #[error("invalid volume name '{0}': use letters, digits, '_', '.' and '-', beginning with a letter or digit")]
    Name(String),
    /// Only the local driver is here.
    #[error("volume driver '{0}' is not available: use 'local'")]
    Driver(String),
    /// An option that can't be honoured.
    #[error("invalid volume option '{option}={value}': {remedy}")]
    Option {
        /// Which.
        option: String,
        /// What it says; hidden where it may be a secret.
        value: String,
        /// What would be right.
        remedy: &'static str,
    },
    /// The volume is there, and is something else.
    #[error("volume {name} exists with other options ({options}): remove it first, or give this one another name")]
    OtherOptions {
        /// Which.
        name: String,
        /// Those that it has.
        options: DriverOptions,
    },
    /// Containers use it.
    #[error("remove {0}: volume is in use")]
    InUse(String),
    /// Its file system can't be mounted.
    #[error("failed to mount volume {name} ({options})")]
    Mount {
        /// Which.
        name: String,
        /// What was tried.
        options: DriverOptions,
        /// The kernel's reason.
        source: io::Error,
    },
    /// The subpath leads nowhere, or out of the volume.
    #[error("volume subpath '{0}' is no directory inside the volume: make it first, and leave out '..'")]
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
    /// A mounted volume that was empty can't be filled.
    #[error("failed to fill volume {name} from the image; with the option nocopy it stays empty")]
    Fill {
        /// Which.
        name: String,
        /// Why not.
        source: Box<VolumeError>,
    },
    /// Folders nest too deep to be copied.
    #[error("failed to copy {0} from the image: folders nest too deep")]
    TooDeep(PathBuf),
    /// The file system.
    #[error("failed to {action} {}", path.display())]
    File {
        /// What was being done.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl VolumeError {
    pub(super) fn file(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::File { action, path: path.into(), source }
    }

    pub(super) fn option(option: &str, value: &str, remedy: &'static str) -> Self {
        Self::Option { option: option.to_owned(), value: value.to_owned(), remedy }
    }

    /// Whether trying again may help.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::File { .. } => true,
            Self::Fill { source, .. } => source.is_temporary(),
            // What the options name is not there, or the kernel does not know them.
            Self::Mount { source, .. } => {
                let lasting = [libc::ENOENT, libc::ENOTDIR, libc::ENODEV, libc::EINVAL, libc::EACCES, libc::EPERM];
                !source.raw_os_error().is_some_and(|code| lasting.contains(&code))
            }
            _ => false,
        }
    }
}
