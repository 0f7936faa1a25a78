//! Builds one API request and reads its response as JSON, as nothing, as a byte stream, or as a hijacked connection.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::limits::RESPONSE_BYTES_MAX;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_api::types::{ErrorResponse, decode};
use shoal_console::error::{Error, daemon_text};
use shoal_syntax::reason::ErrorCode;

use crate::connections::{Connection, Connections, RequestBody};

/// The `filters` parameter of a list request: the accepted values for each key.
pub type Filters = BTreeMap<String, BTreeMap<String, bool>>;

/// A request that is being built.
#[derive(Debug)]
pub struct Call<'a> {
    connections: &'a Connections,
    method: Method,
    target: String,
    action: &'static str,
    headers: Vec<(&'static str, String)>,
    body: Result<Option<RequestBody>, serde_json::Error>,
    json: bool,
}

impl<'a> Call<'a> {
    pub(crate) fn unversioned(connections: &'a Connections, method: Method, path: &str, action: &'static str) -> Self {
        let target = escaped(path, b"/:@");
        Self {
            connections,
            method,
            target,
            action,
            headers: Vec::new(),
            body: Ok(None),
            json: false,
        }
    }

    /// Adds a query parameter.
    pub fn query(mut self, key: &str, value: impl AsRef<str>) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        let _infallible = write!(self.target, "{separator}{key}={}", escaped(value.as_ref(), b""));
        self
    }

    /// Adds a query parameter if it has a value.
    pub fn query_if(self, key: &str, value: Option<impl AsRef<str>>) -> Self {
        value.into_iter().fold(self, |call, value| call.query(key, value))
    }

    /// Adds filters, unless there are none.
    pub fn filters(self, filters: &Filters) -> Self {
        if filters.is_empty() {
            return self;
        }
        let text = serde_json::to_value(filters).unwrap_or_default().to_string();
        self.query("filters", text)
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sends `body` as JSON.
    pub fn json(mut self, body: &impl Serialize) -> Self {
        self.body = serde_json::to_vec(body)
            .map(|bytes| Some(Full::new(Bytes::from(bytes)).map_err(|never| match never {}).boxed()));
        self.json = true;
        self
    }

    /// Streams `body` as the request body.
    pub fn stream(mut self, body: RequestBody) -> Self {
        self.body = Ok(Some(body));
        self
    }

    /// Sends the request and decodes the JSON response.
    pub async fn fetch<T: DeserializeOwned>(self) -> Result<T, Error> {
        let action = self.action;
        let bytes = self.buffered().await?.into_body();
        decode(&bytes).map_err(|source| Error::InvalidResponse {
            action,
            source: source.into(),
        })
    }

    /// Like `fetch`, but returns `None` for an empty body.
    pub async fn fetch_if_any<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
        let action = self.action;
        let bytes = self.buffered().await?.into_body();
        if bytes.is_empty() {
            return Ok(None);
        }
        decode(&bytes).map(Some).map_err(|source| Error::InvalidResponse {
            action,
            source: source.into(),
        })
    }

    /// Sends the request and returns the response's body.
    pub async fn bytes(self) -> Result<Bytes, Error> {
        self.buffered().await.map(Response::into_body)
    }

    /// Sends the request and checks for success, discarding the body.
    pub async fn done(self) -> Result<(), Error> {
        self.buffered().await.map(drop)
    }

    /// Like `response`, but reads the whole body, which frees the connection for another call.
    pub(crate) async fn buffered(self) -> Result<Response<Bytes>, Error> {
        let connections = self.connections;
        let action = self.action;
        let (response, connection) = self.send().await?;
        let response = read(response, action).await?;
        connections.release(connection).await;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(failure(&response, action))
        }
    }

    /// Sends the request and returns the streaming response. A failure status becomes an error with the server's
    /// message.
    pub async fn response(self) -> Result<Response<Incoming>, Error> {
        let action = self.action;
        let (response, _) = self.send().await?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(failure(&read(response, action).await?, action))
        }
    }

    /// Hijacks the connection for raw bytes in both directions. Also returns the response's content type.
    pub async fn hijack(self) -> Result<(Option<String>, TokioIo<Upgraded>), Error> {
        self.upgrade("tcp").await
    }

    /// Like [`Self::hijack`], for any protocol.
    pub async fn upgrade(self, protocol: &str) -> Result<(Option<String>, TokioIo<Upgraded>), Error> {
        let call = self
            .header(CONNECTION.as_str(), "Upgrade")
            .header(UPGRADE.as_str(), protocol);
        let action = call.action;
        let (response, _) = call.send().await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(match response.status().is_success() {
                true => Error::NotUpgraded {
                    action,
                    status: response.status().as_u16(),
                },
                false => failure(&read(response, action).await?, action),
            });
        }
        let content = header_text(&response, CONTENT_TYPE.as_str());
        let upgraded = hyper::upgrade::on(response)
            .await
            .map_err(|source| Error::Transport { action, source })?;
        Ok((content, TokioIo::new(upgraded)))
    }

    async fn send(self) -> Result<(Response<Incoming>, Connection), Error> {
        let action = self.action;
        let body = self.body.map_err(|source| Error::Encode { action, source })?;
        let mut request = Request::builder().method(&self.method).uri(&self.target);
        request = request.header(HOST, self.connections.endpoint.host.header());
        request = request.header("user-agent", concat!("shoal/", env!("CARGO_PKG_VERSION")));
        if self.json {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if body.is_none() && self.method == Method::POST {
            request = request.header(CONTENT_LENGTH, "0");
        }
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let body = body.unwrap_or_else(|| Full::default().map_err(|never| match never {}).boxed());
        let request = request.body(body).map_err(|source| Error::Request { action, source })?;
        self.connections.send(request, action).await
    }
}

/// Returns a response header as text.
pub fn header_text<B>(response: &Response<B>, name: &str) -> Option<String> {
    response.headers().get(name)?.to_str().ok().map(str::to_owned)
}

async fn read(response: Response<Incoming>, action: &'static str) -> Result<Response<Bytes>, Error> {
    let (head, body) = response.into_parts();
    match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(source) => Err(Error::Body { action, source }),
    }
}

fn failure(response: &Response<Bytes>, action: &'static str) -> Error {
    let (status, bytes) = (response.status(), response.body());
    let message = decode(bytes)
        .map(|body: ErrorResponse| body.message)
        .ok()
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| {
            let text = String::from_utf8_lossy(bytes).trim().to_owned();
            if text.is_empty() {
                status.canonical_reason().unwrap_or("no message").to_owned()
            } else {
                text
            }
        });
    let message = message
        .trim_end_matches(ErrorResponse::OUT_OF_SEQUENCE_SUFFIX)
        .to_owned();
    let code = match header_text(response, ErrorCode::HEADER) {
        Some(name) => Some(ErrorCode::from_name(&name)),
        None => daemon_text::error_code(status.as_u16(), &message),
    };
    Error::Api {
        action,
        status: status.as_u16(),
        code,
        message,
    }
}

/// Percent-encodes all but letters, digits, `-._~` and the bytes in `kept`.
fn escaped(text: &str, kept: &[u8]) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.contains(&byte) {
            out.push(byte.into());
        } else {
            let _infallible = write!(out, "%{byte:02X}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_parameters_are_escaped() {
        assert_eq!(
            escaped("/images/127.0.0.1:5000/a b/json", b"/:@"),
            "/images/127.0.0.1:5000/a%20b/json"
        );
        assert_eq!(escaped(r#"{"a":true}"#, b""), "%7B%22a%22%3Atrue%7D");
    }
}
