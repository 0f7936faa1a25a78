//! HTTP transport for one session: timeouts, redirects and the plain HTTP fallback for insecure registries.
//!
//! Its connections and certificates are released when it is dropped. Invariant: a request's credentials go only to the
//! origin that they are meant for, wherever it is redirected.

use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri,
    body::Incoming,
    header::{AUTHORIZATION, HeaderValue, LOCATION, PROXY_AUTHORIZATION, USER_AGENT},
};
use hyper_util::client::proxy::matcher::Intercept;
use rustls::{ClientConfig, pki_types::CertificateDer};
use tokio::{sync::OnceCell, task::spawn_blocking};

use super::{
    connector::{self, HttpClient, ProxyError},
    rate_limit::RateLimits,
    tls::{self, TlsSources},
};
use crate::{
    config::{RegistryPolicy, host_of},
    error::ImageError,
    limits,
};

/// What all sessions know about registries.
#[derive(Debug, Default)]
pub(crate) struct RegistryState {
    /// Insecure registries found to use plain HTTP, and when that was last confirmed.
    plain: Mutex<HashMap<String, Instant>>,
    pub(super) rate_limits: RateLimits,
}

/// The connections of one session.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) state: Arc<RegistryState>,
    policy: Arc<RegistryPolicy>,
    system_certificates: OnceCell<Arc<Vec<CertificateDer<'static>>>>,
    /// Clients by the endpoint's authority and the server's origin.
    clients: tokio::sync::Mutex<HashMap<(String, String), HttpClient>>,
}

/// Connection settings for a registry or mirror.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) authority: String,
    /// Path before `/v2/`.
    pub(super) prefix: String,
    pub(super) scheme: Scheme,
    /// Skip certificate verification.
    pub(super) insecure: bool,
    pub(super) is_mirror: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Https,
    Http,
    /// Try HTTPS, then fall back to plain HTTP.
    Either,
}

/// A request that is not yet bound to a URL.
#[derive(Default)]
pub(super) struct RegistryRequest {
    pub(super) method: Method,
    /// May contain `Authorization`.
    pub(super) headers: HeaderMap,
    /// A URL of the origin that `Authorization` is meant for, if that is not the first one requested.
    pub(super) audience: Option<Uri>,
    /// A form body. It contains credentials.
    pub(super) form: Option<String>,
}

/// The response at the end of any redirects.
#[derive(Debug)]
pub(super) struct FinalResponse {
    pub(super) response: Response<Incoming>,
    /// The URL that responded, if it has another origin than the one requested.
    pub(super) redirected_to: Option<Uri>,
}

/// Error from a request that produced no usable response.
#[derive(Debug)]
pub(super) struct RequestError {
    pub(super) error: ImageError,
    /// The connection could not be established, so fewer retries are made.
    pub(super) at_connect: bool,
    /// HTTPS failed in a way that plain HTTP might not.
    try_plain: bool,
}

impl RequestError {
    pub(super) fn other(error: ImageError) -> Self {
        Self { error, at_connect: false, try_plain: false }
    }
}

impl Transport {
    pub(super) fn new(state: Arc<RegistryState>, policy: Arc<RegistryPolicy>) -> Self {
        Self { state, policy, system_certificates: OnceCell::new(), clients: tokio::sync::Mutex::default() }
    }

    /// Sends a request for `path`, which follows the endpoint's prefix, and follows redirects.
    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        path: &str,
        request: &RegistryRequest,
    ) -> Result<FinalResponse, RequestError> {
        let authority = &endpoint.authority;
        let url = |scheme: &str| parse(&format!("{scheme}://{authority}{}{path}", endpoint.prefix), authority);
        match endpoint.scheme {
            Scheme::Https => return self.follow(endpoint, url("https")?, request).await,
            Scheme::Http => return self.follow(endpoint, url("http")?, request).await,
            Scheme::Either if self.is_known_plain(authority) => {}
            Scheme::Either => match self.follow(endpoint, url("https")?, request).await {
                Err(failure) if failure.try_plain => {}
                outcome => return outcome,
            },
        }
        let outcome = self.follow(endpoint, url("http")?, request).await;
        // Any other status may come from a proxy, another web server, or an HTTPS server that was briefly down.
        let is_registry = |status: StatusCode| status.is_success() || status == StatusCode::UNAUTHORIZED;
        if outcome.as_ref().is_ok_and(|last| is_registry(last.response.status())) {
            self.plain().insert(authority.clone(), Instant::now());
        } else {
            self.plain().remove(authority);
        }
        outcome
    }

    /// Sends a request on behalf of an endpoint to any URL, and follows redirects.
    pub(super) async fn follow(
        &self,
        endpoint: &Endpoint,
        first: Uri,
        request: &RegistryRequest,
    ) -> Result<FinalResponse, RequestError> {
        let mut url = first.clone();
        for redirects in 0..=limits::REDIRECTS_MAX {
            let is_audience = is_same_server(request.audience.as_ref().unwrap_or(&first), &url);
            if request.form.is_some() && !is_audience {
                return Err(withheld_credentials(authority_of(&first), &url));
            }
            let mut outgoing = Request::new(Full::new(Bytes::from(request.form.clone().unwrap_or_default())));
            *outgoing.method_mut() = request.method.clone();
            *outgoing.uri_mut() = url.clone();
            *outgoing.headers_mut() = request.headers.clone();
            if !is_audience {
                outgoing.headers_mut().remove(AUTHORIZATION);
            }
            // Another host's TLS failure must not make the caller repeat the request, with credentials, over plain HTTP.
            let response = self.exchange(endpoint, outgoing).await;
            let response = response
                .map_err(|failure| RequestError { try_plain: failure.try_plain && redirects == 0, ..failure })?;
            let target = match response.headers().get(LOCATION) {
                Some(target) if response.status().is_redirection() => target.to_str().unwrap_or_default(),
                _ => {
                    return Ok(FinalResponse {
                        response,
                        redirected_to: (!is_same_server(&first, &url)).then_some(url),
                    });
                }
            };
            let next = parse(&resolve(&url, target), authority_of(&url))?;
            let is_downgrade = is_https(&url) && !is_https(&next);
            if is_downgrade && !self.is_insecure(endpoint, &url) && !self.is_insecure(endpoint, &next) {
                return Err(protocol(authority_of(&url), "it redirects from HTTPS to plain HTTP"));
            }
            url = next;
        }
        Err(protocol(authority_of(&url), "too many redirects"))
    }

    /// Returns whether a URL needs no valid certificate. An insecure endpoint covers the other ports of its host.
    pub(super) fn is_insecure(&self, endpoint: &Endpoint, url: &Uri) -> bool {
        (endpoint.insecure && endpoint.has_host_of(url)) || self.policy.is_insecure(authority_of(url), &[])
    }

    async fn exchange(
        &self,
        endpoint: &Endpoint,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, RequestError> {
        let url = request.uri().clone();
        let proxy = self.policy.proxies.for_url(&url);
        let client = self.client(endpoint, &url, proxy.clone()).await.map_err(RequestError::other)?;
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        // Inside a tunnel, the header would reach the server.
        let forwarder = proxy.filter(|_| !is_https(&url));
        if let Some(credentials) = forwarder.as_ref().and_then(Intercept::basic_auth) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        match (tokio::time::timeout(limits::STALL_TIMEOUT, client.request(request)).await, forwarder) {
            (Ok(Ok(response)), Some(proxy)) if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                let error = ProxyError { proxy: proxy.uri().clone(), source: "proxy authorization required".into() };
                Err(request_error(&url, error, true))
            }
            (Ok(Ok(response)), _) => Ok(response),
            (Ok(Err(error)), _) => {
                let at_connect = error.is_connect();
                Err(request_error(&url, error, at_connect))
            }
            (Err(_), _) => {
                let (registry, seconds) = (authority_of(&url).to_owned(), limits::STALL_TIMEOUT.as_secs());
                let error = ImageError::Stalled { registry, action: "waiting for its response", seconds };
                Err(RequestError::other(error))
            }
        }
    }

    async fn client(&self, endpoint: &Endpoint, url: &Uri, proxy: Option<Intercept>) -> Result<HttpClient, ImageError> {
        let key =
            (endpoint.authority.clone(), format!("{}://{}", url.scheme_str().unwrap_or_default(), authority_of(url)));
        let mut clients = self.clients.lock().await;
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let proxy = match proxy {
            Some(proxy) => {
                let tls = self.tls(endpoint, proxy.uri(), false).await?;
                Some((proxy, tls))
            }
            None => None,
        };
        let client = connector::client(self.tls(endpoint, url, self.is_insecure(endpoint, url)).await?, proxy);
        clients.insert(key, client.clone());
        Ok(client)
    }

    /// Loads the TLS settings for a server. The endpoint's CAs also apply to its token service and redirects, but its
    /// client certificate is presented only to its own host.
    async fn tls(&self, endpoint: &Endpoint, url: &Uri, insecure: bool) -> Result<ClientConfig, ImageError> {
        if !is_https(url) {
            return TlsSources::default().load();
        }
        let mut sources = TlsSources { insecure, ..TlsSources::default() };
        if !insecure {
            let load = || spawn_blocking(tls::system_certificates);
            let system = self.system_certificates.get_or_try_init(load).await;
            sources.system = Arc::clone(system.map_err(|_| ImageError::Cancelled)?);
        }
        let own = self.certificate_directories(authority_of(url));
        let is_endpoint = authority_of(url) == endpoint.authority;
        let inherited = if is_endpoint { Vec::new() } else { self.certificate_directories(&endpoint.authority) };
        sources.trust = [own.clone(), inherited].concat();
        sources.identity = if endpoint.has_host_of(url) { sources.trust.clone() } else { own };
        spawn_blocking(move || sources.load()).await.map_err(|_| ImageError::Cancelled)?
    }

    fn certificate_directories(&self, authority: &str) -> Vec<PathBuf> {
        let name = if authority == DOCKER_HUB { "docker.io" } else { authority };
        // A redirect could name the host `..`.
        let roots = self.policy.certificate_directories.iter().filter(|_| !name.starts_with('.'));
        roots.map(|root| root.join(name)).collect()
    }

    fn plain(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.state.plain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_known_plain(&self, authority: &str) -> bool {
        let mut plain = self.plain();
        plain.retain(|_, found| found.elapsed() < PLAIN_HTTP_CACHE_TTL);
        plain.contains_key(authority)
    }
}

impl Endpoint {
    /// Returns the endpoint for a registry. `addresses` are its resolved IP addresses.
    pub(super) fn for_registry(registry: &str, policy: &RegistryPolicy, addresses: &[std::net::IpAddr]) -> Self {
        let authority = if registry == "docker.io" { DOCKER_HUB } else { registry };
        let insecure = policy.is_insecure(authority, addresses);
        let scheme = if insecure { Scheme::Either } else { Scheme::Https };
        Self { authority: authority.into(), prefix: String::new(), scheme, insecure, is_mirror: false }
    }

    /// Returns the endpoints for the docker.io mirrors.
    pub(super) fn for_mirrors(policy: &RegistryPolicy) -> impl Iterator<Item = Self> {
        policy.mirrors.iter().map(|mirror| Self {
            authority: mirror.authority.clone(),
            prefix: mirror.prefix.clone(),
            scheme: if mirror.https { Scheme::Https } else { Scheme::Http },
            insecure: policy.is_insecure(&mirror.authority, &[]),
            is_mirror: true,
        })
    }

    /// Returns whether a URL names this endpoint's host, on any port.
    pub(super) fn has_host_of(&self, url: &Uri) -> bool {
        host_of(&self.authority).eq_ignore_ascii_case(host_of(authority_of(url)))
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
    let service = |url: &Uri| (is_https(url), url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 }));
    host_of(authority_of(from)).eq_ignore_ascii_case(host_of(authority_of(to)))
        && (service(from) == service(to) || (service(from), service(to)) == ((false, 80), (true, 443)))
}

/// Parses an HTTP or HTTPS URL. One with a user name is rejected, because that could pass for its host.
pub(super) fn parse(text: &str, registry: &str) -> Result<Uri, RequestError> {
    let is_valid = |url: &Uri| {
        let authority = authority_of(url);
        matches!(url.scheme_str(), Some("http" | "https")) && !host_of(authority).is_empty() && !authority.contains('@')
    };
    let url = text.parse::<Uri>().ok().filter(is_valid);
    url.ok_or_else(|| protocol(registry, &format!("{text:?} is not a valid HTTP or HTTPS URL")))
}

/// Resolves a Location header against the request URL.
fn resolve(base: &Uri, target: &str) -> String {
    let scheme = base.scheme_str().unwrap_or("https");
    let target = target.split('#').next().unwrap_or_default();
    if target.split(['/', '?']).next().is_some_and(|first| first.ends_with(':')) {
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

fn protocol(registry: &str, reason: &str) -> RequestError {
    RequestError::other(ImageError::Protocol { registry: registry.into(), reason: reason.into() })
}

/// Returns the error for a redirect to a server that needs credentials.
pub(super) fn withheld_credentials(registry: &str, target: &Uri) -> RequestError {
    let host = authority_of(target);
    protocol(registry, &format!("it redirects to {host}, which needs credentials; they are not sent across a redirect"))
}

fn request_error(url: &Uri, error: impl std::error::Error + Send + Sync + 'static, at_connect: bool) -> RequestError {
    let first: &(dyn std::error::Error + 'static) = &error;
    let at_proxy = std::iter::successors(Some(first), |&error| error.source()).any(|error| error.is::<ProxyError>());
    let https_failed = at_connect && is_https(url);
    let at_handshake = https_failed && !at_proxy && !is_network_failure(first);
    // Without a port, plain HTTP uses another one. Proxies often allow tunnels only to port 443.
    let try_plain = https_failed && (at_handshake || at_proxy || url.port().is_none());
    let hint = if at_handshake { TLS_HINT } else { "" };
    let display_url = format!("{}://{}{}", url.scheme_str().unwrap_or_default(), authority_of(url), url.path());
    let error =
        ImageError::Unreachable { registry: authority_of(url).into(), url: display_url, hint, source: Arc::new(error) };
    RequestError { error, at_connect, try_plain }
}

/// Returns whether DNS resolution or the TCP connection failed, as opposed to the TLS handshake.
fn is_network_failure(error: &(dyn std::error::Error + 'static)) -> bool {
    use io::ErrorKind as Kind;
    let mut source = Some(error);
    while let Some(error) = source {
        if let Some(io) = error.downcast_ref::<io::Error>() {
            let by_kind = matches!(
                io.kind(),
                Kind::ConnectionRefused
                    | Kind::TimedOut
                    | Kind::HostUnreachable
                    | Kind::NetworkUnreachable
                    | Kind::NetworkDown
                    | Kind::AddrNotAvailable
                    | Kind::PermissionDenied
            );
            if by_kind {
                return true;
            }
        }
        // The connector's message is the only indication of a failed DNS lookup.
        if error.to_string().starts_with("dns error") {
            return true;
        }
        source = error.source();
    }
    false
}

const DOCKER_HUB: &str = "registry-1.docker.io";
const AGENT: &str = concat!("shoal/", env!("CARGO_PKG_VERSION"));
const TLS_HINT: &str = " over HTTPS; if it has a private certificate, add that to /etc/shoal/certs.d, and if it uses \
                        plain HTTP, add it with --insecure-registry";
/// How long to remember that an insecure registry uses plain HTTP.
const PLAIN_HTTP_CACHE_TTL: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_stay_with_their_origin() {
        let same = |from: &str, to: &str| is_same_server(&from.parse().unwrap(), &to.parse().unwrap());
        assert!(same("https://r.test/a", "https://R.test:443/b") && same("http://r.test/", "https://r.test/"));
        for other in ["http://r.test/", "http://r.test:443/", "https://r.test:1/", "https://cdn.r.test/"] {
            assert!(!same("https://r.test/", other), "{other}");
        }
        assert!(parse("https://localhost:1@other.test/", "r.test").is_err());
    }

    #[test]
    fn plain_http_is_tried_when_it_uses_another_port() {
        let refused = |url: &str| {
            request_error(&url.parse().unwrap(), io::Error::from(io::ErrorKind::ConnectionRefused), true).try_plain
        };
        assert!(refused("https://r.test/") && !refused("https://r.test:5000/"));
    }

    #[test]
    fn redirect_targets_resolve() {
        let base: Uri = "https://r.example:5000/v2/a/blobs/x?y=1".parse().unwrap();
        for (target, expected) in [
            ("https://cdn.example/z?q#f", "https://cdn.example/z?q"),
            ("//cdn.example/z", "https://cdn.example/z"),
            ("/z?q", "https://r.example:5000/z?q"),
            ("/z?service=https://r.example", "https://r.example:5000/z?service=https://r.example"),
            ("z", "https://r.example:5000/v2/a/blobs/z"),
        ] {
            assert_eq!(resolve(&base, target), expected);
        }
    }
}
