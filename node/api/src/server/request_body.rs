//! JSON request bodies, accepted and rejected the way Docker does.

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::http::header;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;
use shoal_syntax::human::byte_size;

use super::json_errors::describe;
use crate::error::ApiError;
use crate::limits::UNREADABLE_FIELDS_MAX;
use crate::types::decode_partial;

/// A JSON body of type `T`. An empty body gives `T`'s default, and unknown fields are ignored.
#[derive(Debug)]
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned + Default, S: Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        read(parts.headers.get(header::CONTENT_TYPE), body).await.map(Self)
    }
}

/// The part of a body that could be decoded, and an error for each field that could not. For handlers that add
/// validation errors of their own before rejecting the request.
#[derive(Debug, Default)]
pub(super) struct PartialBody<T>(pub(super) T, pub(super) Vec<String>);

impl<T: DeserializeOwned + Default, S: Sync> FromRequest<S> for PartialBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        read_partial(parts.headers.get(header::CONTENT_TYPE), body).await
    }
}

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
        return Err(ApiError::invalid_parameter(format!(
            "the request body is {}, which exceeds the limit of {}",
            byte_size(length),
            byte_size(limit)
        )));
    }
    Ok(read.freeze())
}

/// Decodes a body whose size `guard` has already limited.
async fn read<T: DeserializeOwned + Default>(
    content_type: Option<&header::HeaderValue>,
    body: Body,
) -> Result<T, ApiError> {
    let PartialBody(object, errors) = read_partial(content_type, body).await?;
    if errors.is_empty() { Ok(object) } else { Err(ApiError::invalid_parameter(errors.join("; "))) }
}

async fn read_partial<T: DeserializeOwned + Default>(
    content_type: Option<&header::HeaderValue>,
    body: Body,
) -> Result<PartialBody<T>, ApiError> {
    let document = body.collect().await.map_err(|error| ApiError::invalid_parameter(error.to_string()))?.to_bytes();
    if document.is_empty() {
        return Ok(PartialBody::default());
    }
    let content_type = content_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    check_content_type(content_type)?;
    let describe = |error| describe(&error, &document);
    let (object, errors) =
        decode_partial(&document, UNREADABLE_FIELDS_MAX).map_err(describe).map_err(ApiError::invalid_parameter)?;
    Ok(PartialBody(object, errors.into_iter().map(describe).collect()))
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
