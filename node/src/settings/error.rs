//! Why the daemon's settings cannot be used.

use super::file::FileError;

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
