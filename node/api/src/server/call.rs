//! A request as its handler sees it.
//!
//! Every handler takes the same arguments, instead of axum's extractors, which are compiled again for each handler.

use std::sync::{Mutex, PoisonError};

use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::params::Params;
use super::request_body::{check_fields, decode_body, read_whole};
use super::version::{self, ApiVersion};
use crate::ApiError;
use crate::fields::Schema;
use crate::limits::{JSON_BODY_BYTES_MAX, UNREADABLE_FIELDS_MAX};
use crate::types::{AuthConfig, decode_partial};

/// A request that `guard` has admitted.
pub(super) struct Call {
    /// The method, the URI, the headers and the extensions.
    pub(super) request: Request<()>,
    pub(super) version: ApiVersion,
    /// The percent-decoded values of the parameters in the endpoint's path.
    pub(super) path: Vec<String>,
    pub(super) params: Params,
    /// The whole body. Empty if the endpoint is streamed.
    document: Bytes,
    /// The unread body of a streamed endpoint.
    body: Mutex<Body>,
}

impl Call {
    /// `document` is the body of `request`, if that has been read.
    pub(super) fn new(request: Request<Body>, path: Vec<String>, document: Bytes) -> Self {
        let (head, body) = request.into_parts();
        Self {
            version: head.extensions.get().copied().unwrap_or(version::MAX),
            path,
            params: Params::of(&head.uri),
            document,
            body: Mutex::new(body),
            request: Request::from_parts(head, ()),
        }
    }

    /// Returns the first parameter of the path, which names the request's object.
    pub(super) fn object(&self) -> &str {
        self.path.first().map_or("", String::as_str)
    }

    /// Returns the second parameter of the path.
    pub(super) fn second_object(&self) -> &str {
        self.path.get(1).map_or("", String::as_str)
    }

    /// Returns the credentials in the `X-Registry-Auth` header, if present.
    pub(super) fn registry_auth(&self) -> Option<AuthConfig> {
        let header = self.request.headers().get("x-registry-auth")?.to_str().ok()?;
        (!header.is_empty()).then(|| AuthConfig::from_header(header))
    }

    /// Takes the body of a streamed endpoint. A second call returns an empty body.
    pub(super) fn take_body(&self) -> Body {
        std::mem::take(&mut self.body.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the body of a streamed endpoint, so that it can be decoded.
    pub(super) async fn with_whole_body(&self) -> Result<Self, ApiError> {
        let document = read_whole(self.take_body(), JSON_BODY_BYTES_MAX).await?;
        Ok(Self::new(
            self.request.clone().map(|()| Body::empty()),
            self.path.clone(),
            document,
        ))
    }

    /// Decodes the JSON body. An empty body gives `T`'s default, and unknown fields are ignored.
    pub(super) fn json<T: DeserializeOwned + Default>(&self) -> Result<T, ApiError> {
        let (object, errors) = self.partial_json()?;
        if errors.is_empty() {
            Ok(object)
        } else {
            Err(ApiError::invalid_parameter(errors.join("; ")))
        }
    }

    /// Like [`Self::json`], but fails if the body sets a field that `schema` refuses.
    pub(super) fn checked_json<T: DeserializeOwned + Default>(&self, schema: Schema) -> Result<T, ApiError> {
        check_fields(schema, &self.document)?;
        self.json()
    }

    /// Returns the part of the body that could be decoded, and an error for each field that could not. For handlers
    /// that add validation errors of their own before they reject the request.
    pub(super) fn partial_json<T: DeserializeOwned + Default>(&self) -> Result<(T, Vec<String>), ApiError> {
        let mut object = T::default();
        let errors = decode_body(self.request.headers(), &self.document, &mut |document| {
            let (decoded, errors) = decode_partial(document, UNREADABLE_FIELDS_MAX)?;
            object = decoded;
            Ok(errors)
        })?;
        Ok((object, errors))
    }
}
