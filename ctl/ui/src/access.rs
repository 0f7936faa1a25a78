//! Decides which requests the dashboard's server accepts.
//!
//! Other users of this host can connect to its port, and so can any site that the browser has open. A one-time link
//! therefore signs a browser in, by giving it a cookie and a key. The API needs both: scripts cannot read the cookie, but
//! browsers send it to every port of the host, whereas the page keeps the key to its own origin. The `Host` check stops
//! DNS rebinding, and the `Origin` and `Sec-Fetch-Site` checks stop cross-site requests.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};

use axum::http::header::{COOKIE, HOST, ORIGIN};
use axum::http::{HeaderMap, Method, StatusCode};
use sha2::{Digest, Sha256};
use shoal_console::error::Error;
use shoal_syntax::hex;

use crate::failure::Failure;
use crate::limits::LINKS_MAX;

/// The secrets of one run of the server.
pub(crate) struct Credentials {
    cookie: String,
    key: String,
    /// The salt of [`Self::fingerprint`].
    salt: String,
    /// The tokens of the unused links, oldest first.
    links: Mutex<VecDeque<String>>,
}

impl Credentials {
    pub(crate) fn new() -> Result<Self, Error> {
        Ok(Self {
            cookie: random_token()?,
            key: random_token()?,
            salt: random_token()?,
            links: Mutex::default(),
        })
    }

    /// Returns the token of a new sign-in link.
    pub(crate) fn new_link(&self) -> Result<String, Error> {
        let token = random_token()?;
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if links.len() == LINKS_MAX {
            links.pop_front();
        }
        links.push_back(token.clone());
        Ok(token)
    }

    /// Uses up a link. Returns the `Set-Cookie` value and the key, or `None` if the token is used or wrong.
    pub(crate) fn sign_in(&self, token: &str, headers: &HeaderMap) -> Option<(String, &str)> {
        let name = cookie_name(headers)?;
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let index = links.iter().position(|link| constant_time_eq(link, token))?;
        links.remove(index);
        Some((
            format!("{name}={}; HttpOnly; SameSite=Strict; Path=/", self.cookie),
            &self.key,
        ))
    }

    /// Checks that an API request comes from the page, in a browser that is signed in.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Failure> {
        // The value "none" means that the user made the request, for example from the address bar.
        let is_cross_site = headers
            .get("sec-fetch-site")
            .is_some_and(|site| site != "same-origin" && site != "none");
        if is_cross_site {
            return Err(Failure::new(
                StatusCode::FORBIDDEN,
                "requests from other sites are not allowed",
            ));
        }
        let name = cookie_name(headers);
        let lines = headers
            .get_all(COOKIE)
            .iter()
            .map(|line| String::from_utf8_lossy(line.as_bytes()));
        let cookies = lines.collect::<Vec<_>>().join(";");
        let has_cookie = cookies
            .split(';')
            .filter_map(|cookie| cookie.trim().split_once('='))
            .any(|(given, value)| Some(given) == name.as_deref() && constant_time_eq(value, &self.cookie));
        let key = headers.get("x-shoal-key").and_then(|key| key.to_str().ok());
        if has_cookie && key.is_some_and(|key| constant_time_eq(key, &self.key)) {
            Ok(())
        } else {
            Err(Failure::new(
                StatusCode::UNAUTHORIZED,
                "not signed in: open the link that `shoal ui` printed",
            ))
        }
    }

    /// Returns a digest of `data`. It is salted, so that a browser cannot use it to guess the data.
    pub(crate) fn fingerprint(&self, data: &str) -> String {
        hex::encode(Sha256::new().chain_update(&self.salt).chain_update(data).finalize())
    }
}

/// Checks that `Host` is a loopback name and that `Origin` is the same host. Any port is allowed, for `ssh -L`.
pub(crate) fn check_origin(method: &Method, headers: &HeaderMap) -> Result<(), Failure> {
    let Some((host, _)) = loopback_host(headers) else {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "invalid Host header: use 127.0.0.1, localhost or [::1]",
        ));
    };
    let is_allowed = match headers.get(ORIGIN) {
        Some(origin) => origin.as_bytes().strip_prefix(b"http://") == Some(host.as_bytes()),
        // Browsers omit `Origin` only from requests that read, so any other request must have it.
        None => matches!(*method, Method::GET | Method::HEAD),
    };
    if is_allowed {
        Ok(())
    } else {
        Err(Failure::new(
            StatusCode::FORBIDDEN,
            format!("invalid Origin header: expected http://{host}"),
        ))
    }
}

/// Returns whether the browser is loading a link before the user has opened it.
pub(crate) fn is_prefetch(headers: &HeaderMap) -> bool {
    ["sec-purpose", "purpose", "x-purpose", "x-moz"]
        .into_iter()
        .any(|name| headers.contains_key(name))
}

/// Returns the `Host` header and its port, if it names the loopback interface.
fn loopback_host(headers: &HeaderMap) -> Option<(&str, u16)> {
    let host = headers.get(HOST)?.to_str().ok()?;
    let rest = ["127.0.0.1", "localhost", "[::1]"]
        .into_iter()
        .find_map(|name| host.strip_prefix(name))?;
    let port = if rest.is_empty() {
        80
    } else {
        rest.strip_prefix(':')?.parse().ok()?
    };
    Some((host, port))
}

/// Returns the cookie's name, or `None` if `Host` is no loopback name. The name has the port that the browser sees, so
/// that several dashboards do not overwrite each other's cookie.
fn cookie_name(headers: &HeaderMap) -> Option<String> {
    loopback_host(headers).map(|(_, port)| format!("shoal_ui_{port}"))
}

fn constant_time_eq(left: &str, right: &str) -> bool {
    let difference = left
        .bytes()
        .zip(right.bytes())
        .fold(0, |bits, (a, b)| std::hint::black_box(bits | (a ^ b)));
    left.len() == right.len() && difference == 0
}

fn random_token() -> Result<String, Error> {
    let mut bytes = [0; 20];
    shoal_tls::provider()
        .secure_random
        .fill(&mut bytes)
        .map_err(|_| Error::Local {
            action: "generate a sign-in token".to_owned(),
            source: io::Error::other("the system's random number generator failed"),
        })?;
    Ok(hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_loopback_hosts_are_accepted() {
        let accepts = |host: &str| check_origin(&Method::GET, &headers(&[("host", host)])).is_ok();
        for host in ["127.0.0.1:80", "localhost:9000", "[::1]:1", "localhost"] {
            assert!(accepts(host), "{host}");
        }
        for host in [
            "",
            "example.test:80",
            "localhost.example.test",
            "127.0.0.10:80",
            "localhost:80@example.test",
        ] {
            assert!(!accepts(host), "{host}");
        }
        assert!(check_origin(&Method::GET, &HeaderMap::new()).is_err());
    }

    #[test]
    fn the_origin_must_equal_the_host() {
        let post = |origin: &str| check_origin(&Method::POST, &headers(&[("host", "localhost:1"), ("origin", origin)]));
        assert!(post("http://localhost:1").is_ok());
        for origin in [
            "http://localhost:2",
            "http://localhost:11",
            "http://127.0.0.1:1",
            "https://localhost:1",
            "null",
        ] {
            assert!(post(origin).is_err(), "{origin}");
        }
        assert!(check_origin(&Method::POST, &headers(&[("host", "localhost:1")])).is_err());
    }

    #[test]
    fn only_the_newest_links_work_and_each_works_once() {
        let (credentials, host) = (Credentials::new().unwrap(), headers(&[("host", "localhost:1")]));
        let links: Vec<String> = (0..=LINKS_MAX).map(|_| credentials.new_link().unwrap()).collect();
        for wrong in ["", &links[0], &links[1][..39]] {
            assert!(credentials.sign_in(wrong, &host).is_none(), "{wrong}");
        }
        assert!(credentials.sign_in(&links[1], &host).is_some());
        assert!(credentials.sign_in(&links[1], &host).is_none());
    }
}
