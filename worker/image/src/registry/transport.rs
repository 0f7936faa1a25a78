//! HTTP transport for registries: TLS, timeouts, redirects and the plain HTTP fallback for insecure registries.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri,
    body::Incoming,
    header::{AUTHORIZATION, LOCATION, USER_AGENT},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
};

use crate::{
    config::{RegistryPolicy, host_of},
    error::ImageError,
    limits,
};

type HttpClient = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// Connections to registries, shared by all pulls.
#[derive(Debug, Default)]
pub(crate) struct Transport {
    /// Created lazily, because loading the system's certificates costs memory that a host without pulls does not need.
    strict: OnceLock<HttpClient>,
    lenient: OnceLock<HttpClient>,
    /// Insecure registries found to use plain HTTP, and when that was last confirmed.
    plain: Mutex<HashMap<String, Instant>>,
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

/// A request that is not yet bound to an endpoint or scheme.
#[derive(Debug, Clone)]
pub(super) struct RegistryRequest {
    /// Path and query after the endpoint's prefix.
    pub(super) path: String,
    pub(super) headers: HeaderMap,
}

/// Error from a request that produced no usable response.
#[derive(Debug)]
pub(super) struct RequestError {
    pub(super) error: ImageError,
    /// The connection could not be established, so fewer retries are made.
    pub(super) at_connect: bool,
    /// The TCP connection succeeded but the TLS handshake failed.
    not_tls: bool,
}

impl RequestError {
    pub(super) fn other(error: ImageError) -> Self {
        Self { error, at_connect: false, not_tls: false }
    }
}

impl Transport {
    /// Sends a request to an endpoint and follows redirects.
    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        policy: &RegistryPolicy,
        request: &RegistryRequest,
    ) -> Result<Response<Incoming>, RequestError> {
        let schemes: &[&str] = match endpoint.scheme {
            Scheme::Https => &["https"],
            Scheme::Http => &["http"],
            Scheme::Either if self.is_known_plain(&endpoint.authority) => &["http"],
            Scheme::Either => &["https", "http"],
        };
        let mut last = None;
        for scheme in schemes {
            let url = format!("{scheme}://{}{}{}", endpoint.authority, endpoint.prefix, request.path);
            match self.follow(url, endpoint.insecure, policy, request).await {
                Ok(response) => {
                    if endpoint.scheme == Scheme::Either && *scheme == "http" {
                        self.plain().insert(endpoint.authority.clone(), Instant::now());
                    }
                    return Ok(response);
                }
                Err(failure) => {
                    self.plain().remove(&endpoint.authority);
                    if !failure.not_tls {
                        return Err(failure);
                    }
                    last = Some(failure);
                }
            }
        }
        Err(last.unwrap_or_else(|| RequestError { error: ImageError::Cancelled, at_connect: true, not_tls: false }))
    }

    /// Follows redirects. Once one leads to another host, port or scheme, the `Authorization` header is dropped and
    /// authentication challenges are no longer passed on, so only the endpoint decides where its credentials go.
    async fn follow(
        &self,
        url: String,
        insecure: bool,
        policy: &RegistryPolicy,
        request: &RegistryRequest,
    ) -> Result<Response<Incoming>, RequestError> {
        let mut url = parse(&url, &url)?;
        let mut headers = request.headers.clone();
        let mut insecure = insecure;
        let (origin, mut left_origin) = (url.clone(), false);
        for _ in 0..=limits::REDIRECTS_MAX {
            let response = self.exchange(&url, headers.clone(), None, insecure).await;
            // Another host's TLS failure must not make the caller repeat the request, with credentials, over plain HTTP.
            let response =
                response.map_err(|failure| RequestError { not_tls: failure.not_tls && !left_origin, ..failure })?;
            if left_origin && response.status() == StatusCode::UNAUTHORIZED {
                let host = authority_of(&url);
                let reason =
                    format!("it redirects to {host}, which asks for credentials; they are sent only to the registry");
                return Err(protocol(&origin, &reason));
            }
            let target = match response.headers().get(LOCATION) {
                Some(target) if response.status().is_redirection() => target.to_str().unwrap_or_default(),
                _ => return Ok(response),
            };
            let next = parse(&resolve(&url, target), authority_of(&url))?;
            if authority_of(&next) != authority_of(&url) || next.scheme_str() != url.scheme_str() {
                left_origin = true;
                headers.remove(AUTHORIZATION);
                let next_insecure = policy.is_insecure(authority_of(&next), &[]);
                if next.scheme_str() == Some("http") && url.scheme_str() == Some("https") && !insecure && !next_insecure
                {
                    return Err(protocol(&url, "it redirects from HTTPS to plain HTTP"));
                }
                insecure = next_insecure;
            }
            url = next;
        }
        Err(protocol(&url, "too many redirects"))
    }

    /// Sends one request to one URL: a POST if `form` is set, otherwise a GET.
    pub(super) async fn exchange(
        &self,
        url: &Uri,
        headers: HeaderMap,
        form: Option<String>,
        insecure: bool,
    ) -> Result<Response<Incoming>, RequestError> {
        let client = self.client(insecure).map_err(|error| RequestError { error, at_connect: true, not_tls: false })?;
        let method = if form.is_some() { Method::POST } else { Method::GET };
        let mut request = Request::new(Full::new(Bytes::from(form.unwrap_or_default())));
        *request.method_mut() = method;
        *request.uri_mut() = url.clone();
        *request.headers_mut() = headers;
        request.headers_mut().insert(USER_AGENT, hyper::header::HeaderValue::from_static(AGENT));
        match tokio::time::timeout(limits::STALL_TIMEOUT, client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(request_error(url, error)),
            Err(_) => {
                let (registry, seconds) = (authority_of(url).to_owned(), limits::STALL_TIMEOUT.as_secs());
                let error = ImageError::Stalled { registry, action: "waiting for its response", seconds };
                Err(RequestError::other(error))
            }
        }
    }

    fn client(&self, insecure: bool) -> Result<&HttpClient, ImageError> {
        let slot = if insecure { &self.lenient } else { &self.strict };
        if let Some(client) = slot.get() {
            return Ok(client);
        }
        let config = if insecure { lenient_tls() } else { strict_tls() }
            .map_err(|error| ImageError::malformed("TLS configuration", error.to_string()))?;
        Ok(slot.get_or_init(|| client(config)))
    }

    fn plain(&self) -> std::sync::MutexGuard<'_, HashMap<String, Instant>> {
        self.plain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_known_plain(&self, authority: &str) -> bool {
        self.plain().get(authority).is_some_and(|found| found.elapsed() < PLAIN_HTTP_CACHE_TTL)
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
}

pub(super) fn authority_of(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

fn parse(text: &str, registry: &str) -> Result<Uri, RequestError> {
    let uri = text
        .parse::<Uri>()
        .ok()
        .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && !host_of(authority_of(uri)).is_empty());
    uri.ok_or_else(|| {
        let reason = format!("{text:?} is not a valid HTTP or HTTPS URL");
        RequestError::other(ImageError::Protocol { registry: registry.into(), reason })
    })
}

/// Resolves a Location header against the request URL.
fn resolve(base: &Uri, target: &str) -> String {
    let scheme = base.scheme_str().unwrap_or("https");
    let target = target.split('#').next().unwrap_or_default();
    if target.contains("://") {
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

fn protocol(url: &Uri, reason: &str) -> RequestError {
    RequestError::other(ImageError::Protocol { registry: authority_of(url).into(), reason: reason.into() })
}

fn request_error(url: &Uri, error: hyper_util::client::legacy::Error) -> RequestError {
    let at_connect = error.is_connect();
    let https = url.scheme_str() == Some("https");
    let not_tls = at_connect && https && !is_network_failure(&error);
    let hint = if not_tls { INSECURE_HINT } else { "" };
    let display_url = format!("{}://{}{}", url.scheme_str().unwrap_or_default(), authority_of(url), url.path());
    let error =
        ImageError::Unreachable { registry: authority_of(url).into(), url: display_url, hint, source: Arc::new(error) };
    RequestError { error, at_connect, not_tls }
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

fn client(tls: ClientConfig) -> HttpClient {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
    let connector =
        HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(tcp);
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(limits::IDLE_CONNECTION_TIMEOUT)
        .pool_max_idle_per_host(limits::IDLE_CONNECTIONS_MAX)
        .build(connector)
}

fn strict_tls() -> Result<ClientConfig, rustls::Error> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to read some system certificates");
    }
    roots.add_parsable_certificates(found.certs);
    Ok(tls_builder()?.with_root_certificates(roots).with_no_client_auth())
}

fn lenient_tls() -> Result<ClientConfig, rustls::Error> {
    let verifier = Arc::new(AnyCertificate(Arc::new(rustls::crypto::ring::default_provider())));
    Ok(tls_builder()?.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn tls_builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, rustls::Error> {
    // Select the provider explicitly, because another crate in the build may enable a second one.
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()
}

/// Accepts any certificate. Used for registries that the operator declared insecure.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &rustls::pki_types::CertificateDer<'_>,
        _intermediates: &[rustls::pki_types::CertificateDer<'_>],
        _server_name: &rustls::pki_types::ServerName<'_>,
        _ocsp_response: &[u8],
        _now: rustls::pki_types::UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &rustls::pki_types::CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &rustls::pki_types::CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

const DOCKER_HUB: &str = "registry-1.docker.io";
const AGENT: &str = concat!("shoal/", env!("CARGO_PKG_VERSION"));
const INSECURE_HINT: &str =
    " over HTTPS; if it uses plain HTTP or a self-signed certificate, add it with --insecure-registry";
/// How long to remember that an insecure registry uses plain HTTP.
const PLAIN_HTTP_CACHE_TTL: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_targets_resolve() {
        let base: Uri = "https://r.example:5000/v2/a/blobs/x?y=1".parse().unwrap();
        for (target, expected) in [
            ("https://cdn.example/z?q#f", "https://cdn.example/z?q"),
            ("//cdn.example/z", "https://cdn.example/z"),
            ("/z?q", "https://r.example:5000/z?q"),
            ("z", "https://r.example:5000/v2/a/blobs/z"),
        ] {
            assert_eq!(resolve(&base, target), expected);
        }
    }
}
