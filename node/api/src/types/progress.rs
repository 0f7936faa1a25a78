//! Small response types shared by all API areas: errors, IDs and progress messages.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json::unset;

/// The body of every error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorResponse {
    pub message: String,
}

impl ErrorResponse {
    /// Ends the message of a version conflict. Clients retry on Docker's text, and some look for it at the end.
    pub const OUT_OF_SEQUENCE_SUFFIX: &str = "; rpc error: code = Unknown desc = update out of sequence";
}

/// `{"Id": ...}`, the response to exec create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IdResponse {
    pub id: String,
}

/// `{"ID": ...}`, the response to secret and config create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpperIdResponse {
    #[serde(rename = "ID")]
    pub id: String,
}

/// One message of the progress stream of pull, push, load, import and build.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProgressMessage {
    /// A line to print verbatim.
    #[serde(skip_serializing_if = "unset")]
    pub stream: String,
    #[serde(skip_serializing_if = "unset")]
    pub status: String,
    #[serde(skip_serializing_if = "unset")]
    pub progress_detail: Option<ProgressDetail>,
    /// The layer, or the tag.
    #[serde(skip_serializing_if = "unset")]
    pub id: String,
    #[serde(skip_serializing_if = "unset")]
    pub error_detail: Option<ErrorDetail>,
    /// The same message as in `error_detail`, for old clients.
    #[serde(skip_serializing_if = "unset")]
    pub error: String,
    #[serde(skip_serializing_if = "unset")]
    pub aux: Option<Value>,
}

impl ProgressMessage {
    /// Creates a status line for the whole operation.
    #[must_use]
    pub fn status(status: impl Into<String>) -> Self {
        Self {
            status: status.into(),
            ..Self::default()
        }
    }

    /// Creates a status line for one layer, without a progress bar.
    #[must_use]
    pub fn layer(id: impl Into<String>, status: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            status: status.into(),
            progress_detail: Some(ProgressDetail::default()),
            ..Self::default()
        }
    }

    /// Creates a status line for one layer, with a progress bar. `current` and `total` are in bytes.
    #[must_use]
    pub fn layer_progress(id: impl Into<String>, status: impl Into<String>, current: u64, total: u64) -> Self {
        let detail = ProgressDetail {
            current: i64::try_from(current).unwrap_or(i64::MAX),
            total: i64::try_from(total).unwrap_or(i64::MAX),
            ..ProgressDetail::default()
        };
        Self {
            progress_detail: Some(detail),
            ..Self::layer(id, status)
        }
    }

    /// Creates a line that is printed verbatim. It should end in a newline.
    #[must_use]
    pub fn stream(line: impl Into<String>) -> Self {
        Self {
            stream: line.into(),
            ..Self::default()
        }
    }

    /// Creates the final message of a failed operation.
    #[must_use]
    pub fn failure(message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            error: message.clone(),
            error_detail: Some(ErrorDetail { code: 0, message }),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgressDetail {
    #[serde(skip_serializing_if = "unset")]
    pub current: i64,
    #[serde(skip_serializing_if = "unset")]
    pub total: i64,
    #[serde(skip_serializing_if = "unset")]
    pub start: i64,
    #[serde(skip_serializing_if = "unset", rename = "hidecounts")]
    pub hide_counts: bool,
    /// Bytes when empty.
    #[serde(skip_serializing_if = "unset")]
    pub units: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorDetail {
    #[serde(skip_serializing_if = "unset")]
    pub code: i64,
    pub message: String,
}
