//! Checks a request's headers, and rewrites those that belong to one hop.

use std::net::{Ipv6Addr, SocketAddr};

use hyper::header::{
    CONNECTION, COOKIE, HOST, HeaderName, HeaderValue, PROXY_AUTHENTICATE, TE, TRANSFER_ENCODING, UPGRADE, VARY,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Response, StatusCode, Version};
use shoal_proto::model::ProxySettings;

use crate::limits::HEADER_BYTES_MAX;
use crate::state::Origin;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// Returns the request's authority, unless the request is ambiguous or too large. `has_length` says that the client
/// sent `Content-Length`.
pub(crate) fn check(head: &Parts, has_length: bool) -> Result<HeaderValue, StatusCode> {
    let target_bytes = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let header_bytes: usize = head
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();
    if target_bytes + header_bytes > HEADER_BYTES_MAX {
        return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    }
    let mut hosts = head.headers.get_all(HOST).iter();
    let host = hosts.next();
    let has_several_hosts = hosts.next().is_some();
    let asks_for_path = head.method != Method::CONNECT && head.uri.path().starts_with('/');
    if has_ambiguous_framing(&head.headers, has_length) || has_several_hosts || !asks_for_path {
        return Err(StatusCode::BAD_REQUEST);
    }
    let authority = match head.uri.authority() {
        Some(authority) => HeaderValue::from_str(authority.as_str()).ok(),
        None => host.cloned(),
    };
    authority.ok_or(StatusCode::BAD_REQUEST)
}

/// Returns whether servers could disagree on where the body ends, which would allow request smuggling.
fn has_ambiguous_framing(headers: &HeaderMap, has_length: bool) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    let Some(first) = codings.next() else { return false };
    let is_only_chunked = first.as_bytes().eq_ignore_ascii_case(b"chunked") && codings.next().is_none();
    has_length || !is_only_chunked
}

/// Returns the host, and the port with its colon.
pub(crate) fn split_authority(authority: &HeaderValue) -> (&str, &str) {
    let text = authority.to_str().unwrap_or_default();
    let end = if text.starts_with('[') {
        text.find(']').map(|bracket| bracket + 1)
    } else {
        text.find(':')
    };
    text.split_at(end.unwrap_or(text.len()))
}

/// Returns the host of an authority, in lower case.
pub(crate) fn host_name(authority: &HeaderValue) -> Result<String, StatusCode> {
    let (host, port) = split_authority(authority);
    let is_host = match host.strip_prefix('[') {
        Some(rest) => rest
            .strip_suffix(']')
            .is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()),
        None => host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
    };
    let is_port = port.is_empty()
        || port
            .strip_prefix(':')
            .is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    if !host.is_empty() && is_host && is_port {
        Ok(host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase())
    } else {
        Err(StatusCode::BAD_REQUEST)
    }
}

/// Returns the client's address and scheme according to a trusted load balancer. Each proxy appends its own peer to
/// `X-Forwarded-For`, so the client is the last address there that is not itself trusted.
pub(crate) fn stated_origin(
    headers: &HeaderMap,
    peer: &Origin,
    settings: &ProxySettings,
) -> Result<Origin, StatusCode> {
    let mut address = peer.address;
    for item in items(headers, FORWARDED_FOR).rev() {
        if !settings.trusts(address) {
            break;
        }
        address = item
            .parse()
            .or_else(|_| item.parse().map(|with_port: SocketAddr| with_port.ip()))
            .map_err(|_| StatusCode::BAD_REQUEST)?;
    }
    let is_secure = |scheme: &str| scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss");
    let scheme = items(headers, FORWARDED_PROTO).next_back();
    Ok(Origin {
        is_tls12: peer.is_tls12,
        ..Origin::new(address, scheme.map_or(peer.is_tls, is_secure))
    })
}

/// Returns the comma-separated items of all headers with this name.
pub(crate) fn items(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let values = headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    values.map(|item| str::from_utf8(item).unwrap_or_default().trim())
}

/// States that the response depends on this header of the request.
pub(crate) fn add_vary(headers: &mut HeaderMap, name: &'static str) {
    if !items(headers, VARY).any(|item| item == "*" || item.eq_ignore_ascii_case(name)) {
        headers.append(VARY, HeaderValue::from_static(name));
    }
}

/// Converts text without control characters to a header value. Unlike `HeaderValue::from_str`, it accepts text that is
/// not ASCII, which labels and request targets may have.
pub(crate) fn value(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).ok()
}

/// Returns the protocols in `Upgrade`, except those that carry HTTP, because requests inside such a tunnel would bypass
/// the routes.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols: Vec<&str> = items(headers, UPGRADE).filter(|item| may_upgrade_to(item)).collect();
    if protocols.is_empty() {
        None
    } else {
        protocols.join(", ").try_into().ok()
    }
}

fn may_upgrade_to(protocol: &str) -> bool {
    let without_version = protocol.split(['/', ' ', '\t', ';']).next().unwrap_or_default();
    let name = without_version.to_ascii_lowercase();
    let carries_http = matches!(name.as_str(), "h2" | "http" | "tls") || name.starts_with("h2c");
    !name.is_empty() && !carries_http
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocols: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocols);
}

/// The `Proxy-Authenticate` headers that were removed from a 407. They reach the client only if they come from a sign-in
/// service, which speaks for the proxy.
#[derive(Clone)]
pub(crate) struct ProxyChallenges(pub(crate) Vec<HeaderValue>);

/// Removes a response's hop-by-hop headers, and keeps any [`ProxyChallenges`] in its extensions.
pub(crate) fn remove_from_response<B>(response: &mut Response<B>) {
    if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
        let challenges = response.headers().get_all(PROXY_AUTHENTICATE).iter().cloned().collect();
        response.extensions_mut().insert(ProxyChallenges(challenges));
    }
    remove(response.headers_mut(), |_| false);
}

/// Removes the hop-by-hop headers, and any other for whose lower-case name `matches` returns true.
pub(crate) fn remove(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let mut names: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_hop_by_hop(name.as_str()) || matches(name.as_str()))
        .cloned()
        .collect();
    if !names.is_empty() {
        // `Connection` names further headers that belong to this hop. If it is present, it is in `names` itself.
        let further = items(headers, CONNECTION).filter(|name| *name != "keep-alive");
        names.extend(further.filter_map(|name| name.parse::<HeaderName>().ok()));
    }
    for name in names {
        headers.remove(name);
    }
}

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Returns whether a server could read this character of a header name as a hyphen. CGI and its descendants do that
/// with an underscore, PHP also with a dot, and some servers with any symbol.
fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric() && character != '-'
}

/// Returns whether a task could trust this header because it assumes that a proxy has set it.
fn is_forwarding(name: &str) -> bool {
    if name.contains(is_separator) {
        return is_forwarding(&name.replace(is_separator, "-"));
    }
    name.starts_with("x-forwarded")
        || matches!(
            name,
            "forwarded" | "x-real-ip" | "x-client-ip" | "true-client-ip" | "x-original-url" | "x-rewrite-url" | "proxy"
        )
}

/// Replaces the forwarding headers with those of this proxy. `is_trusted` says that the headers come from a trusted
/// load balancer.
pub(crate) fn rewrite_request(head: &mut Parts, authority: HeaderValue, origin: &Origin, is_trusted: bool) {
    let headers = &mut head.headers;
    let takes_trailers = items(headers, TE).any(|item| item == "trailers");
    let is_kept = |name: &str| is_trusted && name.starts_with("x-forwarded-") && !name.contains(is_separator);
    // `Expect` is removed too, because hyper answers it before the task could.
    remove(headers, |name| {
        let may_be_forged = is_forwarding(name) && !is_kept(name);
        may_be_forged || name == "expect"
    });
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 may split the cookies over several headers, but HTTP/1 allows only one.
    if head.version == Version::HTTP_2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
    // Make room for the five headers below at once.
    headers.reserve(5);
    headers.insert(HOST, authority.clone());
    headers.entry(FORWARDED_HOST).or_insert(authority);
    headers.insert(REAL_IP, origin.address_text.clone());
    headers.insert(FORWARDED_FOR, origin.address_text.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(origin.scheme()));
}

/// Returns the value of the cookie with this name.
pub(crate) fn cookie(headers: &HeaderMap, name: &str) -> Option<String> {
    let all = String::from_utf8_lossy(headers.get(COOKIE)?.as_bytes());
    all.split(';')
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
        .map(str::to_owned)
}
