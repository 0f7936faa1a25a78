//! Request validation errors, and conversions of scalar values: timestamps, durations, versions and ports.

use std::time::Duration;

use shoal_api::types;
use shoal_proto::model::{Meta, Timestamp, Version};

use crate::limits::VALIDATION_ERRORS_MAX;

/// One or more fields of a request are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct ValidationError(Vec<String>);

impl ValidationError {
    /// Creates an error for `value`. `field` is the field's name in Docker's API.
    pub(super) fn new(field: &str, value: impl ToString, remedy: impl Into<String>) -> Self {
        Self(vec![format!(
            "invalid value '{}' for {field}: {}",
            value.to_string(),
            remedy.into()
        )])
    }

    /// Creates an error from a complete message, for the cases in which Docker has its own text.
    pub(super) fn text(message: impl Into<String>) -> Self {
        Self(vec![message.into()])
    }

    /// Creates an error for a feature that Shoal does not support.
    pub(super) fn unsupported(field: &str, value: impl ToString) -> Self {
        Self::new(field, value, "this release of Shoal does not support it; leave it out")
    }
}

/// Collects the errors of a request's fields, so that they can be reported together.
#[derive(Debug, Default)]
pub(super) struct ErrorCollector(Vec<String>);

impl ErrorCollector {
    pub(super) fn add(&mut self, error: &impl ToString) {
        self.record(ValidationError::text(error.to_string()));
    }

    /// Returns the value, or records the error and returns a default.
    pub(super) fn take<T: Default>(&mut self, part: Result<T, ValidationError>) -> T {
        part.unwrap_or_else(|error| {
            self.record(error);
            T::default()
        })
    }

    /// Returns the valid values and records the errors of the others.
    pub(super) fn all<T>(&mut self, parts: impl IntoIterator<Item = Result<T, ValidationError>>) -> Vec<T> {
        let mut valid = Vec::new();
        for part in parts {
            match part {
                Ok(value) => valid.push(value),
                Err(error) => self.record(error),
            }
        }
        valid
    }

    fn record(&mut self, error: ValidationError) {
        self.0.extend(error.0);
        self.0.truncate(VALIDATION_ERRORS_MAX);
    }

    /// Returns `value` if no errors were recorded.
    pub(super) fn into_result<T>(self, value: T) -> Result<T, ValidationError> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(ValidationError(self.0))
        }
    }
}

/// Converts a duration in nanoseconds, as Docker sends it.
pub(super) fn duration(field: &str, nanoseconds: i64) -> Result<Duration, ValidationError> {
    u64::try_from(nanoseconds)
        .map(Duration::from_nanos)
        .map_err(|_| ValidationError::new(field, nanoseconds, "expected a non-negative duration in nanoseconds"))
}

/// Converts a duration to nanoseconds, as Docker reports it.
pub(super) fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Converts a timestamp to its API form.
#[must_use]
pub fn timestamp(time: Timestamp) -> types::Timestamp {
    types::Timestamp::from_unix_nanos(i128::from(time.0)).unwrap_or_default()
}

pub(super) fn version(version: Version) -> types::Version {
    types::Version { index: version.0 }
}

/// An object's version and timestamps, in their API form.
pub(super) struct ApiMeta {
    pub(super) version: types::Version,
    pub(super) created_at: types::Timestamp,
    pub(super) updated_at: types::Timestamp,
}

pub(super) fn meta(meta: Meta) -> ApiMeta {
    ApiMeta {
        version: version(meta.version),
        created_at: timestamp(meta.created_at),
        updated_at: timestamp(meta.updated_at),
    }
}

/// Converts an empty string, which means unset in Docker's API, to `None`.
pub(super) fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

/// Converts a port number, which Docker sends as 32 bits.
pub(super) fn port(field: &str, number: u32) -> Result<u16, ValidationError> {
    u16::try_from(number).map_err(|_| ValidationError::new(field, number, "expected a port from 0 to 65535"))
}
