//! Matching, the options of routes, and what a task learns about the client.

use std::sync::Arc;

use shoal_proto::model::{HostRecord, RouteKey, RouteRecord};
use shoal_proxy::control::ProxyRequest;
use tokio::io::AsyncWriteExt;

use crate::fixture::{Proxy, assert_has, get};

#[tokio::test]
async fn the_longest_path_wins_however_it_is_spelled() {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy
        .set_service(2, "http://shop.test/admin allow=10.0.0.0/8", &[2])
        .await;
    for path in [
        "/admin",
        "/admin/x",
        "//admin",
        "/x/../admin",
        "/%61dmin",
        "/x/%2E%2e/admin?a",
        "http://SHOP.test.:80/admin",
    ] {
        proxy.answered(&get(path, "X-Forwarded-For: 10.0.0.1\n"), 403).await;
    }
    for path in [
        "/admin%2fx",
        "/x/..;/admin",
        "/admin;a",
        "/x\\..\\admin",
        "/admin%2f..%2fx",
        "/\\x/admin",
    ] {
        proxy.answered(&get(path, ""), 400).await;
    }
    assert_has(
        &proxy.forwarded(&get("/admin/../admins/a%2Fb?x=/../", "")).await,
        "GET /admins/a%2Fb?x=/../ HTTP/1.1\n",
    );
}

#[tokio::test]
async fn a_task_gets_the_clients_spelling_unless_that_could_be_another_routes() {
    let mut proxy = Proxy::start("http://shop.test").await;
    assert_has(&proxy.forwarded(&get("/a//../../etc", "")).await, "GET /etc ");
    proxy
        .set_service(
            2,
            "http://shop.test/admin,http://shop.test/@staff,http://shop.test/api/admin basic-auth=users",
            &[2],
        )
        .await;
    proxy
        .set_service(3, "http://shop.test/api strip-prefix=true", &[1])
        .await;
    for (sent, received) in [
        ("/bucket//a%7Eb/./100%", "/bucket//a%7Eb/./100%"),
        ("/api/fetch/https://example.com/", "/fetch/https://example.com/"),
        ("/admin/../x", "/x"),
        ("/admin/%2e%2E/x", "/x"),
        ("/a/../admin//../x", "/x"),
        ("//x/admin", "/x/admin"),
        ("/api//x/admin", "/x/admin"),
        ("/%61pi/x", "/x"),
        ("/./api", "/"),
    ] {
        assert_has(&proxy.forwarded(&get(sent, "")).await, &format!("GET {received} "));
    }
    proxy.answered(&get("/api//admin", ""), 401).await;
    proxy.answered(&get("/%40staff", ""), 400).await;
}

#[tokio::test]
async fn a_wildcard_covers_one_label_and_errors_reveal_nothing() {
    let mut proxy = Proxy::start("http://*.test").await;
    assert_has(&proxy.forwarded(&get("/", "")).await, "\nHost: shop.test\n");
    let page = proxy.send("GET / HTTP/1.0\nHost: a.shop.test\n\n").await.rest().await;
    assert!(
        page.ends_with("\r\n\r\n404 Not Found\n") && !page.to_lowercase().contains("sho"),
        "{page}"
    );
}

#[tokio::test]
async fn the_prefix_is_stripped() {
    let mut proxy = Proxy::start("http://shop.test/api strip-prefix=true").await;
    for (path, line) in [("/api?a=1", "GET /?a=1 "), ("/api/v1/", "GET /v1/ ")] {
        let head = proxy.forwarded(&get(path, "")).await;
        assert_has(&head, line);
        assert_has(&head, "X-Forwarded-Prefix: /api\n");
    }
    proxy.answered(&get("/", ""), 404).await;
}

#[tokio::test]
async fn redirects_keep_the_target_and_come_after_challenges() {
    let mut proxy = Proxy::start("shop.test basic-auth=users").await;
    assert_has(
        &proxy.answered(&get("/a?b", "X-Forwarded-Proto: https\n"), 308).await,
        "Location: https://shop.test/a?b\n",
    );
    proxy.set_service(1, "shop.test redirect=www.shop.test", &[]).await;
    proxy.configure("https-port=8443").await;
    assert_has(
        &proxy.answered(&get("//evil.test", ""), 308).await,
        "Location: https://www.shop.test:8443//evil.test\n",
    );
    let challenge = get(
        "/.well-known/acme-challenge/0123456789abcdefghijkl",
        "Connection: close\n",
    );
    proxy.answered(&challenge, 308).await;
    let record = HostRecord {
        thumbprint: Some("print".to_owned()),
        ..HostRecord::default()
    };
    proxy
        .set(
            RouteKey::Host("shop.test".to_owned()),
            RouteRecord::Host(Arc::new(record)),
        )
        .await;
    assert!(
        proxy
            .send(&challenge)
            .await
            .rest()
            .await
            .ends_with("\n0123456789abcdefghijkl.print")
    );
}

#[tokio::test]
async fn only_the_right_password_is_admitted_and_the_task_does_not_get_it() {
    use base64::Engine;
    let mut proxy = Proxy::start("http://shop.test basic-auth=users").await;
    let request = |credentials| {
        get(
            "/",
            &format!(
                "Authorization: Basic {}\n",
                base64::prelude::BASE64_STANDARD.encode(credentials)
            ),
        )
    };
    assert_has(&proxy.answered(&get("/", ""), 401).await, "Basic realm=");
    for wrong in ["ann:wrong", "bob:secret", "ann", ":"] {
        assert!(!proxy.forwarded(&request("ann:secret")).await.contains("Authorization"));
        proxy.answered(&request(wrong), 401).await;
    }
}

#[tokio::test]
async fn a_body_over_the_limit_never_reaches_the_task_whole() {
    let mut proxy = Proxy::start("http://shop.test max-body=4").await;
    proxy
        .answered("POST / HTTP/1.1\nHost: shop.test\nContent-Length: 5\n\n", 413)
        .await;
    let mut client = proxy
        .send("POST / HTTP/1.1\nHost: shop.test\nTransfer-Encoding: chunked\n\n4\nabcd\n")
        .await;
    let (_, mut task) = proxy.accept().await;
    task.read_until("abcd\n").await;
    client.write("1\ne\n0\n\n").await;
    client.response(413).await;
    assert_eq!(task.rest().await, "");
}

#[tokio::test]
async fn only_trusted_peers_state_the_clients_address() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let request = get(
        "/",
        "X-Forwarded-For: 6.6.6.6, 2001:db8::1, 10.0.0.1\nX_Forwarded_For: 6.6.6.6\nX.Forwarded.For: 6.6.6.6\nX-Forwarded-For_: 6.6.6.6\nForwarded: for=6.6.6.6\nX-Real-IP: 6.6.6.6\nX-Forwarded-Proto: https\nConnection: hop, x-forwarded-for\nHop: 6.6.6.6\n",
    );
    for (settings, client, scheme) in [
        ("", "127.0.0.1", "http"),
        ("trusted=127.0.0.1,10.0.0.0/8", "2001:db8::1", "https"),
    ] {
        proxy.configure(settings).await;
        let head = proxy.forwarded(&request).await;
        assert_has(&head, &format!("X-Forwarded-For: {client}\n"));
        assert_has(&head, &format!("X-Forwarded-Proto: {scheme}\n"));
        assert_has(&head, &format!("X-Real-Ip: {client}\n"));
        assert!(!head.contains("6.6.6.6"), "{head}");
    }
}

#[tokio::test]
async fn the_forwarding_headers_of_only_trusted_peers_reach_the_task() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let headers = [
        "X-Forwarded-User: ann\n",
        "X-Forwarded-Port: 8443\n",
        "X-Forwarded-Host: www.test\n",
    ];
    for (settings, are_kept) in [("", false), ("trusted=127.0.0.1", true)] {
        proxy.configure(settings).await;
        let head = proxy.forwarded(&get("/", &headers.concat())).await;
        assert_eq!(headers.map(|header| head.contains(header)), [are_kept; 3], "{head}");
    }
    proxy.set_service(1, "shop.test", &[1]).await;
    for scheme in ["wss", "WSS", "HTTPS"] {
        assert_has(
            &proxy
                .forwarded(&get("/", &format!("X-Forwarded-Proto: {scheme}\n")))
                .await,
            "Proto: https\n",
        );
    }
    proxy.answered(&get("/", "X-Forwarded-Proto: ws\n"), 308).await;
}

#[tokio::test]
async fn the_proxy_protocol_is_required_of_trusted_peers_and_refused_from_others() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let request = format!(
        "PROXY TCP4 192.0.2.7 192.0.2.1 1 80\n{}",
        get("/", "X-Forwarded-For: 6.6.6.6\n")
    );
    proxy.configure("protocol=true trusted=10.0.0.1").await;
    proxy.answered(&request, 400).await;
    proxy.configure("protocol=true trusted=127.0.0.1").await;
    assert_has(&proxy.forwarded(&request).await, "X-Forwarded-For: 192.0.2.7\n");
    assert_eq!(proxy.send(&get("/", "")).await.rest().await, "");
    let mut client = proxy.send("").await;
    client
        .0
        .write_all(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\0\0\0\0\0\0\0\0")
        .await
        .unwrap();
    client.write(&get("/", "")).await;
    assert_has(&proxy.accept().await.1.answer().await, "X-Forwarded-For: 192.0.2.8\n");
}

#[tokio::test]
async fn a_load_balancer_without_the_proxy_header_is_reported() {
    async fn reported(proxy: &mut Proxy) -> Option<String> {
        let reply = proxy.channel.call(&ProxyRequest::RouteStats).await.unwrap();
        reply.headerless_peer.map(|peer| peer.to_string())
    }

    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.configure("protocol=true trusted=127.0.0.1").await;
    for _ in 0..3 {
        // A TCP health check sends nothing.
        drop(proxy.send("").await);
        assert_eq!(reported(&mut proxy).await, None);
        proxy.send(&get("/", "")).await.rest().await;
    }
    assert_eq!(reported(&mut proxy).await.unwrap(), "127.0.0.1");
    proxy.configure("trusted=127.0.0.1").await;
    assert_eq!(reported(&mut proxy).await, None);
    proxy.configure("protocol=true trusted=127.0.0.1").await;
    proxy.forwarded(&format!("PROXY UNKNOWN\n{}", get("/", ""))).await;
    assert_eq!(reported(&mut proxy).await, None);
}

#[tokio::test]
async fn requests_are_counted_and_logged_without_their_query() {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.forwarded(&get("/a?token=1", "")).await;
    proxy.set_service(1, "http://shop.test,http://other.test", &[3]).await;
    proxy.answered(&get("/b", ""), 502).await;
    assert_eq!(
        proxy.channel.call(&ProxyRequest::Stats).await.unwrap().routes[0].responses,
        [0, 1, 0, 0, 1]
    );
    let log = proxy.channel.call(&ProxyRequest::Log(0)).await.unwrap().log;
    assert_eq!(
        log.iter()
            .map(|it| format!("{} {} {}", it.url, it.status, it.task))
            .collect::<Vec<_>>(),
        ["http://shop.test/a 204 web.1", "http://shop.test/b 502 web.3"]
    );
    assert_eq!(
        proxy
            .channel
            .call(&ProxyRequest::Log(log[0].sequence))
            .await
            .unwrap()
            .log
            .len(),
        1
    );
}

#[tokio::test]
async fn recent_requests_show_that_a_route_which_has_worked_now_fails() {
    async fn recent(proxy: &mut Proxy) -> [(u64, u64); 2] {
        let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
        [&stats.routes[0], &stats.tasks[0]].map(|traffic| (traffic.recent_errors, traffic.recent_requests))
    }
    let spec = "http://shop.test max-body=1";
    let mut proxy = Proxy::start(spec).await;
    for _ in 0..20 {
        proxy.forwarded(&get("/", "")).await;
    }
    // The slot gets a task that refuses connections.
    let mut record = proxy.record(1, spec, &[3]);
    record
        .backends
        .values_mut()
        .for_each(|backend| backend.name = "web.1".to_owned());
    proxy.put(1, record).await;
    for _ in 0..6 {
        proxy.answered(&get("/", ""), 502).await;
        proxy.answered(&get("/", "Content-Length: 2\n"), 413).await;
    }
    assert_eq!(recent(&mut proxy).await, [(6, 10), (6, 6)]);
    proxy.set_service(1, spec, &[1]).await;
    proxy.forwarded(&get("/", "")).await;
    assert_eq!(recent(&mut proxy).await, [(6, 10), (0, 1)]);
}

#[tokio::test]
async fn a_response_that_is_cut_short_has_failed_unless_it_is_an_event_stream() {
    let mut proxy = Proxy::start("http://shop.test").await;
    for (accept, status) in [("text/event-stream", 200), ("*/*", 200), ("*/*", 500)] {
        let mut client = proxy.send(&get("/", &format!("Accept: {accept}\n"))).await;
        let (_, mut task) = proxy.accept().await;
        task.head().await;
        task.write(&format!("HTTP/1.1 {status} OK\nContent-Length: 100\n\nstart"))
            .await;
        client.response(status).await;
        drop(task);
        assert_eq!(client.rest().await, "start");
    }
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    for traffic in [&stats.routes[0], &stats.tasks[0]] {
        assert_eq!(traffic.truncated, 1);
        assert_eq!((traffic.recent_errors, traffic.recent_requests), (2, 3));
    }
}

#[tokio::test]
async fn a_path_can_match_inside_a_segment_or_only_with_a_slash() {
    let routes = "http://shop.test,http://shop.test/a";
    let mut proxy = Proxy::start(&format!("{routes} match@/a=prefix allow@/a=10.0.0.0/8")).await;
    proxy.answered(&get("/a.php", ""), 403).await;
    proxy.forwarded(&get("/b.php", "")).await;

    let spec = format!("{routes} match@/a=subpaths allow@/=10.0.0.0/8");
    proxy.set_service(1, &spec, &[1]).await;
    proxy.answered(&get("/a", ""), 403).await;
    proxy.forwarded(&get("/a/", "")).await;

    for option in ["strip-prefix@/a=true", "redirect-to@/a=https://b.test/*"] {
        let spec = format!("{routes} match@/a=prefix {option}");
        proxy.set_service(1, &spec, &[1]).await;
        proxy.answered(&get("/a../b", ""), 404).await;
    }
}
