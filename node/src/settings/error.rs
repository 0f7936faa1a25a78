//! Why the daemon's settings cannot be used.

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
    /// `flag` is the long name, without dashes.
    pub(super) fn invalid(flag: &str, value: &str, remedy: impl Into<String>) -> Self {
        Self::Value { name: format!("--{flag}"), value: value.to_owned(), remedy: remedy.into() }
    }
}

/// The configuration file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It can't be read.
    #[error("failed to read the configuration file {path}")]
    Read {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// It is no JSON object.
    #[error("failed to parse the configuration file {path}: a JSON object is expected")]
    Parse {
        /// Which.
        path: PathBuf,
        /// Where and why.
        #[source]
        source: serde_json::Error,
    },
    /// A key is unknown.
    #[error("the configuration file {path} has the key '{key}', which no setting has: mend or remove it")]
    UnknownKey {
        /// Which file.
        path: PathBuf,
        /// Which key.
        key: String,
    },
    /// A value has a type that its setting cannot have.
    #[error(
        "the configuration file {path} has for '{key}' the value {value}: a text, number, true, false or list is expected"
    )]
    Type {
        /// Which file.
        path: PathBuf,
        /// Which key.
        key: String,
        /// What was there.
        value: String,
    },
}
