//! Framing, limits, streaming, WebSockets, TLS and HTTP/2.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::server::conn::http2 as server;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
use shoal_proto::model::{HostRecord, RouteKey, RouteRecord, ServiceRecord};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

use crate::fixture::{Proxy, assert_has, get};

const UPGRADE: &str = "Connection: keep-alive, Upgrade\nUpgrade: websocket\n";

/// Gives `shop.test` a new certificate for `name`, and returns roots with only that one.
async fn renew(proxy: &mut Proxy, name: &str) -> RootCertStore {
    let new = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let record = HostRecord {
        pem: (new.signing_key.serialize_pem() + &new.cert.pem()).into_bytes().into(),
        ..HostRecord::default()
    };
    proxy
        .set(
            RouteKey::Host("shop.test".to_owned()),
            RouteRecord::Host(Arc::new(record)),
        )
        .await;
    let mut roots = RootCertStore::empty();
    roots.add(new.cert.der().clone()).unwrap();
    roots
}

/// Gives `shop.test` a new certificate, and connects as a client that trusts only that one.
async fn renew_and_connect(proxy: &mut Proxy) -> SendRequest<Full<Bytes>> {
    renew_and_connect_as(proxy, "shop.test").await.unwrap()
}

/// An address as the name means no SNI.
async fn renew_and_connect_as<B>(proxy: &mut Proxy, name: &'static str) -> std::io::Result<SendRequest<B>>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    renew_and_connect_with(proxy, name, &rustls::version::TLS13).await
}

async fn renew_and_connect_with<B>(
    proxy: &mut Proxy,
    name: &'static str,
    version: &'static SupportedProtocolVersion,
) -> std::io::Result<SendRequest<B>>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let roots = renew(proxy, name).await;
    let mut config = ClientConfig::builder_with_provider(shoal_tls::provider().into())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec!["h2".into()];
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name.try_into().unwrap(), TcpStream::connect(proxy.https).await.unwrap());
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream.await?))
        .await
        .unwrap();
    tokio::spawn(connection);
    Ok(sender)
}

#[tokio::test]
async fn a_handshake_uses_the_clients_first_group_and_needs_no_retry() {
    let mut proxy = Proxy::start("shop.test").await;
    let roots = renew(&mut proxy, "shop.test").await;
    for groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ] {
        let expected = groups[0].name();
        let mut provider = shoal_tls::provider();
        provider.kx_groups = groups;
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let socket = TcpStream::connect(proxy.https).await.unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector
            .connect("shop.test".try_into().unwrap(), socket)
            .await
            .unwrap();
        let (_, session) = stream.get_ref();
        assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), expected);
        assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test]
async fn ambiguous_requests_are_refused_and_end_the_connection() {
    let proxy = Proxy::start("http://shop.test/a").await;
    for headers in [
        "Content-Length: 5\nTransfer-Encoding: chunked\n",
        "Transfer-Encoding: chunked\ncontent-LENGTH: 5\n",
        "Content-Length: 1\nContent-Length: 2\n",
        "Content-Length: +1\n",
        "Transfer-Encoding: gzip, chunked\n",
        "Transfer-Encoding : chunked\n",
        "A: b\n c\n",
        "Host: other.test\n",
    ] {
        let mut client = proxy.send(&get("/", "")).await;
        client.read_until("\n\n404 Not Found\n").await;
        client
            .write(&format!("{}0\n\n{}", get("/a", headers), get("/", "")))
            .await;
        client.response(400).await;
        assert!(!client.rest().await.contains("404"), "{headers}");
    }
    for request in [
        "GET /a HTTP/1.1\n\n",
        "GET /a HTTP/1.1\nHost: shop.test:1@evil.test\n\n",
        "CONNECT shop.test:22 HTTP/1.1\n\n",
    ] {
        proxy.answered(request, 400).await;
    }
}

#[tokio::test]
async fn headers_are_bounded_in_size_and_time() {
    let proxy = Proxy::start("http://shop.test").await;
    proxy
        .answered(&get("/", &format!("A: {}\n", "a".repeat(70_000))), 431)
        .await;
    assert_eq!(proxy.send("GET / HTTP/1.1\nHost: shop.test\n").await.rest().await, "");
}

#[tokio::test]
async fn bodies_stream_in_both_directions_and_a_cut_stays_visible() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut client = proxy
        .send("POST / HTTP/1.1\nHost: shop.test\nTransfer-Encoding: chunked\n\n2\nup\n")
        .await;
    let (_, mut task) = proxy.accept().await;
    task.read_until("up\n").await;
    task.write("HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n4\ndown\n")
        .await;
    client.read_until("down\n").await;
    client.write("4\nmore\n0\n\n").await;
    task.read_until("more\n0\n\n").await;
    drop(task);
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn a_websocket_outlasts_route_changes_and_renewals() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut client = proxy.send(&get("/", UPGRADE)).await;
    let (_, mut task) = proxy.accept().await;
    assert_has(&task.head().await, "Upgrade: websocket\n");
    task.write(&format!("HTTP/1.1 101 Switching Protocols\n{UPGRADE}\nhello\n"))
        .await;
    client.response(101).await;
    proxy.set_service(1, "shop.test/other sticky=true", &[2]).await;
    renew_and_connect(&mut proxy).await;
    client.write("ping\n").await;
    assert_eq!(task.read_until("\n").await, "ping\n");
    drop(task);
    assert_eq!(client.rest().await, "hello\r\n");
}

#[tokio::test]
async fn other_protocols_are_upgraded_to_as_well() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut client = proxy
        .send("POST /ts2021 HTTP/1.1\nHost: shop.test\nConnection: upgrade\nUpgrade: h2c, control/2, control/1\n\n")
        .await;
    let (_, mut task) = proxy.accept().await;
    assert_has(&task.head().await, "Upgrade: control/2, control/1\n");
    task.write("HTTP/1.1 101 Switching Protocols\nConnection: upgrade\nUpgrade: control/1\n\n")
        .await;
    assert_has(&client.response(101).await, "Upgrade: control/1\n");
    client.write("GET /?\"a\" HTTP/1.1\n").await;
    assert_eq!(task.read_until("\n").await, "GET /?\"a\" HTTP/1.1\n");
}

#[tokio::test]
async fn nothing_else_opens_a_tunnel() {
    let mut proxy = Proxy::start("http://shop.test/a").await;
    let mut client = proxy.send(&get("/a", UPGRADE)).await;
    proxy.accept().await.1.answer().await;
    client.response(204).await;
    client.write(&get("/hidden", "")).await;
    client.response(404).await;
    let mut client = proxy
        .send(&get("/a", "Connection: Upgrade\nUpgrade: H2C, HTTP/2.0, TLS/1.2\n"))
        .await;
    let (_, mut task) = proxy.accept().await;
    assert!(!task.head().await.contains("Upgrade"));
    task.write("HTTP/1.1 101 Switching Protocols\n\n").await;
    client.response(502).await;
}

#[tokio::test]
async fn http2_requests_go_by_their_authority_and_outlast_a_renewal() {
    let mut proxy = Proxy::start("shop.test").await;
    proxy.set_service(2, "other.test", &[2]).await;
    let mut client = renew_and_connect(&mut proxy).await;
    renew_and_connect(&mut proxy).await;
    let response = client.send_request(
        Request::get("https://other.test/a")
            .header("cookie", "a=1")
            .header("cookie", "b=2")
            .body(Full::default())
            .unwrap(),
    );
    let (number, task) = proxy.accept().await;
    let head = task.answer().await;
    for line in [
        "GET /a HTTP/1.1\n",
        "\nHost: other.test\n",
        "Cookie: a=1; b=2\n",
        "Proto: https\n",
    ] {
        assert_has(&head, line);
    }
    assert!(!head.contains("chunked"), "{head}");
    assert_eq!((number, response.await.unwrap().status().as_u16()), (2, 204));
}

#[tokio::test]
async fn grpc_trailers_pass() {
    let mut proxy = Proxy::start("shop.test h2c=true").await;
    let mut client = renew_and_connect(&mut proxy).await;
    let response = client.send_request(
        Request::post("https://shop.test/Echo")
            .header("te", "trailers")
            .body("hello".into())
            .unwrap(),
    );
    let echo = service_fn(async |request: Request<Incoming>| {
        assert_eq!(request.headers()["te"], "trailers");
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        Ok::<_, Infallible>(Response::new(
            request.into_body().with_trailers(async { Some(Ok(trailers)) }),
        ))
    });
    tokio::spawn(
        server::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(proxy.accept().await.1.0), echo),
    );
    let body = response.await.unwrap().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(body.to_bytes(), "hello");
}

#[tokio::test]
async fn paused_downloads_do_not_block_an_http2_task() {
    let mut proxy = Proxy::start("http://shop.test h2c=true").await;
    let download = Bytes::from(vec![0; 64 << 20]);
    let mut paused = Vec::new();
    for _ in 0..6 {
        let mut client = proxy.send(&get("/", "")).await;
        let download = download.clone();
        let service =
            service_fn(move |_| std::future::ready(Ok::<_, Infallible>(Response::new(Full::new(download.clone())))));
        let stream = TokioIo::new(proxy.accept().await.1.0);
        tokio::spawn(
            server::Builder::new(TokioExecutor::new())
                .max_concurrent_streams(1)
                .serve_connection(stream, service),
        );
        client.response(200).await;
        client.0.read_exact(&mut [0; 1000]).await.unwrap();
        paused.push(client);
    }
}

#[tokio::test]
async fn a_stalled_upload_does_not_block_the_other_streams_of_its_connection() {
    let mut proxy = Proxy::start("shop.test").await;
    let asleep = ServiceRecord {
        is_measured: true,
        can_sleep: true,
        ..proxy.record(2, "shop.test/asleep", &[])
    };
    proxy.put(2, asleep).await;
    let mut client = renew_and_connect(&mut proxy).await;
    let _stalled = client.send_request(
        Request::post("https://shop.test/asleep")
            .body(vec![0; 2 << 20].into())
            .unwrap(),
    );
    proxy.channel.next_tag().await.unwrap();
    let upload = "a".repeat(2 << 20) + "end\n";
    let _response = client.send_request(Request::post("https://shop.test/").body(upload.into()).unwrap());
    proxy.accept().await.1.read_until("end\n").await;
}

#[tokio::test]
async fn a_client_that_sends_its_whole_body_first_learns_why_it_was_refused() {
    const SIZE: usize = 30 << 20;
    let mut proxy = Proxy::start("shop.test,http://other.test max-body=1M").await;
    for (host, status) in [("other.test", 413), ("shop.test", 308), ("none.test", 404)] {
        let mut client = proxy
            .send(&format!("POST / HTTP/1.1\nHost: {host}\nContent-Length: {SIZE}\n\n"))
            .await;
        client.0.write_all(&vec![0; SIZE]).await.unwrap();
        client.response(status).await;
    }
    let waiting = format!("POST / HTTP/1.1\nHost: other.test\nExpect: 100-continue\nContent-Length: {SIZE}\n\n");
    assert_has(&proxy.answered(&waiting, 413).await, "Connection: close\n");

    // A reset of the stream would drop the body before its last frame.
    let (sender, is_sent) = oneshot::channel();
    let last = Box::pin(async { sender.send(()).ok().and(None) });
    let body = Full::new(Bytes::from(vec![0; 4 << 20])).with_trailers(last);
    let request = Request::post("https://shop.test/")
        .header("content-length", 4 << 20)
        .body(body)
        .unwrap();
    let mut client = renew_and_connect_as(&mut proxy, "shop.test").await.unwrap();
    let response = client.send_request(request).await.unwrap();
    assert_eq!(response.status(), 413);
    is_sent.await.unwrap();
}

#[tokio::test]
async fn a_load_balancer_needs_no_host_name() {
    let mut proxy = Proxy::start("shop.test").await;
    proxy.answered("GET /.well-known/shoal-health HTTP/1.0\n\n", 200).await;
    proxy
        .answered("HEAD /.well-known/shoal-health HTTP/1.1\nHost: [::1]\n\n", 200)
        .await;
    renew_and_connect_as::<Full<Bytes>>(&mut proxy, "127.0.0.1")
        .await
        .unwrap_err();
    proxy.configure("trusted=127.0.0.1").await;
    let mut client = renew_and_connect_as::<Full<Bytes>>(&mut proxy, "127.0.0.1")
        .await
        .unwrap();
    let response = client.send_request(Request::get("https://shop.test/").body(Full::default()).unwrap());
    proxy.accept().await.1.answer().await;
    assert_eq!(response.await.unwrap().status(), 204);
}

#[tokio::test]
async fn quotes_are_escaped_in_a_target_and_never_in_a_body() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut client = proxy.send("").await;
    for _ in 0..2 {
        client
            .write("POST /<\"`?x={\"a\":`1`}>1 HTTP/1.1\nHost: shop.test\nA: \"<\nContent-Length: 4\n\n\"<\n")
            .await;
        let (_, mut task) = proxy.accept().await;
        let request = task.read_until("\n\n\"<\n").await;
        assert_has(&request, "POST /%3C\"%60?x={%22a%22:`1`}%3E1 HTTP/1.1\n");
        assert_has(&request, "A: \"<\n");
        task.write("HTTP/1.0 204 No Content\n\n").await;
        client.response(204).await;
    }
    // The response ends before this body begins.
    client
        .write("POST / HTTP/1.1\nHost: shop.test\nContent-Length: 18\n\n")
        .await;
    let (_, mut task) = proxy.accept().await;
    task.head().await;
    task.write("HTTP/1.1 204 No Content\n\n").await;
    client.response(204).await;
    client.write("GET /?\" HTTP/1.1\n").await;
    assert_eq!(task.read_until("\n").await, "GET /?\" HTTP/1.1\n");
}

#[tokio::test]
async fn a_route_can_require_tls_13() {
    let mut proxy = Proxy::start("shop.test,shop.test/new min-tls@/new=1.3 redirect-to=https://b.test").await;
    for (version, path, status) in [
        (&rustls::version::TLS12, "/", 302),
        (&rustls::version::TLS12, "/new", 403),
        (&rustls::version::TLS13, "/new", 302),
    ] {
        let mut client: SendRequest<Full<Bytes>> =
            renew_and_connect_with(&mut proxy, "shop.test", version).await.unwrap();
        let request = Request::get(format!("https://shop.test{path}")).body(Full::default());
        let response = client.send_request(request.unwrap()).await.unwrap();
        assert_eq!(response.status().as_u16(), status, "{version:?} {path}");
    }
}
