//! Builds HTTP responses: JSON formatted as Docker does, errors as `{"message": ...}`, and streams.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use serde::Serialize;
use shoal_syntax::reason::ErrorCode;
use tokio_util::sync::CancellationToken;

use crate::types::{ErrorResponse, ProgressMessage};
use crate::{ApiError, ErrorKind};

/// The header that carries the highest supported API version. Set on every response.
pub(super) const API_VERSION: HeaderName = HeaderName::from_static("api-version");

pub(super) type HandlerResult = Result<Response, ApiError>;

/// The chunks of a streamed response. They are boxed, so that the code that sends them is compiled only once.
pub(super) type Chunks = BoxStream<'static, Result<Bytes, ApiError>>;

/// Responds with status 200 and a JSON document followed by a newline.
pub(super) fn json<T: Serialize>(value: &T) -> HandlerResult {
    json_with(StatusCode::OK, value)
}

/// Like [`json`], with the given status.
pub(super) fn json_with<T: Serialize>(status: StatusCode, value: &T) -> HandlerResult {
    json_response(status, serde_json::to_vec(value))
}

fn json_response(status: StatusCode, document: serde_json::Result<Vec<u8>>) -> HandlerResult {
    let headers = [(header::CONTENT_TYPE, APPLICATION_JSON)];
    Ok((status, headers, with_newline(document)?).into_response())
}

/// Serializes `value` as JSON followed by a newline.
pub(super) fn json_line<T: Serialize>(value: &T) -> Result<Bytes, ApiError> {
    with_newline(serde_json::to_vec(value))
}

fn with_newline(document: serde_json::Result<Vec<u8>>) -> Result<Bytes, ApiError> {
    let mut document = document.map_err(|error| ApiError::from_source(&error))?;
    document.push(b'\n');
    Ok(document.into())
}

/// Responds with a status and no body.
pub(super) fn empty(status: StatusCode) -> HandlerResult {
    Ok(status.into_response())
}

/// Responds with a byte stream. An error or a shutdown breaks the connection.
pub(super) fn streaming(
    content_type: &'static str,
    chunks: impl Stream<Item = Result<Bytes, ApiError>> + Send + 'static,
    shutdown: &CancellationToken,
) -> Response {
    let body = body(until_shutdown(chunks.boxed(), shutdown));
    ([(header::CONTENT_TYPE, content_type)], body).into_response()
}

/// Ends a stream after its first error, and adds an error when the daemon shuts down. The error is needed because
/// clients take a stream that just ends for a success.
pub(super) fn until_shutdown<T: Send + 'static>(
    items: BoxStream<'static, Result<T, ApiError>>,
    shutdown: &CancellationToken,
) -> BoxStream<'static, Result<T, ApiError>> {
    // The state is `None` once an error has been returned.
    stream::unfold(Some((items, shutdown.clone())), |state| async move {
        let (mut items, shutdown) = state?;
        let item = match shutdown.run_until_cancelled(items.next()).await.flatten() {
            Some(item) => item,
            // The shutdown may also have ended the stream's source.
            None if shutdown.is_cancelled() => Err(stopping()),
            None => return None,
        };
        let state = if item.is_ok() { Some((items, shutdown)) } else { None };
        Some((item, state))
    })
    .boxed()
}

pub(super) fn stopping() -> ApiError {
    ApiError::unavailable("the daemon is stopping")
}

/// Returns a chunked body. An error ends it without HTTP's final chunk, so the client sees that it is incomplete.
pub(super) fn body(chunks: Chunks) -> Body {
    Body::from_stream(chunks.then(|chunk| async {
        if chunk.is_err() {
            // Yield first, so that hyper flushes the earlier chunks. It discards its buffer at an error.
            tokio::task::yield_now().await;
        }
        chunk
    }))
}

/// Responds with a progress stream. Waits for the first message, so that an immediate failure gets its own HTTP status.
pub(super) async fn progress(
    mut messages: BoxStream<'static, Result<ProgressMessage, ApiError>>,
    shutdown: &CancellationToken,
) -> HandlerResult {
    let first = messages.next().await.transpose()?;
    let all_messages = stream::iter(first.map(Ok)).chain(messages).boxed();
    let chunks = until_shutdown(all_messages, shutdown).map(|result| {
        // The status has been sent by now, so an error becomes the last message.
        let message = result.unwrap_or_else(|error| ProgressMessage::failure(error.message));
        progress_line(&message)
    });
    Ok(([(header::CONTENT_TYPE, APPLICATION_JSON)], body(chunks.boxed())).into_response())
}

/// Serializes a progress message, with Docker's line ending.
pub(super) fn progress_line(message: &ProgressMessage) -> Result<Bytes, ApiError> {
    let mut line = serde_json::to_vec(message).map_err(|error| ApiError::from_source(&error))?;
    line.extend_from_slice(b"\r\n");
    Ok(line.into())
}

/// Converts printable ASCII text to a header value.
pub(super) fn header_value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""))
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if self.kind == ErrorKind::NotModified {
            return status.into_response();
        }
        if self.kind == ErrorKind::System {
            tracing::error!(error = %self, "request failed");
        }
        let document = ErrorResponse {
            message: self.message.clone(),
        };
        let Ok(mut response) = json_with(status, &document) else {
            return status.into_response();
        };
        if let Some(code) = self.code {
            response
                .headers_mut()
                .insert(ErrorCode::HEADER, header_value(code.to_string()));
        }
        // The audit log reads the reason for a refusal from this extension.
        response.extensions_mut().insert(self);
        response
    }
}

const APPLICATION_JSON: HeaderValue = HeaderValue::from_static("application/json");

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_s_code_is_a_header_and_leaves_the_body_unchanged() {
        let response = ApiError::no_such_container("web").into_response();
        assert_eq!(response.headers()["Shoal-Error-Code"], "no_such_container");
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert_eq!(body.trim_ascii_end(), br#"{"message":"No such container: web"}"#);
        assert!(
            !ApiError::not_found("other")
                .into_response()
                .headers()
                .contains_key(ErrorCode::HEADER)
        );
    }

    #[tokio::test]
    async fn a_shutdown_never_looks_like_the_end_of_a_stream() {
        let shutdown = CancellationToken::new();
        let messages = stream::iter([Ok(ProgressMessage::status("Pushing"))]).chain(stream::pending());
        let push = progress(messages.boxed(), &shutdown).await.unwrap();
        let backup = streaming(
            "application/octet-stream",
            stream::iter([Ok(Bytes::from("part"))]),
            &shutdown,
        );
        shutdown.cancel();
        let push = axum::body::to_bytes(push.into_body(), usize::MAX).await.unwrap();
        assert!(
            String::from_utf8_lossy(&push).contains(r#""error":"the daemon is stopping""#),
            "{push:?}"
        );
        axum::body::to_bytes(backup.into_body(), usize::MAX).await.unwrap_err();
    }
}
