//! Builds HTTP clients that connect directly or through a proxy.
//!
//! HTTPS passes through a proxy in a CONNECT tunnel. Plain HTTP requests go to the proxy with their full URL.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::{
    Uri,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::{
        legacy::{
            Client,
            connect::{Connected, Connection, HttpConnector, proxy::Tunnel},
        },
        proxy::matcher::Intercept,
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower::Service;

use crate::limits;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(super) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;
pub(super) type HttpClient = Client<HttpsConnector<Connector>, RequestBody>;

/// A proxy could not be reached, or refused the request.
#[derive(Debug, thiserror::Error)]
#[error("proxy {proxy} failed")]
pub(super) struct ProxyError {
    /// The proxy's URL, without credentials.
    pub(super) proxy: Uri,
    pub(super) source: BoxError,
}

/// Returns a client that uses `tls` for the server. `proxy` comes with the TLS settings for the proxy itself.
pub(super) fn client(tls: ClientConfig, proxy: Option<(Intercept, ClientConfig)>) -> HttpClient {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
    let connector = match proxy {
        Some((proxy, proxy_tls)) => Connector::Proxy(proxy, HttpsConnector::from((tcp, proxy_tls))),
        None => Connector::Direct(tcp),
    };
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(limits::IDLE_CONNECTION_TIMEOUT)
        .pool_max_idle_per_host(limits::IDLE_CONNECTIONS_MAX)
        .build(HttpsConnector::from((connector, tls)))
}

/// Opens the stream that carries HTTP, or the server's TLS.
#[derive(Debug, Clone)]
pub(super) enum Connector {
    Direct(HttpConnector),
    /// The address and credentials of the proxy, and the connector that reaches it.
    Proxy(Intercept, HttpsConnector<HttpConnector>),
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        // The inner connectors are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let (proxy, to_proxy) = match self {
            Self::Direct(tcp) => {
                let direct = |tcp| Stream {
                    inner: MaybeHttpsStream::Http(tcp),
                    needs_full_url: false,
                };
                return Box::pin(tcp.call(url).map_ok(direct).map_err(BoxError::from));
            }
            Self::Proxy(proxy, to_proxy) => (proxy, to_proxy),
        };
        let address = proxy.uri().clone();
        let needs_full_url = url.scheme_str() == Some("http");
        let connecting = if needs_full_url {
            to_proxy.call(address.clone())
        } else {
            let mut tunnel = Tunnel::new(address.clone(), to_proxy.clone());
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            Box::pin(tunnel.call(url).map_err(BoxError::from))
        };
        let failed = move |source| BoxError::from(ProxyError { proxy: address, source });
        Box::pin(
            connecting
                .map_ok(move |inner| Stream { inner, needs_full_url })
                .map_err(failed),
        )
    }
}

/// A stream that tells the client whether requests need their full URL.
#[derive(Debug)]
pub(super) struct Stream {
    inner: MaybeHttpsStream<TokioIo<TcpStream>>,
    needs_full_url: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        self.inner.connected().proxy(self.needs_full_url)
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
