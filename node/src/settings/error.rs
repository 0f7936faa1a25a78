//! Errors from loading the daemon's settings.

use std::io;
use std::path::PathBuf;

use crate::limits::CONFIG_FILE_BYTES_MAX;

/// A flag or a key of the configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A value is malformed.
    #[error("invalid value '{value}' for {name}: {remedy}")]
    Value {
        /// The flag, with its dashes.
        name: String,
        value: String,
        /// What is expected instead.
        remedy: String,
    },
    /// A setting asks for protection that Shoal does not provide.
    #[error(
        "--{flag}={value} (\"{key}\" in the configuration file) is not supported: Shoal {missing}; remove the setting to \
         run without that protection"
    )]
    Unsupported {
        flag: &'static str,
        key: &'static str,
        value: String,
        missing: &'static str,
    },
    /// A registry or proxy setting is malformed. The source has the value, without credentials.
    #[error("failed to apply {name}")]
    Registry {
        /// The flag, with its dashes.
        name: String,
        #[source]
        source: Box<shoal_image::ImageError>,
    },
    /// The invalid setting is in the configuration file.
    #[error("configuration file {path}, line {line}")]
    InFile {
        path: PathBuf,
        line: usize,
        #[source]
        source: Box<SettingsError>,
    },
    /// The configuration file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
}

impl SettingsError {
    /// Creates an invalid-value error. `flag` is the long name, without dashes.
    pub(super) fn invalid(flag: &str, value: &str, remedy: impl Into<String>) -> Self {
        Self::Value {
            name: format!("--{flag}"),
            value: value.to_owned(),
            remedy: remedy.into(),
        }
    }

    /// Returns the long name of the flag whose value is wrong.
    pub(super) fn flag(&self) -> Option<&str> {
        match self {
            Self::Value { name, .. } | Self::Registry { name, .. } => name.strip_prefix("--"),
            Self::Unsupported { flag, .. } => Some(*flag),
            Self::InFile { .. } | Self::File(_) => None,
        }
    }
}

/// The configuration file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("failed to read the configuration file {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the configuration file {0} is larger than the limit of {CONFIG_FILE_BYTES_MAX} bytes")]
    TooLarge(PathBuf),
    /// The file is not JSON. The source has the line and the column.
    #[error("the configuration file {path} is not valid JSON")]
    Parse {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("configuration file {path}, line {line}: {problem}")]
    Invalid {
        path: PathBuf,
        line: usize,
        problem: String,
    },
}
