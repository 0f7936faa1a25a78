//! JSON request bodies, accepted and rejected the way Docker does.

use axum::body::Body;
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use shoal_syntax::human::byte_size;
use shoal_syntax::reason::ErrorCode;

use super::json_errors::describe;
use crate::ApiError;
use crate::fields::{Schema, refusals};
use crate::types::DecodeError;

/// Drains and discards a body.
pub(super) async fn discard(mut body: Body) {
    while let Some(Ok(_)) = body.frame().await {}
}

/// Reads a body into memory. A body over the limit is drained and then rejected.
pub(super) async fn read_whole(mut body: Body, limit: usize) -> Result<Bytes, ApiError> {
    let mut read = BytesMut::new();
    let mut length = 0_u64;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            ApiError::invalid_parameter(format!(
                "the request body was interrupted after {}: {error}",
                byte_size(length)
            ))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len() as u64;
        if length <= limit as u64 {
            read.extend_from_slice(&data);
        }
    }
    if length > limit as u64 {
        let text = format!(
            "the request body is {}, which exceeds the limit of {}",
            byte_size(length),
            byte_size(limit)
        );
        return Err(ApiError::invalid_parameter(text).with_code(ErrorCode::TooLarge));
    }
    Ok(read.freeze())
}

/// Decodes a document, and returns an error for each field that it has skipped.
type Decoder<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Vec<DecodeError>, DecodeError>;

/// Passes a body to `decode`, unless it is empty. Returns a message for each field that was skipped.
pub(super) fn decode_body(headers: &HeaderMap, document: &[u8], decode: Decoder<'_>) -> Result<Vec<String>, ApiError> {
    if document.is_empty() {
        return Ok(Vec::new());
    }
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    check_content_type(content_type.unwrap_or_default())?;
    match decode(document) {
        Ok(skipped) => Ok(skipped.iter().map(|error| describe(error, document)).collect()),
        Err(error) => Err(ApiError::invalid_parameter(describe(&error, document))),
    }
}

/// Fails if a body sets a field that `schema` refuses. This needs the raw document, because the request types omit
/// those fields. Malformed JSON passes, and is reported when it is decoded.
pub(super) fn check_fields(schema: Schema, document: &[u8]) -> Result<(), ApiError> {
    let refused = serde_json::from_slice(document)
        .map(|value| refusals(schema, &value))
        .unwrap_or_default();
    if refused.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid_parameter(refused.join("; ")))
    }
}

fn check_content_type(content_type: &str) -> Result<(), ApiError> {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    if essence.is_empty() {
        return Err(ApiError::invalid_parameter(format!(
            "malformed Content-Type header ({content_type}): mime: no media type; it must be 'application/json'"
        )));
    }
    if essence.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(ApiError::invalid_parameter(format!(
        "unsupported Content-Type header ({content_type}): must be 'application/json'"
    )))
}
