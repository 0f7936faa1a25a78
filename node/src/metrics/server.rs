//! The HTTP server of the metrics endpoint. It has no authentication, so it bounds what a client can make it do: few
//! connections, one request on each, deadlines, and one scrape computed at a time.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::registry::Registry;
use shoal_boxed_async::boxed_async;
use shoal_spawn::{boxed, spawn_blocking};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::format::Format;
use crate::limits::metrics::{
    ACCEPT_RETRY, BIND_RETRY, CONNECTION_TIMEOUT, CONNECTIONS_MAX, HEADER_BYTES_MAX, HEADER_TIMEOUT,
};
use crate::settings::MetricsAddress;

/// Reads the series for one scrape.
#[boxed_async]
pub(super) trait Source: Send + Sync + 'static {
    async fn read(&self) -> Registry;
}

/// Binds the address, and waits for it if the host does not have it yet. Returns `None` if the port is in use. That
/// case is not retried: the port may be dockerd's, and if shoald took it while dockerd restarts, dockerd would fail to
/// start.
pub(super) async fn listen(address: &MetricsAddress) -> Option<TcpListener> {
    let mut is_reported = false;
    loop {
        match bind(address).await {
            Ok(listener) => return Some(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                tracing::error!(
                    "failed to serve metrics on {address}: address already in use, for example by dockerd; choose \
                     another port with --metrics-addr, and restart shoald"
                );
                return None;
            }
            Err(error) if !is_reported => {
                tracing::error!("failed to serve metrics on {address}: {error}; check --metrics-addr; retrying");
                is_reported = true;
            }
            Err(_) => {}
        }
        sleep(BIND_RETRY).await;
    }
}

async fn bind(MetricsAddress { host, port }: &MetricsAddress) -> io::Result<TcpListener> {
    if host.is_empty() {
        // The IPv6 socket also accepts IPv4. The second address is for a kernel without IPv6.
        let any = [
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, *port)),
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, *port)),
        ];
        return TcpListener::bind(&any[..]).await;
    }
    // Like dockerd, use one of a name's addresses, and prefer IPv4.
    let address = lookup_host((host.as_str(), *port))
        .await?
        .min_by_key(SocketAddr::is_ipv6);
    TcpListener::bind(address.ok_or(io::ErrorKind::AddrNotAvailable)?).await
}

/// Serves `GET /metrics`. Dropping the future closes the connections.
pub(super) async fn serve(listener: TcpListener, source: impl Source) {
    let scraper = Arc::new(Mutex::new(Scraper {
        source: Box::new(source),
        last_bytes: 0,
    }));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(boxed(serve_connection(stream, Arc::clone(&scraper))))),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a metrics connection");
                    sleep(ACCEPT_RETRY).await;
                }
            },
        }
    }
}

async fn serve_connection(stream: TcpStream, scraper: Arc<Mutex<Scraper>>) {
    let service = service_fn(move |request| {
        let scraper = Arc::clone(&scraper);
        async move { Ok::<_, Infallible>(respond(request, scraper).await) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.max_buf_size(HEADER_BYTES_MAX).keep_alive(false);
    let outcome = timeout(
        CONNECTION_TIMEOUT,
        builder.serve_connection(TokioIo::new(stream), service),
    )
    .await;
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::debug!(?outcome, "a metrics connection failed");
    }
}

async fn respond(request: Request<Incoming>, scraper: Arc<Mutex<Scraper>>) -> Response<Full<Bytes>> {
    const PLAIN: &str = "text/plain; charset=utf-8";
    if request.uri().path() != "/metrics" {
        return response(
            StatusCode::NOT_FOUND,
            PLAIN,
            "404 page not found: metrics are at /metrics\n",
        );
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut refusal = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "method not allowed: use GET\n");
        refusal
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }
    let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok());
    let format = Format::negotiate(accept.unwrap_or_default());
    // The task keeps the lock even if this client disconnects, so that scrapes never overlap.
    let mut scraper = scraper.lock_owned().await;
    match shoal_spawn::spawn(async move { scraper.scrape(format).await }).await {
        Ok(Some(body)) => response(StatusCode::OK, format.content_type(), body),
        _ => response(
            StatusCode::INTERNAL_SERVER_ERROR,
            PLAIN,
            "failed to collect metrics: see the daemon's log\n",
        ),
    }
}

fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

struct Scraper {
    source: Box<dyn Source>,
    /// The size of the previous response. A thousand containers take megabytes, which are slow to reallocate.
    last_bytes: usize,
}

impl Scraper {
    async fn scrape(&mut self, format: Format) -> Option<String> {
        let registry = self.source.read().await;
        let mut body = String::with_capacity(self.last_bytes + self.last_bytes / 8);
        let encoded = spawn_blocking(move || format.encode(&registry, &mut body).map(|()| body))
            .await
            .ok()?;
        let body = encoded
            .inspect_err(|error| tracing::error!(%error, "failed to encode metrics"))
            .ok()?;
        self.last_bytes = body.len();
        Some(body)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use prometheus_client::metrics::gauge::ConstGauge;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Reports how many reads were in progress together with this one.
    #[derive(Default)]
    struct Overlap(AtomicUsize);

    #[boxed_async]
    impl Source for Overlap {
        async fn read(&self) -> Registry {
            self.0.fetch_add(1, Ordering::SeqCst);
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            let reads = self.0.fetch_sub(1, Ordering::SeqCst) as u64;
            let mut registry = Registry::default();
            registry.register("reads", "Reads in progress", ConstGauge::new(reads));
            registry
        }
    }

    fn loopback(port: u16) -> MetricsAddress {
        MetricsAddress {
            host: "127.0.0.1".to_owned(),
            port,
        }
    }

    async fn start() -> SocketAddr {
        let listener = listen(&loopback(0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Overlap::default()));
        address
    }

    /// Returns everything that the server sends until it closes the connection.
    async fn request(address: SocketAddr, line: &str, accept: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut response = String::new();
        stream
            .write_all(format!("{line} HTTP/1.1\r\nHost: a\r\nAccept: {accept}\r\n\r\n").as_bytes())
            .await
            .unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn serves_only_metrics_in_the_negotiated_format() {
        let address = start().await;
        let text = request(address, "GET /metrics?x=1", "*/*").await;
        assert!(
            text.contains("text/plain; version=0.0.4") && text.ends_with("\nreads 1\n"),
            "{text}"
        );
        let open = request(address, "GET /metrics", "application/openmetrics-text").await;
        assert!(
            open.contains("application/openmetrics-text") && open.ends_with("\nreads 1\n# EOF\n"),
            "{open}"
        );
        for (line, status) in [
            ("HEAD /metrics", 200),
            ("GET /", 404),
            ("GET /metrics/a", 404),
            ("POST /metrics", 405),
        ] {
            let response = request(address, line, "*/*").await;
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status} ")) && !response.contains("reads"),
                "{response}"
            );
        }
    }

    #[tokio::test]
    async fn clients_beyond_the_limit_wait_and_scrapes_do_not_overlap() {
        let address = start().await;
        let requests = (0..2 * CONNECTIONS_MAX).map(|_| request(address, "GET /metrics", "*/*"));
        for response in futures_util::future::join_all(requests).await {
            assert!(response.ends_with("\nreads 1\n"), "{response}");
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_left_to_its_owner() {
        let owner = listen(&loopback(0)).await.unwrap();
        assert!(listen(&loopback(owner.local_addr().unwrap().port())).await.is_none());
    }
}
