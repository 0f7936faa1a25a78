//! Options that differ by route: headers, redirects, prefixes, rate limits and the timeout.

use std::sync::Arc;

use shoal_proto::model::ServiceRecord;
use shoal_proxy::control::ProxyRequest;

use crate::fixture::{Proxy, assert_has, get};

#[tokio::test]
async fn request_headers_replace_the_clients_in_every_spelling() {
    let options = "request-header.X-Tier=gold request-header.Cookie= request-header.X-Forwarded-Proto@/a=https";
    let mut proxy = Proxy::start(&format!("http://shop.test,http://shop.test/a {options}")).await;
    let forged = "X-Tier: forged\nX_Tier: forged\nx.tier: forged\nCookie: forged\nConnection: x-tier\nX-Tiers: kept\n";
    for (path, scheme) in [("/", "http"), ("/a/b", "https")] {
        let head = proxy.forwarded(&get(path, forged)).await;
        for line in [
            "X-Tier: gold\n",
            "X-Tiers: kept\n",
            &format!("X-Forwarded-Proto: {scheme}\n"),
        ] {
            assert_has(&head, line);
        }
        assert!(!head.contains("forged"), "{head}");
    }
}

#[tokio::test]
async fn headers_and_redirects_may_have_text_that_is_not_ascii() {
    let mut proxy = Proxy::start("http://shop.test request-header.X-City=Köln").await;
    assert_has(&proxy.forwarded(&get("/", "")).await, "X-City: Köln\n");
    proxy.set_service(1, "shop.test", &[]).await;
    assert_has(
        &proxy.answered(&get("/a?city=Köln", ""), 308).await,
        "Location: https://shop.test/a?city=Köln\n",
    );
}

#[tokio::test]
async fn response_headers_apply_to_the_tasks_responses_and_to_the_proxys() {
    let options = "security-headers=true response-header.Server= response-header.Referrer-Policy= response-header.A=b";
    let mut proxy = Proxy::start(&format!("shop.test {options} max-body=1")).await;
    proxy.configure("trusted=127.0.0.1").await;
    let secure = "X-Forwarded-Proto: https\n";
    let mut client = proxy.send(&get("/", secure)).await;
    let (_, mut task) = proxy.accept().await;
    task.head().await;
    task.write("HTTP/1.0 204 No Content\nServer: php\nA: 1\nA: 2\nX-Frame-Options: DENY\n\n")
        .await;
    let head = client.response(204).await;
    for line in [
        "\nA: b\n",
        "X-Frame-Options: DENY\n",
        "nosniff\n",
        "Strict-Transport-Security: max-age=31536000\n",
    ] {
        assert_has(&head, line);
    }
    for part in ["Server", "Referrer-Policy", "A: 1", "A: 2", "SAMEORIGIN"] {
        assert!(!head.contains(part), "{head}");
    }
    let refusal = proxy
        .answered(&get("/", &format!("{secure}Content-Length: 2\n")), 413)
        .await;
    assert_has(&refusal, "Strict-Transport-Security");
    let over_http = proxy.answered(&get("/", ""), 308).await;
    assert_has(&over_http, "\nA: b\n");
    assert!(!over_http.contains("Strict"), "{over_http}");
}

#[tokio::test]
async fn redirects_need_no_task_and_never_take_the_host_from_the_request() {
    let mut proxy = Proxy::start("http://other.test").await;
    let routes = "http://shop.test/a,http://shop.test/b,http://shop.test/c,http://shop.test/d";
    let options = "redirect-to@/a=https://new.test/x/* redirect-to@/b=/dav/?v=1#top redirect-to=/* basic-auth=users";
    proxy.set_service(2, &format!("{routes} {options}"), &[]).await;
    for (path, location) in [
        ("/a", "https://new.test/x"),
        ("/a/1/?q=2", "https://new.test/x/1/?q=2"),
        ("/b/1?q=2", "/dav/?v=1&q=2#top"),
        ("/c", "/"),
        ("/c//evil.test", "/evil.test"),
    ] {
        assert_has(
            &proxy.answered(&get(path, ""), 302).await,
            &format!("Location: {location}\n"),
        );
    }
    proxy.answered(&get("/c/\\evil.test", ""), 400).await;
    proxy.answered("POST /a HTTP/1.1\nHost: shop.test\n\n", 307).await;

    let mut record = proxy.record(2, "http://shop.test redirect-to=/x", &[]);
    let middleware = Arc::make_mut(&mut record.overrides[0]).middleware.as_mut().unwrap();
    middleware.redirect_to.as_mut().unwrap().status = 301;
    proxy.put(2, record).await;
    proxy.answered("HEAD / HTTP/1.1\nHost: shop.test\n\n", 301).await;
    proxy.answered("PROPFIND / HTTP/1.1\nHost: shop.test\n\n", 308).await;
}

#[tokio::test]
async fn a_prefix_is_replaced_and_no_path_climbs_out_of_it() {
    let mut proxy = Proxy::start("http://shop.test replace-prefix=/site").await;
    for (sent, received) in [
        ("/?a", "/site/?a"),
        ("/a//b%2Fc", "/site/a//b%2Fc"),
        ("/a/../b", "/site/b"),
    ] {
        assert_has(&proxy.forwarded(&get(sent, "")).await, &format!("GET {received} "));
    }
    for path in ["/..%2fsecret", "/..;/secret", "/%2e%2e%5csecret", "/%252e%252e/secret"] {
        proxy.answered(&get(path, ""), 400).await;
    }
    let routes = "http://shop.test/a,http://shop.test/b";
    proxy
        .set_service(1, &format!("{routes} replace-prefix=/v1 strip-prefix@/b=true"), &[1])
        .await;
    let head = proxy.forwarded(&get("/a", "X-Forwarded-Prefix: /forged\n")).await;
    assert!(head.starts_with("GET /v1 ") && !head.contains("Prefix"), "{head}");
    let head = proxy.forwarded(&get("/b/x", "")).await;
    assert!(
        head.starts_with("GET /v1/x ") && head.contains("X-Forwarded-Prefix: /b\n"),
        "{head}"
    );
}

#[tokio::test]
async fn no_reading_of_an_open_path_reaches_a_restricted_one_of_the_same_tasks() {
    let mut proxy = Proxy::start("http://shop.test,http://shop.test/admin allow@/admin=10.0.0.0/8").await;
    proxy.answered(&get("/admin", ""), 403).await;
    for path in [
        "/ADMIN",
        "/Admin/users",
        "/admin.",
        "/admin%20",
        "/admin%00/x",
        "/admin%3Bx",
        "/x/..%20/admin",
    ] {
        proxy.answered(&get(path, ""), 400).await;
    }
    for path in ["/", "/admins", "/admin.css", "/x/ADMIN", "/a%20b"] {
        assert_has(&proxy.forwarded(&get(path, "")).await, &format!("GET {path} "));
    }
    proxy
        .set_service(
            1,
            "http://shop.test,http://shop.test/api allow=10.0.0.0/8 allow@/api=off",
            &[1],
        )
        .await;
    proxy.forwarded(&get("/api/a%2Fb", "")).await;
    for (path, status) in [
        ("/API", 403),
        ("/api/%2e%2e/x", 403),
        ("/api/..%3b/x", 400),
        ("/api/%252e%252e/x", 400),
    ] {
        proxy.answered(&get(path, ""), status).await;
    }
}

#[tokio::test]
async fn each_route_has_its_own_users_and_a_missing_file_admits_nobody() {
    let mut proxy = Proxy::start("http://other.test").await;
    let routes = "http://shop.test,http://shop.test/a,http://shop.test/b";
    let record = proxy.record(2, &format!("{routes} basic-auth@/a=staff basic-auth@/b=lost"), &[1]);
    proxy
        .put(
            2,
            ServiceRecord {
                secrets: [("staff".to_owned(), record.users.clone())].into(),
                ..record
            },
        )
        .await;
    let ann = "Authorization: Basic YW5uOnNlY3JldA==\n";
    proxy.forwarded(&get("/", "")).await;
    proxy.answered(&get("/a", ""), 401).await;
    proxy.forwarded(&get("/a", ann)).await;
    proxy.answered(&get("/b", ann), 401).await;
}

#[tokio::test]
async fn the_catch_all_gets_only_the_hosts_without_routes() {
    let mut proxy = Proxy::start("http://*").await;
    proxy.set_service(2, "http://shop.test/a,http://*.lan", &[]).await;
    for host in ["other.test", "a.b.lan", "192.0.2.1:80", "[2001:db8::1]:80"] {
        let head = proxy.forwarded(&format!("GET / HTTP/1.1\nHost: {host}\n\n")).await;
        assert_has(&head, &format!("\nHost: {host}\n"));
    }
    for (host, status) in [
        ("shop.test", 404),
        ("a.lan", 503),
        ("*", 400),
        ("[a/b]", 400),
        ("[::1]x", 400),
    ] {
        proxy
            .answered(&format!("GET / HTTP/1.1\nHost: {host}\n\n"), status)
            .await;
    }
}

#[tokio::test]
async fn each_client_has_a_rate_limit_that_outlasts_changes_of_the_tasks() {
    let spec = "http://shop.test,http://shop.test/free rate-limit=1/1h rate-burst=2 rate-limit@/free=off";
    let mut proxy = Proxy::start(spec).await;
    proxy.configure("trusted=127.0.0.1").await;
    let from = |client: &str| format!("X-Forwarded-For: {client}\n");
    for client in ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1", "192.0.2.1"] {
        proxy.forwarded(&get("/", &from(client))).await;
    }
    proxy.set_service(1, spec, &[2]).await;
    assert_has(
        &proxy.answered(&get("/", &from("2001:db8::3")), 429).await,
        "Retry-After: 3",
    );
    proxy.forwarded(&get("/free", &from("2001:db8::3"))).await;
    proxy.forwarded(&get("/", &from("192.0.2.1"))).await;
    let stats = proxy.channel.call(&ProxyRequest::Stats).await.unwrap();
    assert_eq!(stats.routes.iter().map(|route| route.rate_limited).sum::<u64>(), 1);
}

#[tokio::test]
async fn the_timeout_ends_a_silent_request_but_no_websocket() {
    let mut proxy = Proxy::start("http://shop.test timeout=1s").await;
    let upgrade = "Connection: Upgrade\nUpgrade: websocket\n";
    let mut socket = proxy.send(&get("/", upgrade)).await;
    let (_, mut socket_task) = proxy.accept().await;
    socket_task.head().await;
    socket_task
        .write(&format!("HTTP/1.1 101 Switching Protocols\n{upgrade}\n"))
        .await;
    socket.response(101).await;

    let mut download = proxy.send(&get("/", "")).await;
    let (_, mut download_task) = proxy.accept().await;
    download_task.head().await;
    download_task
        .write("HTTP/1.1 200 OK\nContent-Length: 100\n\npart\n")
        .await;
    download.read_until("part\n").await;
    let mut waiting = proxy
        .send("POST / HTTP/1.1\nHost: shop.test\nContent-Length: 4\n\nab\n")
        .await;
    let (_, mut silent_task) = proxy.accept().await;
    assert_has(&silent_task.read_until("ab\n").await, "Content-Length: 4\n");
    waiting.response(504).await;
    assert_eq!(silent_task.rest().await, "");
    assert_eq!(download.rest().await, "");

    socket.write("ping\n").await;
    assert_eq!(socket_task.read_until("\n").await, "ping\n");
}
