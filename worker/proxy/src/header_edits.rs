//! The headers that a route sets and removes, in requests and in responses.
//!
//! An *identity header* is one in which a sign-in service tells the task who the user is. A client must never be able
//! to set one itself, unless the route's `pass-credentials` says that the task verifies it.

use hyper::HeaderMap;
use hyper::header::{
    HeaderName, HeaderValue, REFERRER_POLICY, STRICT_TRANSPORT_SECURITY, TRAILER, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use shoal_proto::model::Middleware;

/// The response headers of the `security_headers` option. HSTS omits `includeSubDomains`, which would affect other
/// sites.
const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (STRICT_TRANSPORT_SECURITY, "max-age=31536000"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "SAMEORIGIN"),
    (REFERRER_POLICY, "strict-origin-when-cross-origin"),
];

#[derive(Debug)]
pub(crate) struct HeaderEdits {
    /// An empty value removes the header.
    request: Vec<(HeaderName, HeaderValue)>,
    response: Vec<(HeaderName, HeaderValue)>,
    has_security_headers: bool,
    /// The identity headers of all the service's routes, because a task cannot tell which route a request took.
    identity: Vec<String>,
}

impl HeaderEdits {
    pub(crate) fn new(options: &Middleware, identity: &[String]) -> Self {
        let is_replaced = |name: &String| options.forward_auth.is_some() && options.identity_headers.contains(name);
        let mut identity = identity.to_vec();
        identity.retain(|name| !options.pass_credentials.contains(name) || is_replaced(name));
        Self {
            request: parse(&options.request_headers),
            response: parse(&options.response_headers),
            has_security_headers: options.security_headers,
            identity,
        }
    }

    pub(crate) fn is_identity(&self, name: &str) -> bool {
        self.identity.iter().any(|identity| reads_as(name, identity))
    }

    /// Applies the route's edits, and replaces the client's identity headers with `identity`, from the sign-in service.
    pub(crate) fn edit_request(&self, headers: &mut HeaderMap, identity: HeaderMap) {
        let is_edited = |name: &str| self.request.iter().any(|(edited, _)| reads_as(name, edited.as_str()));
        remove_matching(headers, &|name| self.is_identity(name) || is_edited(name));
        if !self.identity.is_empty() {
            // Some servers merge trailers into the headers, so a client could forge an identity header in a trailer.
            // hyper forwards only the trailers that this header announces, so removing it drops them all.
            headers.remove(TRAILER);
        }
        for (name, value) in self.request.iter().filter(|(_, value)| !value.is_empty()) {
            headers.insert(name, value.clone());
        }
        headers.extend(identity);
    }

    /// Applies the route's edits. HSTS is sent only over TLS.
    pub(crate) fn edit_response(&self, headers: &mut HeaderMap, is_tls: bool) {
        let is_allowed = |name: &HeaderName| is_tls || name != STRICT_TRANSPORT_SECURITY;
        if self.has_security_headers {
            for (name, value) in SECURITY_HEADERS.into_iter().filter(|(name, _)| is_allowed(name)) {
                headers.entry(name).or_insert(HeaderValue::from_static(value));
            }
        }
        for (name, value) in &self.response {
            if value.is_empty() {
                headers.remove(name);
            } else if is_allowed(name) {
                headers.insert(name, value.clone());
            }
        }
    }
}

/// Parses a route's header names and values. Invalid ones are skipped, but the leader has already refused them.
fn parse(headers: &[(String, String)]) -> Vec<(HeaderName, HeaderValue)> {
    headers
        .iter()
        .filter_map(|(name, value)| Some((name.parse().ok()?, crate::headers::value(value)?)))
        .collect()
}

pub(crate) fn remove_matching(headers: &mut HeaderMap, matches: &dyn Fn(&str) -> bool) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| matches(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Returns whether a server could take one name for the other. CGI reads `_` as `-`, and PHP also reads `.` so.
fn reads_as(name: &str, other: &str) -> bool {
    let fold = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    name.len() == other.len() && name.bytes().map(fold).eq(other.bytes().map(fold))
}
