//! Builds one API request and reads its response as JSON, as nothing, as a byte stream, or as a hijacked connection.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_api::types::{ErrorResponse, decode};
use shoal_console::error::{Error, daemon_text};
use shoal_syntax::reason::ErrorCode;

use crate::connections::{Connection, Connections, RequestBody};
use crate::limits::RESPONSE_BYTES_MAX;

/// The `filters` parameter of a list request: the accepted values for each key. Docker encodes a set of values as a map
/// from each value to `true`.
pub type Filters = BTreeMap<String, BTreeMap<String, bool>>;

/// The bytes that are percent-encoded in a query parameter: all but the unreserved characters of RFC 3986.
const ENCODED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// A path also keeps its separators, and those of the image references in it.
const ENCODED_IN_PATH: &AsciiSet = &ENCODED_IN_QUERY.remove(b'/').remove(b':').remove(b'@');

/// A request that is being built.
#[derive(Debug)]
pub struct Call<'a> {
    connections: &'a Connections,
    method: Method,
    /// The path and the query, percent-encoded.
    target: String,
    /// Completes "failed to ..." in error messages.
    action: &'static str,
    headers: Vec<(&'static str, String)>,
    /// A failure to encode the body is kept here, and reported when the request is sent.
    body: Result<Option<RequestBody>, serde_json::Error>,
    is_json: bool,
}

impl<'a> Call<'a> {
    /// Starts a call to exactly this path, without adding the API version.
    pub(crate) fn unversioned(connections: &'a Connections, method: Method, path: &str, action: &'static str) -> Self {
        let target = utf8_percent_encode(path, ENCODED_IN_PATH).to_string();
        Self {
            connections,
            method,
            target,
            action,
            headers: Vec::new(),
            body: Ok(None),
            is_json: false,
        }
    }

    /// Adds a query parameter.
    pub fn query(mut self, key: &str, value: impl AsRef<str>) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        let value = utf8_percent_encode(value.as_ref(), ENCODED_IN_QUERY);
        let _infallible = write!(self.target, "{separator}{key}={value}");
        self
    }

    /// Adds a query parameter if it has a value.
    pub fn query_if(self, key: &str, value: Option<impl AsRef<str>>) -> Self {
        match value {
            Some(value) => self.query(key, value),
            None => self,
        }
    }

    /// Adds filters, unless there are none.
    pub fn filters(self, filters: &Filters) -> Self {
        if filters.is_empty() {
            return self;
        }
        let text = serde_json::to_value(filters).unwrap_or_default().to_string();
        self.query("filters", text)
    }

    /// Adds a request header.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sends `body` as JSON.
    pub fn json(mut self, body: &impl Serialize) -> Self {
        self.body = serde_json::to_vec(body).map(|bytes| Some(body_in_memory(bytes.into())));
        self.is_json = true;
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

    /// Like `fetch`, but returns `None` for status 404: the object is gone, or an older daemon lacks the endpoint.
    pub async fn fetch_if_found<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
        match self.fetch().await {
            Ok(value) => Ok(Some(value)),
            Err(Error::Api { status: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like `fetch`, but returns `None` for an empty body.
    pub async fn fetch_unless_empty<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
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
            Err(connections
                .endpoint
                .explain_dockers_lost_leader(failure(&response, action)))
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
        let status = response.status();
        if status.is_success() {
            return Err(Error::NotUpgraded {
                action,
                status: status.as_u16(),
            });
        }
        if status != StatusCode::SWITCHING_PROTOCOLS {
            return Err(failure(&read(response, action).await?, action));
        }
        let content_type = header_text(&response, CONTENT_TYPE.as_str());
        let upgraded = hyper::upgrade::on(response)
            .await
            .map_err(|source| Error::Transport { action, source })?;
        Ok((content_type, TokioIo::new(upgraded)))
    }

    /// Sends the request. Returns the response with its body unread, and the connection that carries it.
    async fn send(self) -> Result<(Response<Incoming>, Connection), Error> {
        let action = self.action;
        let body = self.body.map_err(|source| Error::Encode { action, source })?;
        let mut request = Request::builder().method(&self.method).uri(&self.target);
        request = request.header(HOST, self.connections.endpoint.host.header());
        request = request.header("user-agent", concat!("shoal/", env!("CARGO_PKG_VERSION")));
        if self.is_json {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if body.is_none() && self.method == Method::POST {
            request = request.header(CONTENT_LENGTH, "0");
        }
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let body = body.unwrap_or_else(|| body_in_memory(Bytes::new()));
        let request = request.body(body).map_err(|source| Error::Request { action, source })?;
        self.connections.send(request, action).await
    }
}

/// Returns a response header as text.
pub fn header_text<B>(response: &Response<B>, name: &str) -> Option<String> {
    response.headers().get(name)?.to_str().ok().map(str::to_owned)
}

fn body_in_memory(bytes: Bytes) -> RequestBody {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}

/// Reads the whole body, up to [`RESPONSE_BYTES_MAX`].
async fn read(response: Response<Incoming>, action: &'static str) -> Result<Response<Bytes>, Error> {
    let (head, body) = response.into_parts();
    match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(source) => Err(Error::Body { action, source }),
    }
}

/// Converts a response with a failure status to an error. shoald names the error's code in a header. dockerd and older
/// releases do not, so their code is inferred from the message.
fn failure(response: &Response<Bytes>, action: &'static str) -> Error {
    let status = response.status().as_u16();
    // The suffix of a version conflict is there for Docker's clients to match, and would only confuse the user.
    let message = failure_message(response)
        .trim_end_matches(ErrorResponse::OUT_OF_SEQUENCE_SUFFIX)
        .to_owned();
    let code = match header_text(response, ErrorCode::HEADER) {
        Some(name) => Some(ErrorCode::from_name(&name)),
        None => daemon_text::error_code(status, &message),
    };
    Error::Api {
        action,
        status,
        code,
        message,
    }
}

/// Returns the message in the JSON body, or else the body as text, or else the name of the status.
fn failure_message(response: &Response<Bytes>) -> String {
    if let Ok(ErrorResponse { message, .. }) = decode(response.body())
        && !message.is_empty()
    {
        return message;
    }
    let text = String::from_utf8_lossy(response.body()).trim().to_owned();
    if !text.is_empty() {
        return text;
    }
    response.status().canonical_reason().unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_parameters_are_escaped() {
        assert_eq!(
            utf8_percent_encode("/images/127.0.0.1:5000/a b/json", ENCODED_IN_PATH).to_string(),
            "/images/127.0.0.1:5000/a%20b/json"
        );
        assert_eq!(
            utf8_percent_encode(r#"{"a":true}"#, ENCODED_IN_QUERY).to_string(),
            "%7B%22a%22%3Atrue%7D"
        );
    }
}
