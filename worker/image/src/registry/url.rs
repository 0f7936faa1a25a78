//! Parses, resolves and compares the URLs that registries send. No I/O.

use hyper::Uri;

use crate::{config::host_of, error::ImageError};

/// The URL that a request went to and the URL that answered it. Every response has it as an extension.
#[derive(Debug, Clone)]
pub(super) struct Route {
    /// A URL of the registry.
    pub(super) origin: Uri,
    pub(super) url: Uri,
}

impl Route {
    pub(super) fn is_on_registry(&self) -> bool {
        is_same_server(&self.origin, &self.url)
    }
}

pub(super) fn authority_of(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

pub(super) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Returns whether `to` has the origin of `from`, or is its upgrade from HTTP to HTTPS on the default ports.
pub(super) fn is_same_server(from: &Uri, to: &Uri) -> bool {
    let is_same_host = host_of(authority_of(from)).eq_ignore_ascii_case(host_of(authority_of(to)));
    let is_same_service = is_https(from) == is_https(to) && port_of(from) == port_of(to);
    let is_upgrade = !is_https(from) && port_of(from) == 80 && is_https(to) && port_of(to) == 443;
    is_same_host && (is_same_service || is_upgrade)
}

fn port_of(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 })
}

/// Parses an HTTP or HTTPS URL. A URL with a user name is rejected, because the user name could be mistaken for the
/// host. `registry` is only used in the error.
pub(super) fn parse(text: &str, registry: &str) -> Result<Uri, ImageError> {
    let is_valid = |url: &Uri| {
        let authority = authority_of(url);
        matches!(url.scheme_str(), Some("http" | "https")) && !host_of(authority).is_empty() && !authority.contains('@')
    };
    let url = text.parse::<Uri>().ok().filter(is_valid);
    url.ok_or_else(|| protocol(registry, &format!("{text:?} is not a valid HTTP or HTTPS URL")))
}

/// Resolves a Location header against the request URL.
pub(super) fn resolve(base: &Uri, target: &str) -> String {
    let scheme = base.scheme_str().unwrap_or("https");
    let target = target.split('#').next().unwrap_or_default();
    let first_segment = target.split(['/', '?']).next().unwrap_or_default();
    let has_scheme = first_segment.ends_with(':');
    if has_scheme {
        return target.into();
    }
    if let Some(rest) = target.strip_prefix("//") {
        return format!("{scheme}://{rest}");
    }
    if target.starts_with('/') {
        return format!("{scheme}://{}{target}", authority_of(base));
    }
    let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
    format!("{scheme}://{}{directory}/{target}", authority_of(base))
}

/// Returns the error for a response that violates the registry protocol.
pub(super) fn protocol(registry: &str, reason: &str) -> ImageError {
    ImageError::Protocol {
        registry: registry.into(),
        reason: reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_stay_with_their_origin() {
        let same = |from: &str, to: &str| is_same_server(&from.parse().unwrap(), &to.parse().unwrap());
        assert!(same("https://r.test/a", "https://R.test:443/b") && same("http://r.test/", "https://r.test/"));
        for other in [
            "http://r.test/",
            "http://r.test:443/",
            "https://r.test:1/",
            "https://cdn.r.test/",
        ] {
            assert!(!same("https://r.test/", other), "{other}");
        }
        assert!(parse("https://localhost:1@other.test/", "r.test").is_err());
    }

    #[test]
    fn redirect_targets_resolve() {
        let base: Uri = "https://r.example:5000/v2/a/blobs/x?y=1".parse().unwrap();
        for (target, expected) in [
            ("https://cdn.example/z?q#f", "https://cdn.example/z?q"),
            ("//cdn.example/z", "https://cdn.example/z"),
            ("/z?q", "https://r.example:5000/z?q"),
            (
                "/z?service=https://r.example",
                "https://r.example:5000/z?service=https://r.example",
            ),
            ("z", "https://r.example:5000/v2/a/blobs/z"),
        ] {
            assert_eq!(resolve(&base, target), expected);
        }
    }
}
