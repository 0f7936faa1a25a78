//! Errors from loading the daemon's settings.

use std::io;
use std::path::PathBuf;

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
    Unsupported { flag: &'static str, key: &'static str, value: String, missing: &'static str },
    /// The configuration file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
}

impl SettingsError {
    /// Creates an invalid-value error. `flag` is the long name, without dashes.
    pub(super) fn invalid(flag: &str, value: &str, remedy: impl Into<String>) -> Self {
        Self::Value { name: format!("--{flag}"), value: value.to_owned(), remedy: remedy.into() }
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
    /// The file is not a JSON object.
    #[error("failed to parse the configuration file {path}: expected a JSON object")]
    Parse {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("unknown key '{key}' in configuration file {path}")]
    UnknownKey { path: PathBuf, key: String },
    /// A value has an unsupported JSON type.
    #[error(
        "invalid value {value} for '{key}' in configuration file {path}: expected a string, number, boolean or list"
    )]
    Type {
        path: PathBuf,
        key: String,
        /// The value, as JSON text.
        value: String,
    },
}
