//! HTTP transport for one session: timeouts, redirects and the plain HTTP fallback for insecure registries.
//!
//! Its connections and certificates are released when it is dropped. Invariant: a request's credentials go only to the
//! origin that they are meant for, wherever it is redirected.

use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::BoxStream};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri,
    body::{Frame, Incoming},
    header::{AUTHORIZATION, HeaderValue, LOCATION, PROXY_AUTHORIZATION, USER_AGENT},
};
use hyper_util::client::proxy::matcher::Intercept;
use rustls::{ClientConfig, pki_types::CertificateDer};
use shoal_spawn::spawn_blocking;
use tokio::sync::{Notify, OnceCell};

use super::{
    connector::{self, HttpClient, ProxyError},
    rate_limit::RateLimits,
    tls::{self, TlsSources},
    url::{Route, authority_of, is_https, is_same_server, parse, protocol, resolve},
};
use crate::{
    config::{RegistryPolicy, host_of},
    error::{ImageError, is_dns_failure},
    limits,
};

/// What all sessions know about registries.
#[derive(Debug, Default)]
pub(crate) struct RegistryState {
    /// Insecure registries found to use plain HTTP, and when that was last confirmed.
    plain_http_registries: Mutex<HashMap<String, Instant>>,
    pub(super) rate_limits: RateLimits,
}

/// The connections of one session.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) state: Arc<RegistryState>,
    pub(super) policy: Arc<RegistryPolicy>,
    /// Ignores the list of insecure registries and verifies every certificate. It is set for downloads from servers
    /// that are not registries.
    pub(super) verifies_all: bool,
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
    /// The body of an upload.
    pub(super) upload: Option<UploadBody>,
    /// A URL that an earlier response named, to use in place of the path.
    pub(super) location: Option<Route>,
    /// The request downloads a blob, so the response headers may take longer.
    pub(super) is_blob: bool,
}

/// Produces a body from its start, once for each time that the request is sent.
pub(super) type UploadBody = Arc<dyn Fn() -> BoxStream<'static, io::Result<Bytes>> + Send + Sync>;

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

impl RegistryRequest {
    /// Builds the HTTP request for one URL. `self` stands in for the body until [`send_until_stalled`] creates the real
    /// one from it.
    fn bind_to(&self, url: &Uri, with_authorization: bool) -> Request<&Self> {
        let mut outgoing = Request::new(self);
        *outgoing.method_mut() = self.method.clone();
        *outgoing.uri_mut() = url.clone();
        *outgoing.headers_mut() = self.headers.clone();
        if !with_authorization {
            outgoing.headers_mut().remove(AUTHORIZATION);
        }
        outgoing
    }
}

impl RequestError {
    pub(super) fn other(error: ImageError) -> Self {
        Self {
            error,
            at_connect: false,
            try_plain: false,
        }
    }
}

impl Transport {
    pub(super) fn new(state: Arc<RegistryState>, policy: Arc<RegistryPolicy>) -> Self {
        let clients = tokio::sync::Mutex::default();
        Self {
            state,
            policy,
            verifies_all: false,
            system_certificates: OnceCell::new(),
            clients,
        }
    }

    /// Sends a request for `path`, which follows the endpoint's prefix, and follows redirects.
    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        path: &str,
        request: &RegistryRequest,
    ) -> Result<FinalResponse, RequestError> {
        if let Some(location) = &request.location {
            return self.follow(endpoint, location.url.clone(), request).await;
        }
        let authority = &endpoint.authority;
        let url = |scheme: &str| parse(&format!("{scheme}://{authority}{}{path}", endpoint.prefix), authority);
        match endpoint.scheme {
            Scheme::Https => return self.follow(endpoint, url("https")?, request).await,
            Scheme::Http => return self.follow(endpoint, url("http")?, request).await,
            Scheme::Either => {}
        }
        if !self.is_known_plain(authority) {
            let outcome = self.follow(endpoint, url("https")?, request).await;
            let should_try_plain = outcome.as_ref().is_err_and(|failure| failure.try_plain);
            if !should_try_plain {
                return outcome;
            }
        }
        let outcome = self.follow(endpoint, url("http")?, request).await;
        // Plain HTTP is remembered only after a status that a registry would send. Any other status may come from a
        // proxy, another web server, or an HTTPS server that was briefly down.
        let is_registry = |status: StatusCode| status.is_success() || status == StatusCode::UNAUTHORIZED;
        if outcome.as_ref().is_ok_and(|reply| is_registry(reply.response.status())) {
            self.plain_http_registries().insert(authority.clone(), Instant::now());
        } else {
            self.plain_http_registries().remove(authority);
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
        // If an earlier response named this URL, it may be on another server. `origin` is then still the registry's
        // URL, so that the other server does not become the audience, which is the server that gets the credentials.
        let origin = request.location.as_ref().map_or(&first, |location| &location.origin);
        let audience = request.audience.as_ref().unwrap_or(origin);
        for redirects in 0..=limits::REDIRECTS_MAX {
            // A form consists of credentials, so it cannot follow a redirect to another server at all.
            let is_audience = is_same_server(audience, &url);
            if request.form.is_some() && !is_audience {
                return Err(withheld_credentials(authority_of(&first), &url));
            }
            let outgoing = request.bind_to(&url, is_audience);
            // Another host's TLS failure must not make the caller repeat the request, with credentials, over plain HTTP.
            let response = self.exchange(endpoint, outgoing).await;
            let mut response = response.map_err(|failure| RequestError {
                try_plain: failure.try_plain && redirects == 0,
                ..failure
            })?;
            let Some(target) = redirect_target(&response) else {
                // The session needs the route to resolve a URL that this response names.
                response.extensions_mut().insert(Route {
                    origin: origin.clone(),
                    url: url.clone(),
                });
                return Ok(FinalResponse {
                    response,
                    redirected_to: (!is_same_server(&first, &url)).then_some(url),
                });
            };
            let next = parse(&resolve(&url, target), authority_of(&url))?;
            let is_downgrade = is_https(&url) && !is_https(&next);
            if is_downgrade && !self.is_insecure(endpoint, &url) && !self.is_insecure(endpoint, &next) {
                return Err(protocol(authority_of(&url), "it redirects from HTTPS to plain HTTP").into());
            }
            url = next;
        }
        Err(protocol(authority_of(&url), "too many redirects").into())
    }

    /// Returns whether a URL needs no valid certificate. An insecure endpoint covers the other ports of its host.
    pub(super) fn is_insecure(&self, endpoint: &Endpoint, url: &Uri) -> bool {
        if self.verifies_all {
            return false;
        }
        let is_covered_by_endpoint = endpoint.insecure && endpoint.has_host_of(url);
        is_covered_by_endpoint || self.policy.is_insecure(authority_of(url), &[])
    }

    /// Sends one request, through a proxy if one applies, without following redirects.
    async fn exchange(
        &self,
        endpoint: &Endpoint,
        mut request: Request<&RegistryRequest>,
    ) -> Result<Response<Incoming>, RequestError> {
        let url = request.uri().clone();
        let proxy = self.policy.proxies.for_url(&url);
        let client = self
            .client(endpoint, &url, proxy.clone())
            .await
            .map_err(RequestError::other)?;
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(AGENT));
        // Only a proxy that forwards plain HTTP gets its credentials in the request. HTTPS uses a tunnel, inside which
        // the header would reach the server.
        let forwarding_proxy = if is_https(&url) { None } else { proxy };
        if let Some(credentials) = forwarding_proxy.as_ref().and_then(Intercept::basic_auth) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        let response = send_until_stalled(&client, request)
            .await
            .map_err(|failure| match failure {
                SendError::Client(error) => {
                    let at_connect = error.is_connect();
                    request_error(&url, error, at_connect)
                }
                SendError::Stalled(waited) => RequestError::other(ImageError::Stalled {
                    registry: authority_of(&url).to_owned(),
                    action: "waiting for its response",
                    seconds: waited.as_secs(),
                }),
            })?;
        if let Some(proxy) = forwarding_proxy
            && response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED
        {
            let error = ProxyError {
                proxy: proxy.uri().clone(),
                source: "proxy authorization required".into(),
            };
            let at_connect = true;
            return Err(request_error(&url, error, at_connect));
        }
        Ok(response)
    }

    /// Returns the HTTP client for the URL's server, and creates it on first use.
    async fn client(&self, endpoint: &Endpoint, url: &Uri, proxy: Option<Intercept>) -> Result<HttpClient, ImageError> {
        let key = (
            endpoint.authority.clone(),
            format!("{}://{}", url.scheme_str().unwrap_or_default(), authority_of(url)),
        );
        let mut clients = self.clients.lock().await;
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let proxy = match proxy {
            Some(proxy) => {
                // A proxy's certificate is verified even if the registry is insecure.
                let insecure = false;
                let tls = self.tls(endpoint, proxy.uri(), insecure).await?;
                Some((proxy, tls))
            }
            None => None,
        };
        let tls = self.tls(endpoint, url, self.is_insecure(endpoint, url)).await?;
        let client = connector::client(tls, proxy);
        clients.insert(key, client.clone());
        Ok(client)
    }

    /// Loads the TLS settings for a server. The endpoint's CAs also apply to its token service and redirects, but its
    /// client certificate is presented only to its own host.
    async fn tls(&self, endpoint: &Endpoint, url: &Uri, insecure: bool) -> Result<ClientConfig, ImageError> {
        if !is_https(url) {
            return TlsSources::default().load();
        }
        let mut sources = TlsSources {
            insecure,
            ..TlsSources::default()
        };
        if !insecure {
            let load = || spawn_blocking(tls::system_certificates);
            let system = self.system_certificates.get_or_try_init(load).await;
            sources.system = Arc::clone(system.map_err(|_| ImageError::Cancelled)?);
        }
        let server_directories = self.certificate_directories(authority_of(url));
        let is_endpoint = authority_of(url) == endpoint.authority;
        let endpoint_directories = if is_endpoint {
            Vec::new()
        } else {
            self.certificate_directories(&endpoint.authority)
        };
        sources.trust = [server_directories.clone(), endpoint_directories].concat();
        sources.identity = if endpoint.has_host_of(url) {
            sources.trust.clone()
        } else {
            server_directories
        };
        spawn_blocking(move || sources.load())
            .await
            .map_err(|_| ImageError::Cancelled)?
    }

    fn certificate_directories(&self, authority: &str) -> Vec<PathBuf> {
        let name = if authority == DOCKER_HUB {
            "docker.io"
        } else {
            authority
        };
        // A redirect could name the host `..`, which must not become a path outside the certificate directories.
        if name.starts_with('.') {
            return Vec::new();
        }
        let roots = self.policy.certificate_directories.iter();
        roots.map(|root| root.join(name)).collect()
    }

    fn plain_http_registries(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.state
            .plain_http_registries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn is_known_plain(&self, authority: &str) -> bool {
        let mut plain = self.plain_http_registries();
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
        Self {
            authority: authority.into(),
            prefix: String::new(),
            scheme,
            insecure,
            is_mirror: false,
        }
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

/// Returns the `Location` header, if the response is a redirect.
fn redirect_target(response: &Response<Incoming>) -> Option<&str> {
    if !response.status().is_redirection() {
        return None;
    }
    let location = response.headers().get(LOCATION)?;
    Some(location.to_str().unwrap_or_default())
}

/// Why a request got no response.
enum SendError {
    Client(hyper_util::client::legacy::Error),
    /// For this long, the server neither took more of the body nor responded.
    Stalled(Duration),
}

/// Sends a request, and waits for the response for as long as the server takes data.
async fn send_until_stalled(
    client: &HttpClient,
    request: Request<&RegistryRequest>,
) -> Result<Response<Incoming>, SendError> {
    let limit = if request.body().upload.is_some() {
        limits::UPLOAD_STALL_TIMEOUT
    } else if request.body().is_blob {
        limits::BLOB_HEADERS_TIMEOUT
    } else {
        limits::STALL_TIMEOUT
    };
    let activity = Arc::new(Notify::new());
    let sent = Arc::clone(&activity);
    let request = request.map(|request| match &request.upload {
        Some(open) => {
            let blocks = open().inspect_ok(move |_| sent.notify_one());
            StreamBody::new(blocks.map_ok(Frame::data)).boxed_unsync()
        }
        None => {
            let form = Full::new(Bytes::from(request.form.clone().unwrap_or_default()));
            form.map_err(|never| match never {}).boxed_unsync()
        }
    });
    let mut response = pin!(client.request(request));
    loop {
        tokio::select! {
            outcome = &mut response => return outcome.map_err(SendError::Client),
            // The server took another block, so the timeout starts again.
            () = activity.notified() => {}
            () = tokio::time::sleep(limit) => return Err(SendError::Stalled(limit)),
        }
    }
}

/// Returns the error for a redirect to a server that needs credentials.
pub(super) fn withheld_credentials(registry: &str, target: &Uri) -> RequestError {
    let host = authority_of(target);
    let reason = format!("it redirects to {host}, which needs credentials; they are not sent across a redirect");
    protocol(registry, &reason).into()
}

fn request_error(url: &Uri, error: impl std::error::Error + Send + Sync + 'static, at_connect: bool) -> RequestError {
    let first: &(dyn std::error::Error + 'static) = &error;
    let at_proxy = std::iter::successors(Some(first), |&error| error.source()).any(|error| error.is::<ProxyError>());
    let https_failed = at_connect && is_https(url);
    let at_handshake = https_failed && !at_proxy && !is_network_failure(first);
    // Plain HTTP may still work if the TLS handshake failed, if the proxy refused the tunnel (many allow only port
    // 443), or if the URL has no port, so that HTTP would use a different one.
    let try_plain = https_failed && (at_handshake || at_proxy || url.port().is_none());
    let hint = if at_handshake { TLS_HINT } else { "" };
    let display_url = format!(
        "{}://{}{}",
        url.scheme_str().unwrap_or_default(),
        authority_of(url),
        url.path()
    );
    let error = ImageError::Unreachable {
        registry: authority_of(url).into(),
        url: display_url,
        hint,
        source: Arc::new(error),
    };
    RequestError {
        error,
        at_connect,
        try_plain,
    }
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
        if is_dns_failure(error) {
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
    fn plain_http_is_tried_when_it_uses_another_port() {
        let refused = |url: &str| {
            request_error(
                &url.parse().unwrap(),
                io::Error::from(io::ErrorKind::ConnectionRefused),
                true,
            )
            .try_plain
        };
        assert!(refused("https://r.test/") && !refused("https://r.test:5000/"));
    }
}
