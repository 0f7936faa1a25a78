//! Forward authentication. Task 1 is the application, and task 2 the sign-in service.

use shoal_proto::model::{HostPause, HostRecord, Id, RouteKey, RouteRecord, ServiceId, ServiceRecord};
use shoal_proxy::control::ProxyRequest;

use crate::fixture::{Proxy, Wire, assert_has, get};

const FORGED: &str = "Remote-User: forged\nRemote_User: forged\nremote.user: forged\nRemote-Groups: forged\n";
const ADMITTED: &str = "HTTP/1.0 200 OK\nRemote-User: ann\nRemote-Email: unlisted\nContent-Length: 0\n\n";

fn protected(proxy: &Proxy, spec: &str, tasks: &[u8]) -> ServiceRecord {
    let spec = spec.replace("AUTH", &format!("auth:{}/verify?a=1", proxy.task(2).port()));
    let auth_services = [("auth".to_owned(), ServiceId::from_random(2))].into();
    ServiceRecord {
        auth_services,
        ..proxy.record(1, &spec, tasks)
    }
}

async fn start(spec: &str) -> Proxy {
    let mut proxy = Proxy::start("http://shop.test").await;
    proxy.set_service(2, "auth.test", &[2]).await;
    proxy.put(1, protected(&proxy, spec, &[1])).await;
    proxy
}

/// Returns the client, and the head that the sign-in service got.
async fn ask(proxy: &mut Proxy, request: &str, answer: &str) -> (Wire, String) {
    let client = proxy.send(request).await;
    let (number, mut service) = proxy.accept().await;
    assert_eq!(number, 2);
    let head = service.head().await;
    service.write(answer).await;
    (client, head)
}

#[tokio::test]
async fn the_service_learns_the_request_and_only_it_states_the_identity() {
    let options = "identity-headers=Remote-User,Remote-Groups strip-prefix=true request-header.X-Forwarded-Host=own";
    let mut proxy = start(&format!("http://shop.test/app forward-auth=AUTH {options}")).await;
    // Even a trusted load balancer may pass these on from the client.
    proxy.configure("trusted=127.0.0.1").await;
    let stated = [
        "Forwarded-Uri",
        "Forwarded-Method",
        "Forwarded-Host",
        "Forwarded-Prefix",
        "Original-Uri",
    ];
    let stated = stated.map(|name| format!("X-{name}: stated\n")).concat();
    let headers = format!("Host: SHOP.test.:80\nCookie: s=1\n{FORGED}{stated}Content-Length: 4\n");
    let (_client, asked) = ask(
        &mut proxy,
        &format!("PUT /app/x/../%61?b HTTP/1.1\n{headers}\nab\n"),
        ADMITTED,
    )
    .await;
    for line in [
        "GET /verify?a=1 HTTP/1.1\n",
        "\nHost: auth:",
        "Cookie: s=1\n",
        "X-Forwarded-Method: PUT\n",
        "X-Forwarded-Proto: http\n",
        "X-Forwarded-Host: shop.test:80\n",
        "X-Forwarded-Uri: /app/a?b\n",
        "X-Forwarded-For: 127.0.0.1\n",
    ] {
        assert_has(&asked, line);
    }
    for part in ["forged", "stated", "Prefix", "Content-Length", "chunked"] {
        assert!(!asked.contains(part), "{asked}");
    }
    let received = proxy.accept().await.1.read_until("\n\nab\n").await;
    assert_has(&received, "PUT /a?b ");
    assert_has(&received, "Remote-User: ann\n");
    assert!(
        !received.contains("forged") && !received.contains("unlisted"),
        "{received}"
    );
}

#[tokio::test]
async fn routes_without_forward_authentication_pass_no_identity_either() {
    let routes = "http://shop.test,http://shop.test/admin";
    for options in [
        "forward-auth=AUTH forward-auth@/=off identity-headers=Remote-User,Remote-Groups",
        "forward-auth@/admin=AUTH identity-headers@/admin=Remote-User,Remote-Groups",
    ] {
        let mut proxy = start(&format!("{routes} {options}")).await;
        let received = proxy.forwarded(&get("/", FORGED)).await;
        assert!(
            received.starts_with("GET / ") && !received.contains("forged"),
            "{received}"
        );
        proxy.answered(&get("/Admin", ""), 400).await;
    }
}

#[tokio::test]
async fn a_token_goes_to_the_service_and_the_task_gets_the_services() {
    let mut proxy = start("http://shop.test forward-auth=AUTH identity-headers=Authorization").await;
    let answer = "HTTP/1.0 202 Accepted\nAuthorization: Bearer checked\n\n";
    let (_client, asked) = ask(&mut proxy, &get("/", "Authorization: Bearer own\n"), answer).await;
    assert_has(&asked, "Authorization: Bearer own\n");
    let received = proxy.accept().await.1.head().await;
    assert!(
        received.contains("Bearer checked") && !received.contains("Bearer own"),
        "{received}"
    );
}

#[tokio::test]
async fn a_refusal_reaches_the_client_also_for_a_websocket_and_wakes_nothing() {
    let mut proxy = start("http://shop.test").await;
    let record = protected(&proxy, "http://shop.test forward-auth=AUTH", &[]);
    proxy
        .put(
            1,
            ServiceRecord {
                is_measured: true,
                can_sleep: true,
                ..record
            },
        )
        .await;
    let answer = "HTTP/1.0 302 Found\nLocation: /login\nSet-Cookie: a=1\nSet-Cookie: b=2\n\nSign in\n";
    for headers in ["Accept: text/html\n", "Connection: Upgrade\nUpgrade: websocket\n"] {
        let (mut client, asked) = ask(&mut proxy, &get("/", headers), answer).await;
        assert!(!asked.contains("Upgrade"), "{asked}");
        let head = client.response(302).await;
        for line in ["Location: /login\n", "Set-Cookie: a=1\n", "Set-Cookie: b=2\n"] {
            assert_has(&head, line);
        }
        assert_eq!(client.read_until("\n").await, "Sign in\n");
    }
    let sample = proxy.channel.call(&ProxyRequest::Sample).await.unwrap();
    assert!(!sample.is_urgent && sample.load.requests.unwrap().is_empty());
}

#[tokio::test]
async fn nobody_is_admitted_if_the_service_fails_or_is_missing() {
    let spec = "http://shop.test forward-auth=AUTH";
    let mut proxy = start(spec).await;
    for answer in [
        "nonsense\n\n",
        "HTTP/1.1 101 Switching Protocols\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 10\n\ncut",
        "HTTP/1.1 200 OK\nContent-Length: 1000000\n\n",
    ] {
        ask(&mut proxy, &get("/", ""), answer).await.0.response(500).await;
    }
    // The service's own rules would see a path under /public.
    proxy.answered(&get("/public/..%2fadmin", ""), 400).await;
    for tasks in [&[3][..], &[]] {
        proxy.set_service(3, "http://down.test", tasks).await;
        let auth_services = [("auth".to_owned(), ServiceId::from_random(3))].into();
        proxy
            .put(
                1,
                ServiceRecord {
                    auth_services,
                    ..protected(&proxy, spec, &[1])
                },
            )
            .await;
        proxy.answered(&get("/", ""), 500).await;
    }
    proxy
        .put(
            1,
            ServiceRecord {
                auth_services: Default::default(),
                ..protected(&proxy, spec, &[1])
            },
        )
        .await;
    proxy.answered(&get("/", ""), 500).await;
    proxy
        .put(1, protected(&proxy, "http://shop.test forward-auth=auth:1", &[1]))
        .await;
    proxy.answered(&get("/", ""), 500).await;
}

#[tokio::test]
async fn an_unguarded_route_keeps_the_clients_token_only_on_request() {
    let options = "forward-auth=AUTH forward-auth@/api=off identity-headers=Authorization";
    let spec = format!("http://shop.test,http://shop.test/api {options}");
    let token = "Authorization: Bearer own\n";
    let mut by_default = start(&spec).await;
    let received = by_default.forwarded(&get("/api", token)).await;
    assert!(!received.contains(token), "{received}");
    let mut proxy = start(&format!("{spec} pass-credentials=Authorization")).await;
    assert_has(&proxy.forwarded(&get("/api", token)).await, token);
    let _client = ask(&mut proxy, &get("/", token), ADMITTED).await;
    let received = proxy.accept().await.1.head().await;
    assert!(!received.contains(token), "{received}");
}

#[tokio::test]
async fn proxy_credentials_are_exchanged_only_with_the_service() {
    let mut proxy = start("http://shop.test forward-auth=AUTH").await;
    let challenge = "Proxy-Authenticate: Basic\n";
    let answer = format!("HTTP/1.0 407 Refused\n{challenge}\n");
    let (mut client, _) = ask(&mut proxy, &get("/", ""), &answer).await;
    assert_has(&client.response(407).await, challenge);
    let credentials = "Proxy-Authorization: Basic YTpi\n";
    let (_client, asked) = ask(&mut proxy, &get("/", credentials), ADMITTED).await;
    assert_has(&asked, credentials);
    let received = proxy.accept().await.1.head().await;
    assert!(!received.contains(credentials), "{received}");
}

#[tokio::test]
async fn listed_cookies_reach_the_client_even_if_the_task_fails() {
    let mut proxy = start("http://shop.test").await;
    let record = protected(
        &proxy,
        "http://shop.test forward-auth=AUTH sign-in-cookies=a,part*",
        &[3],
    );
    proxy.put(1, record).await;
    let answer = "HTTP/1.0 202 Accepted\nSet-Cookie: a=1\nSet-Cookie: ab=unlisted\nSet-Cookie: part_0=2\n\n";
    let head = ask(&mut proxy, &get("/", ""), answer).await.0.response(502).await;
    for line in [
        "Set-Cookie: a=1\n",
        "Set-Cookie: part_0=2\n",
        "Cache-Control: private\n",
    ] {
        assert_has(&head, line);
    }
    assert!(!head.contains("unlisted"), "{head}");
}

#[tokio::test]
async fn the_service_learns_a_query_that_is_not_ascii() {
    let mut proxy = start("http://shop.test forward-auth=AUTH").await;
    let (_client, asked) = ask(&mut proxy, &get("/a?city=Köln", ""), ADMITTED).await;
    assert_has(&asked, "X-Forwarded-Uri: /a?city=Köln\n");
}

#[tokio::test]
async fn only_a_browser_without_a_session_is_sent_to_sign_in() {
    let mut proxy = start("http://shop.test forward-auth=AUTH sign-in-url=/start?rd={url}").await;
    let page = get("/a?b=1&c", "Accept: text/html\n");
    let unknown = "HTTP/1.0 401 Unauthorized\n\n";
    let head = ask(&mut proxy, &page, unknown).await.0.response(302).await;
    assert_has(&head, "Location: /start?rd=http%3A%2F%2Fshop.test%2Fa%3Fb%3D1%26c\n");
    ask(&mut proxy, &get("/", ""), unknown).await.0.response(401).await;
    let forbidden = "HTTP/1.0 403 Forbidden\n\n";
    ask(&mut proxy, &page, forbidden).await.0.response(403).await;
}

#[tokio::test]
async fn the_service_serves_the_sign_in_path_within_the_restrictions_of_both_routes() {
    let spec = "http://shop.test forward-auth=AUTH sign-in-path=/oauth2";
    let mut proxy = start(spec).await;
    proxy.set_service(2, "http://auth.test", &[2]).await;
    let callback = get("/oauth2/callback?code=1", "");
    let (mut client, asked) = ask(&mut proxy, &callback, ADMITTED).await;
    assert_has(&asked, "GET /oauth2/callback?code=1 ");
    assert_has(&asked, "\nHost: shop.test\n");
    client.response(200).await;
    for path in ["/oauth2x", "/oauth2/../a"] {
        let (mut client, asked) = ask(&mut proxy, &get(path, ""), "HTTP/1.0 401 Unauthorized\n\n").await;
        assert_has(&asked, "GET /verify");
        client.response(401).await;
    }
    proxy.answered(&get("/oauth2/..%2Fa", ""), 400).await;
    for (own, status) in [
        ("auth.test", 403),
        ("http://auth.test allow=10.0.0.0/8", 403),
        ("http://auth.test forward-auth=other:80", 403),
        ("http://auth.test basic-auth=staff", 401),
        ("http://auth.test/other", 404),
    ] {
        proxy.set_service(2, own, &[2]).await;
        proxy.answered(&callback, status).await;
    }
    proxy.set_service(2, "http://auth.test", &[2]).await;
    let record = protected(&proxy, &format!("{spec} basic-auth=staff"), &[1]);
    proxy.put(1, record).await;
    let password = "Authorization: Basic YTpi\n";
    let (mut client, asked) = ask(&mut proxy, &get("/oauth2", password), ADMITTED).await;
    assert!(!asked.contains(password), "{asked}");
    client.response(200).await;
    let paused = HostRecord {
        pause: Some(HostPause::default()),
        ..HostRecord::default()
    };
    let host = RouteKey::Host("auth.test".to_owned());
    proxy.set(host, RouteRecord::Host(paused.into())).await;
    proxy.answered(&callback, 503).await;
    let record = protected(&proxy, &format!("{spec} allow=10.0.0.0/8"), &[1]);
    proxy.put(1, record).await;
    proxy.answered(&callback, 403).await;
}
