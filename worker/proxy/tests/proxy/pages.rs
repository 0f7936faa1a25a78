//! Error pages and paused hosts.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_proto::model::{HostPause, HostRecord, ProxySettings, RouteKey, RouteRecord, ServiceRecord};
use shoal_proxy::control::ProxyRequest;
use tokio::net::TcpStream;

use crate::fixture::{Proxy, assert_has, get};

const BROWSER: &str = "Accept: text/html,application/xhtml+xml,*/*;q=0.8\n";

async fn page(proxy: &Proxy, path: &str, headers: &str) -> String {
    proxy
        .send(&get(path, &format!("{headers}Connection: close\n")))
        .await
        .rest()
        .await
}

async fn set_pause(proxy: &mut Proxy, pause: Option<HostPause>) {
    let record = HostRecord {
        pause,
        thumbprint: Some("print".to_owned()),
        ..HostRecord::default()
    };
    proxy
        .set(
            RouteKey::Host("shop.test".to_owned()),
            RouteRecord::Host(Arc::new(record)),
        )
        .await;
}

#[tokio::test]
async fn only_clients_that_ask_for_html_get_a_page() {
    let proxy = Proxy::start("http://shop.test/a basic-auth=users").await;
    assert!(
        page(&proxy, "/", "Accept: */*\n")
            .await
            .ends_with("\r\n\r\n404 Not Found\n")
    );
    let html = page(&proxy, "/a", BROWSER).await;
    for part in ["Content-Type: text/html", "Basic realm=", "<h1>401</h1>", "a password"] {
        assert_has(&html, part);
    }
}

#[tokio::test]
async fn the_users_page_replaces_only_the_proxys_own_errors() {
    let mut proxy = Proxy::start("http://other.test").await;
    let settings = ProxySettings {
        error_page: Some("swarm {{status}}".to_owned()),
        ..ProxySettings::default()
    };
    proxy
        .set(RouteKey::Settings, RouteRecord::Settings(Arc::new(settings)))
        .await;
    let routes = "http://shop.test/own,http://shop.test/default,http://shop.test/off";
    let record = proxy.record(
        2,
        &format!("{routes} error-page@/own=page error-page@/default=x max-body=1"),
        &[1],
    );
    let configs = [("page".to_owned(), "{{status}}: {{message}}".to_owned())].into();
    proxy.put(2, ServiceRecord { configs, ..record }).await;
    let too_large = format!("{BROWSER}Content-Length: 2\n");
    for (path, end) in [
        ("/own", "\n413: The upload is too large."),
        ("/default", "\nswarm 413"),
        ("/off", "</p>\n"),
        ("/", "\nswarm 404"),
    ] {
        let page = page(&proxy, path, &too_large).await;
        assert!(page.ends_with(end), "{page}");
    }
    let mut client = proxy.send(&get("/own", BROWSER)).await;
    let (_, mut task) = proxy.accept().await;
    task.head().await;
    task.write("HTTP/1.0 503 Busy\nContent-Length: 4\n\n{}\n").await;
    client.read_until("\n\n{}\n").await;
}

#[tokio::test]
async fn the_proxys_answer_to_head_has_no_body_in_http2() {
    let proxy = Proxy::start("shop.test").await;
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (mut sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = hyper::Request::head("http://shop.test/")
        .body(Empty::<Bytes>::new())
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 308);
    assert_eq!(response.collect().await.unwrap().to_bytes(), "");
}

#[tokio::test]
async fn a_paused_host_shows_its_message_as_text_and_counts_no_errors() {
    let mut proxy = Proxy::start("http://shop.test/a response-header.A=b").await;
    proxy
        .set_service(2, "http://shop.test/private allow=10.0.0.0/8", &[2])
        .await;
    set_pause(
        &mut proxy,
        Some(HostPause {
            message: "<b>Back & {{status}}".to_owned(),
            hold: Duration::ZERO,
        }),
    )
    .await;
    let html = page(&proxy, "/a", BROWSER).await;
    for part in ["HTTP/1.1 503", "\nA: b\r", "<p>&lt;b&gt;Back &amp; {{status}}</p>"] {
        assert_has(&html, part);
    }
    assert!(
        page(&proxy, "/", "")
            .await
            .ends_with("\n503 Service Unavailable\n<b>Back & {{status}}\n")
    );
    assert!(
        proxy
            .channel
            .call(&ProxyRequest::Stats)
            .await
            .unwrap()
            .routes
            .is_empty()
    );
    proxy.answered(&get("/private", ""), 403).await;
    proxy
        .answered(&get("/.well-known/acme-challenge/0123456789abcdefghijkl", ""), 200)
        .await;
    set_pause(&mut proxy, None).await;
    proxy.forwarded(&get("/a", "")).await;
}

#[tokio::test]
async fn a_held_request_takes_the_routes_as_they_are_after_the_pause() {
    let mut proxy = Proxy::start("http://shop.test").await;
    set_pause(
        &mut proxy,
        Some(HostPause {
            hold: Duration::from_millis(10),
            ..HostPause::default()
        }),
    )
    .await;
    assert_has(&page(&proxy, "/", "").await, "down for maintenance");

    set_pause(
        &mut proxy,
        Some(HostPause {
            hold: Duration::from_secs(300),
            ..HostPause::default()
        }),
    )
    .await;
    let mut client = proxy
        .send("POST /a/b?c HTTP/1.1\nHost: shop.test\nContent-Length: 4\n\nab\n")
        .await;
    // The proxy has one thread, so it has read the first request by the time it answers this one.
    proxy.answered("GET / HTTP/1.1\nHost: other.test\n\n", 404).await;
    proxy.set_service(1, "http://shop.test/a strip-prefix=true", &[2]).await;
    set_pause(&mut proxy, None).await;
    let (number, mut task) = proxy.accept().await;
    assert_eq!(number, 2);
    assert_has(&task.read_until("\n\nab\n").await, "POST /b?c ");
    task.write("HTTP/1.0 204 No Content\n\n").await;
    client.response(204).await;
}
