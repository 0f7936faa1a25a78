//! The URL that a probe requests, and where a redirect takes a browser from there.

use hyper::header::{LOCATION, SET_COOKIE};
use hyper::{HeaderMap, StatusCode, Uri};

/// A URL with its scheme's default port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) is_tls: bool,
    /// In lower case.
    pub(crate) host: String,
    /// The path and the query.
    pub(crate) target: Uri,
}

/// A response that sends a browser to `url`.
pub(crate) struct Redirect {
    pub(crate) status: StatusCode,
    pub(crate) url: Url,
}

impl Url {
    /// Returns the redirect in a response to this URL. It ignores one that sets a cookie, because a probe keeps none,
    /// and so would get other answers than a browser.
    pub(crate) fn redirect(&self, status: StatusCode, headers: &HeaderMap) -> Option<Redirect> {
        if !status.is_redirection() || headers.contains_key(SET_COOKIE) {
            return None;
        }
        let url = self.join(headers.get(LOCATION)?.to_str().ok()?)?;
        Some(Redirect { status, url })
    }

    /// Resolves an absolute URL or an absolute path. Returns `None` for anything else, and for another port.
    fn join(&self, location: &str) -> Option<Self> {
        let scheme = if self.is_tls { "https" } else { "http" };
        let absolute = if location.starts_with("//") {
            format!("{scheme}:{location}")
        } else if location.starts_with('/') {
            format!("{scheme}://{}{location}", self.host)
        } else {
            location.to_owned()
        };
        let uri: Uri = absolute.parse().ok()?;
        let is_tls = match (uri.scheme_str()?, uri.port_u16()) {
            ("https", None | Some(443)) => true,
            ("http", None | Some(80)) => false,
            _ => return None,
        };
        let target = match uri.query() {
            Some(query) => format!("{}?{query}", uri.path()),
            None => uri.path().to_owned(),
        };
        Some(Self {
            is_tls,
            host: uri.host()?.to_ascii_lowercase(),
            target: target.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn url(is_tls: bool, host: &str, target: &str) -> Url {
        Url {
            is_tls,
            host: host.to_owned(),
            target: target.parse().unwrap(),
        }
    }

    #[test]
    fn a_redirect_without_a_cookie_is_resolved_as_in_a_browser() {
        let start = url(true, "a.com", "/shop");
        for (location, expected) in [
            ("https://A.com", Some(url(true, "a.com", "/"))),
            ("http://www.a.com:80?b", Some(url(false, "www.a.com", "/?b"))),
            ("/login?next=/#top", Some(url(true, "a.com", "/login?next=/"))),
            ("//b.com/c", Some(url(true, "b.com", "/c"))),
            ("https://a.com:8443/", None),
            ("ftp://a.com/", None),
            ("login", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(LOCATION, HeaderValue::from_static(location));
            let redirect = start.redirect(StatusCode::FOUND, &headers);
            assert_eq!(redirect.map(|redirect| redirect.url), expected, "{location}");
            assert!(start.redirect(StatusCode::CREATED, &headers).is_none());
            headers.insert(SET_COOKIE, HeaderValue::from_static("seen=1"));
            assert!(start.redirect(StatusCode::FOUND, &headers).is_none());
        }
    }
}
