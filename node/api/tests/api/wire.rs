//! A minimal HTTP client that exposes the raw response. It sends one request per connection and reads to EOF.

use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// A raw HTTP response.
#[derive(Debug)]
pub(crate) struct RawResponse {
    /// `200 OK`.
    pub(crate) status: String,
    /// Names in lower case, in order of arrival.
    pub(crate) headers: Vec<(String, String)>,
    /// With chunked encoding removed.
    pub(crate) body: Vec<u8>,
}

impl RawResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// Returns the status code and message of an error response.
    pub(crate) fn error(&self) -> (u16, String) {
        let code = self.status[..3].parse().unwrap();
        (
            code,
            shoal_api::types::decode::<shoal_api::types::ErrorResponse>(&self.body)
                .unwrap()
                .message,
        )
    }
}

/// Sends a request and reads the response. `line` is `METHOD PATH`.
pub(crate) async fn send(socket: &Path, line: &str, headers: &[&str], body: &[u8]) -> RawResponse {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    stream.write_all(&request(line, headers, body)).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    parse(&response)
}

pub(crate) fn request(line: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{line} HTTP/1.1\r\nHost: api.moby.localhost\r\n");
    if !headers.iter().any(|header| header.starts_with("Connection")) {
        head.push_str("Connection: close\r\n");
    }
    if !body.is_empty() {
        head.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    for header in headers {
        head.push_str(header);
        head.push_str("\r\n");
    }
    head.push_str("\r\n");
    let mut bytes = head.into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

pub(crate) fn parse(response: &[u8]) -> RawResponse {
    let end = response
        .windows(4)
        .position(|four| four == b"\r\n\r\n")
        .expect("the response has no header terminator");
    let head = std::str::from_utf8(&response[..end]).unwrap();
    let mut lines = head.split("\r\n");
    let status = lines.next().unwrap().split_once(' ').unwrap().1.to_owned();
    let headers: Vec<_> = lines
        .map(|line| line.split_once(": ").unwrap())
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let rest = &response[end + 4..];
    let chunked = headers
        .iter()
        .any(|(name, value)| name == "transfer-encoding" && value == "chunked");
    let body = if chunked { unchunk(rest) } else { rest.to_vec() };
    RawResponse { status, headers, body }
}

/// Decodes a chunked body. Tolerates a missing final chunk, as in an aborted stream.
fn unchunk(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(end) = rest.windows(2).position(|two| two == b"\r\n") {
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
        let Some(chunk) = rest.get(end + 2..end + 2 + length) else {
            break;
        };
        body.extend_from_slice(chunk);
        rest = rest.get(end + 2 + length + 2..).unwrap_or_default();
    }
    body
}

/// Splits a multiplexed stream into its stdcopy frames.
pub(crate) fn frames(mut body: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut frames = Vec::new();
    while !body.is_empty() {
        let length = u32::from_be_bytes(body[4..8].try_into().unwrap()) as usize;
        assert_eq!(body[1..4], [0, 0, 0]);
        frames.push((body[0], body[8..8 + length].to_vec()));
        body = &body[8 + length..];
    }
    frames
}
