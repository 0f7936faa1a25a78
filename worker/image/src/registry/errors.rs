//! Reads registry response bodies and maps error responses to [`ImageError`].

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Response, StatusCode,
    body::Incoming,
    header::{HeaderMap, RETRY_AFTER},
};
use serde::Deserialize;
use shoal_syntax::go_json::decode_reply;
use shoal_syntax::human::byte_size;

use crate::{error::ImageError, limits};

/// Reads a body of at most `limit` bytes into memory.
pub(super) async fn read_body(
    registry: &str,
    what: &'static str,
    body: Incoming,
    limit: u64,
) -> Result<Bytes, ImageError> {
    let limited = http_body_util::Limited::new(body, usize::try_from(limit).unwrap_or(usize::MAX));
    match tokio::time::timeout(limits::STALL_TIMEOUT, limited.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => Err(ImageError::TooLarge {
            what,
            limit: byte_size(limit),
        }),
        Ok(Err(error)) => Err(connection_lost(registry, what, error.into())),
        Err(_) => {
            let seconds = limits::STALL_TIMEOUT.as_secs();
            Err(ImageError::Stalled {
                registry: registry.into(),
                action: "reading its response",
                seconds,
            })
        }
    }
}

/// Returns the error for a connection that was lost while reading a response.
pub(super) fn connection_lost(registry: &str, what: &str, source: crate::error::SharedSource) -> ImageError {
    ImageError::Unreachable {
        registry: registry.into(),
        url: what.into(),
        // The hint completes the message: "registry ... cannot be reached any more".
        hint: " any more",
        source,
    }
}

/// An error response from a registry.
#[derive(Debug, Clone)]
pub(super) struct ErrorResponse {
    pub(super) status: StatusCode,
    /// The error code, such as `MANIFEST_UNKNOWN`. Empty if there is none.
    pub(super) code: String,
    pub(super) detail: String,
    /// Value of the `Retry-After` header.
    pub(super) retry_after: Option<Duration>,
}

impl ErrorResponse {
    pub(super) async fn read(registry: &str, response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        // If the body cannot be read, fall back to the status alone.
        let bytes = read_body(registry, "error response", body, limits::RESPONSE_BYTES_MAX)
            .await
            .unwrap_or_default();
        let ErrorBody { errors, details } = decode_reply(&bytes).unwrap_or_default();
        let first = errors.into_iter().next().unwrap_or(ErrorItem {
            code: String::new(),
            message: details,
        });
        let reason = head.status.canonical_reason().unwrap_or("an error");
        let detail = match (first.code.as_str(), first.message.as_str()) {
            ("", "") => reason.to_owned(),
            ("", message) => message.to_owned(),
            (code, "") => code.to_lowercase(),
            (code, message) => format!("{}: {message}", code.to_lowercase().replace('_', " ")),
        };
        let detail = detail.chars().take(DETAIL_CHARS_MAX).collect();
        Self {
            status: head.status,
            code: first.code,
            detail,
            retry_after: retry_after(&head.headers),
        }
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
    }

    /// Converts the response to an error. `repository` is the familiar name, and `wanted` is the requested manifest, if
    /// any.
    pub(super) fn error(&self, registry: &str, repository: &str, request: &str, wanted: Option<&str>) -> ImageError {
        let registry = registry.to_owned();
        let detail = self.detail.clone();
        match (self.status.as_u16(), self.code.as_str(), wanted) {
            (429, _, _) => ImageError::RateLimited { registry, detail },
            (401 | 403, _, _) | (404, "NAME_UNKNOWN", _) => ImageError::AccessDenied {
                name: repository.into(),
                detail,
            },
            (404, _, Some(reference)) => ImageError::ManifestUnknown(reference.into()),
            (status, _, _) => ImageError::UnexpectedStatus {
                registry,
                request: request.into(),
                status,
                detail,
            },
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    errors: Vec<ErrorItem>,
    /// Token services give their reason here.
    #[serde(alias = "error_description")]
    details: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ErrorItem {
    code: String,
    message: String,
}

/// Parses `Retry-After` as seconds. Registries do not use the date form.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds: u64 = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds))
}

/// Maximum length of a registry's error message, which is untrusted input.
const DETAIL_CHARS_MAX: usize = 300;
