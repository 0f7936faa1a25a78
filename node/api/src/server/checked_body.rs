//! JSON request bodies that are checked against the field table before they are decoded.
//!
//! The check needs the raw document: the request types omit the fields that Shoal refuses.

use axum::body::Body;
use axum::extract::{FromRequest as _, Request};
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;

use super::request_body::JsonBody;
use crate::error::ApiError;
use crate::fields::{Schema, refusals};

/// Decodes the body of `request`, unless it sets a field that `schema` refuses.
pub(super) async fn read<T: DeserializeOwned + Default>(schema: Schema, request: Request) -> Result<T, ApiError> {
    let (parts, body) = request.into_parts();
    let document = body.collect().await.map_err(|error| ApiError::invalid_parameter(error.to_string()))?.to_bytes();
    // `JsonBody` reports malformed JSON.
    let refused = serde_json::from_slice(&document).map(|value| refusals(schema, &value)).unwrap_or_default();
    if !refused.is_empty() {
        return Err(ApiError::invalid_parameter(refused.join("; ")));
    }
    let request = Request::from_parts(parts, Body::from(document));
    JsonBody::<T>::from_request(request, &()).await.map(|body| body.0)
}
