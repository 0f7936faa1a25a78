//! Proxy settings, and the choice of a proxy for a URL.
//!
//! The settings mean what they mean to dockerd. Invariant: no `Debug` output or error contains a proxy's credentials.

use std::{fmt, net::IpAddr};

use hyper::{Uri, http::uri::Authority};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::error::ImageError;

/// The bytes to escape in a user name or password. `%` is not among them, because they may be escaped already.
const ESCAPED_IN_CREDENTIALS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'%');

/// Proxies for registry requests. An empty field is unset.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    /// The proxy for `http://` URLs, as `[SCHEME://][USER:PASSWORD@]HOST[:PORT]`.
    pub http: String,
    /// The proxy for `https://` URLs.
    pub https: String,
    /// Comma-separated domains, addresses and subnets that are reached directly.
    pub no_proxy: String,
}

impl Proxies {
    /// Fills each empty field from `HTTP_PROXY`, `HTTPS_PROXY` or `NO_PROXY`, or else from the lowercase variable.
    #[must_use]
    pub fn or_environment(self) -> Self {
        self.or_variables(|name| std::env::var(name).ok())
    }

    fn or_variables(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        let fill = |value: String, name: &str| {
            let candidates = [Some(value), variable(name), variable(&name.to_ascii_lowercase())];
            candidates
                .into_iter()
                .flatten()
                .find(|value| !value.is_empty())
                .unwrap_or_default()
        };
        Self {
            http: fill(self.http, "HTTP_PROXY"),
            https: fill(self.https, "HTTPS_PROXY"),
            no_proxy: fill(self.no_proxy, "NO_PROXY"),
        }
    }

    /// Returns the settings with credentials masked, for display.
    #[must_use]
    pub fn redacted(&self) -> Self {
        Self {
            http: redact(&self.http),
            https: redact(&self.https),
            no_proxy: self.no_proxy.clone(),
        }
    }

    pub(super) fn validate(&self) -> Result<(), ImageError> {
        for (field, value) in [("HTTP proxy", &self.http), ("HTTPS proxy", &self.https)] {
            if !value.is_empty() && normalize(value).is_none() {
                let remedy = "use an http:// or https:// URL such as http://USER:PASSWORD@proxy.example:3128";
                return Err(ImageError::Configuration {
                    field,
                    value: redact(value),
                    remedy,
                });
            }
        }
        Ok(())
    }

    /// Returns the proxy for a URL, or `None` for a direct connection. Loopback addresses are always reached directly.
    pub(super) fn for_url(&self, url: &Uri) -> Option<Intercept> {
        let host = url.host()?.trim_matches(['[', ']']);
        let is_loopback = host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        let entries = || self.no_proxy.split(',').map(str::trim);
        if is_loopback || host.eq_ignore_ascii_case("localhost") || entries().any(|entry| entry == "*") {
            return None;
        }
        let (proxy, default_port) = if url.scheme_str() == Some("https") {
            (&self.https, 443)
        } else {
            (&self.http, 80)
        };
        let port = url.port_u16().unwrap_or(default_port);
        // The hosts in `no_proxy` that apply to this port.
        let direct: Vec<&str> = entries().filter_map(|entry| exempt_host(entry, port)).collect();
        Matcher::builder()
            .all(normalize(proxy)?)
            .no(direct.join(","))
            .build_lossy()
            .intercept(url)
    }
}

impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { http, https, no_proxy } = self.redacted();
        f.debug_struct("Proxies")
            .field("http", &http)
            .field("https", &https)
            .field("no_proxy", &no_proxy)
            .finish()
    }
}

/// Rewrites a `NO_PROXY` entry for the matcher, which knows neither ports nor `*.domain`. Returns `None` if the entry is
/// for another port.
fn exempt_host(entry: &str, port: u16) -> Option<&str> {
    let entry = entry
        .strip_prefix('*')
        .filter(|rest| rest.starts_with('.'))
        .unwrap_or(entry);
    let host = match entry.rsplit_once(':') {
        // Any other colon belongs to an IPv6 address.
        Some((host, entry_port)) if host.ends_with(']') || !host.contains(':') => {
            if entry_port.parse() != Ok(port) {
                return None;
            }
            host
        }
        _ => entry,
    };
    Some(host.trim_matches(['[', ']']))
}

/// Splits a proxy URL into its scheme with `://` (possibly empty), its credentials and the rest.
fn split(url: &str) -> (&str, Option<&str>, &str) {
    let scheme_end = url
        .find("://")
        .filter(|&end| url[..end].bytes().all(|byte| byte.is_ascii_alphanumeric()));
    let (scheme, rest) = url.split_at(scheme_end.map_or(0, |end| end + 3));
    match rest.rsplit_once('@') {
        Some((credentials, host)) => (scheme, Some(credentials), host),
        None => (scheme, None, rest),
    }
}

fn redact(url: &str) -> String {
    match split(url.trim()) {
        (scheme, Some(_), host) => format!("{scheme}xxxxx:xxxxx@{host}"),
        _ => url.to_owned(),
    }
}

/// Returns a proxy's URL with a scheme and percent-encoded credentials, or `None` if it is not an HTTP or HTTPS URL.
fn normalize(url: &str) -> Option<String> {
    let (scheme, credentials, host) = split(url.trim());
    let scheme = if scheme.is_empty() {
        "http://".to_owned()
    } else {
        scheme.to_ascii_lowercase()
    };
    let authority: Authority = host.trim_end_matches('/').parse().ok()?;
    let has_valid_port = authority.port_u16().is_some() || authority.as_str() == authority.host();
    if !matches!(scheme.as_str(), "http://" | "https://") || authority.host().is_empty() || !has_valid_port {
        return None;
    }
    let Some(credentials) = credentials else {
        return Some(format!("{scheme}{authority}"));
    };
    let encode = |text| utf8_percent_encode(text, ESCAPED_IN_CREDENTIALS);
    Some(match credentials.split_once(':') {
        Some((user, password)) => format!("{scheme}{}:{}@{authority}", encode(user), encode(password)),
        None => format!("{scheme}{}@{authority}", encode(credentials)),
    })
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    use super::*;

    fn chosen(proxies: &Proxies, url: &str) -> Option<String> {
        proxies
            .for_url(&url.parse().unwrap())
            .map(|proxy| proxy.uri().to_string())
    }

    #[test]
    fn the_scheme_and_no_proxy_choose_the_proxy() {
        let no_proxy =
            "corp.test, *.lan.test,one.test:5000,two.test:443,10.0.0.0/8,fd00::/8,[fc00::1]:5000,fc00::2,".into();
        let proxies = Proxies {
            http: "plain.test:3128".into(),
            https: "HTTPS://secure.test/".into(),
            no_proxy,
        };
        assert_eq!(
            chosen(&proxies, "http://r.test/").as_deref(),
            Some("http://plain.test:3128/")
        );
        for host in [
            "r.test",
            "notcorp.test",
            "one.test",
            "two.test:5000",
            "11.0.0.1",
            "[fc00::1]",
        ] {
            assert_eq!(
                chosen(&proxies, &format!("https://{host}/")).as_deref(),
                Some("https://secure.test/"),
                "{host}"
            );
        }
        let direct = "corp.test a.CORP.test:1 a.lan.test one.test:5000 two.test 10.1.2.3 [fd00::1] [fc00::1]:5000 \
                      [fc00::2] localhost:5000 127.0.0.2 [::1]";
        for host in direct.split(' ') {
            assert_eq!(chosen(&proxies, &format!("https://{host}/")), None, "{host}");
        }
        assert_eq!(
            chosen(
                &Proxies {
                    no_proxy: "*".into(),
                    ..proxies.clone()
                },
                "https://11.0.0.1/"
            ),
            None
        );
        assert_eq!(
            chosen(
                &Proxies {
                    https: String::new(),
                    ..proxies
                },
                "https://r.test/"
            ),
            None
        );
    }

    #[test]
    fn credentials_reach_the_proxy_and_are_never_shown() {
        for (given, meant) in [
            ("u:secret", "u:secret"),
            ("u:secret%40", "u:secret@"),
            (r"d\u:a@/# :secret", r"d\u:a@/# :secret"),
        ] {
            let proxies = Proxies {
                https: format!("http://{given}@p.test:1"),
                ..Proxies::default()
            };
            proxies.validate().unwrap();
            let proxy = proxies.for_url(&"https://r.test/".parse().unwrap()).unwrap();
            assert_eq!(
                proxy.basic_auth().unwrap().to_str().unwrap(),
                format!("Basic {}", STANDARD.encode(meant))
            );
            assert_eq!(proxies.redacted().https, "http://xxxxx:xxxxx@p.test:1");
            assert!(!format!("{proxies:?} {proxy:?}").contains("secret"));
        }
    }

    #[test]
    fn malformed_proxies_are_rejected_without_showing_credentials() {
        for bad in [
            "socks5://u:secret@p.test",
            "u:secret@p.test:port",
            "http://u:secret@",
            "p .test",
            "p.test/path",
        ] {
            let error = Proxies {
                http: bad.into(),
                ..Proxies::default()
            }
            .validate()
            .unwrap_err()
            .to_string();
            assert!(
                error.starts_with("invalid HTTP proxy") && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn settings_override_the_environment() {
        let variables = [
            ("HTTP_PROXY", "a"),
            ("HTTPS_PROXY", ""),
            ("https_proxy", "b"),
            ("NO_PROXY", "c"),
            ("no_proxy", "d"),
        ];
        let variable = |name: &str| {
            variables
                .iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| (*value).to_owned())
        };
        let proxies = Proxies {
            http: "set".into(),
            ..Proxies::default()
        }
        .or_variables(variable);
        assert_eq!(
            proxies,
            Proxies {
                http: "set".into(),
                https: "b".into(),
                no_proxy: "c".into()
            }
        );
    }
}
