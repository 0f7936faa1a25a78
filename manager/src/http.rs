//! The manager's outgoing HTTP/1.1. The connectors reach ACME servers, OIDC issuers, DNS providers and notification
//! channels, with the system's root certificates and the daemon's proxy. [`Post`] and [`exchange`] send one request
//! over a connection that the caller has opened.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use shoal_spawn::spawn_blocking;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use crate::limits::OUTGOING_PROXY_TIMEOUT;

type BoxError = Box<dyn Error + Send + Sync>;
type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;
type ChooseProxy = Box<dyn Fn(&Uri) -> Option<Intercept> + Send + Sync>;
pub(crate) type Connector = HttpsConnector<BoxCloneSyncService<Uri, Stream, io::Error>>;

static CHOOSE_PROXY: OnceLock<ChooseProxy> = OnceLock::new();

/// Sets how this process chooses the proxy for an ACME server, an OIDC issuer or a channel. Only the first call counts.
pub fn set_outgoing_proxy(choose: impl Fn(&Uri) -> Option<Intercept> + Send + Sync + 'static) {
    CHOOSE_PROXY.get_or_init(|| Box::new(choose));
}

/// Like [`http_connector`], but refuses plain HTTP.
pub(crate) async fn https_connector(extra_roots: &str) -> io::Result<Connector> {
    let mut connector = http_connector(extra_roots).await?;
    connector.enforce_https();
    Ok(connector)
}

pub(crate) fn add_roots(roots: &mut RootCertStore, pem: &str) -> io::Result<()> {
    for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(root.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Returns a connector that trusts the system's root certificates and those in the PEM text `extra_roots`. It also
/// allows plain HTTP, which the receivers of notifications on a LAN often use.
pub(crate) async fn http_connector(extra_roots: &str) -> io::Result<Connector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(spawn_blocking(rustls_native_certs::load_native_certs).await?.certs);
    add_roots(&mut roots, extra_roots)?;
    let tls = ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let proxy_tls = Arc::new(tls.clone());
    let transport = BoxCloneSyncService::new(tower::service_fn(move |server: Uri| {
        let proxy = CHOOSE_PROXY.get().and_then(|choose| choose(&server));
        connect(server, proxy, Arc::clone(&proxy_tls))
    }));
    Ok(HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(transport))
}

/// Opens a connection to `server`, through the proxy if there is one. If the proxy fails, it connects directly, because
/// the proxy may have been set only for registries and be unable to reach an internal server.
async fn connect(server: Uri, proxy: Option<Intercept>, proxy_tls: Arc<ClientConfig>) -> io::Result<Stream> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    let mut proxy_problem = String::new();
    if let Some(proxy) = proxy {
        let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpsConnector::from((tcp.clone(), proxy_tls)));
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        let opening: BoxFuture<'static, _> = Box::pin(tunnel.oneshot(server.clone()));
        let reason = match timeout(OUTGOING_PROXY_TIMEOUT, opening).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => shoal_fs::chain(&error),
            Err(_) => "timed out".to_owned(),
        };
        proxy_problem = format!("proxy {} failed: {reason}; without it: ", proxy.uri());
    }
    match tcp.oneshot(server).await {
        Ok(stream) => Ok(MaybeHttpsStream::Http(stream)),
        Err(error) => Err(io::Error::other(proxy_problem + &shoal_fs::chain(&error))),
    }
}

/// Parses a Retry-After header, which is a number of seconds or a date. Returns `None` for a date in the past.
pub(crate) fn retry_after(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = OffsetDateTime::parse(text, &Rfc2822).ok()?;
    (date - OffsetDateTime::now_utc()).try_into().ok()
}

/// A JSON POST request.
#[derive(Debug)]
pub(crate) struct Post<'a> {
    /// The value of the Host header.
    pub(crate) authority: &'a str,
    /// The path, including the query string.
    pub(crate) path: &'a str,
    /// The value of the Accept header.
    pub(crate) accept: &'static str,
    /// JSON.
    pub(crate) body: Vec<u8>,
    /// The maximum size of the response body, in bytes.
    pub(crate) response_max: usize,
}

impl Post<'_> {
    /// Sends the request over a new connection and returns the response status and body.
    pub(crate) async fn send<S>(self, stream: S) -> Result<(u16, Bytes), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let request = Request::post(self.path)
            .header(HOST, self.authority)
            .header(ACCEPT, self.accept)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(self.body)))?;
        exchange(stream, request, self.response_max).await
    }
}

/// Sends one request over a new connection, and returns the response status and body.
pub(crate) async fn exchange<S>(
    stream: S,
    request: Request<Full<Bytes>>,
    response_max: usize,
) -> Result<(u16, Bytes), BoxError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status().as_u16();
        let body = Limited::new(response.into_body(), response_max).collect().await?;
        Ok((status, body.to_bytes()))
    };
    tokio::pin!(exchange);
    // Drive the connection here, and drop it once the response has arrived.
    tokio::select! {
        response = &mut exchange => response,
        ended = connection => match ended {
            Ok(()) => exchange.await,
            Err(error) => Err(error.into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::client::proxy::matcher::Matcher;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let parse = |text| retry_after(&HeaderValue::from_static(text));
        assert_eq!(parse("120"), Some(Duration::from_secs(120)));
        assert!(parse("Fri, 01 Jan 2100 00:00:00 GMT") > Some(crate::limits::ACME_PAUSE_MAX));
        assert_eq!(parse("soon"), None);
    }

    #[tokio::test]
    async fn connects_through_the_proxy_unless_it_refuses() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [proxy_address, server_address] = [&proxy, &server].map(|listener| listener.local_addr().unwrap());
        let url: Uri = format!("https://{server_address}").parse().unwrap();
        let matcher = Matcher::builder()
            .all(format!("http://a:b@{proxy_address}"))
            .build_strict()
            .unwrap();
        let tls = ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
            .with_safe_default_protocol_versions()
            .unwrap();
        let tls = Arc::new(tls.with_root_certificates(RootCertStore::empty()).with_no_client_auth());
        for (status, expected) in [("200 OK", proxy_address), ("403 Forbidden", server_address)] {
            let answer = async {
                let (mut stream, _) = proxy.accept().await.unwrap();
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
                assert!(request.starts_with(&format!("CONNECT {server_address} ")), "{request}");
                assert!(request.contains("Basic YTpi"), "{request}");
                stream
                    .write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
                stream
            };
            let (connected, _open) = tokio::join!(connect(url.clone(), matcher.intercept(&url), tls.clone()), answer);
            let MaybeHttpsStream::Http(stream) = connected.unwrap() else {
                panic!("the proxy has no TLS")
            };
            assert_eq!(stream.inner().peer_addr().unwrap(), expected);
        }
    }
}
