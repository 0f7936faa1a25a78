//! Tests pulls through a proxy. Only the mock proxy sees the name `registry.test`.

use super::{
    super::{Proxies, RegistrySettings},
    certificates::{acceptor, ca_parameters, self_signed},
    image, open_with, pull,
    server::{Reply, Server},
};

/// `user:secret`
const AUTHORIZATION: &str = "Basic dXNlcjpzZWNyZXQ=";

fn settings(proxy: &str) -> RegistrySettings {
    RegistrySettings {
        insecure_registries: vec!["registry.test".into()],
        proxies: Proxies {
            http: proxy.into(),
            https: proxy.into(),
            no_proxy: String::new(),
        },
        ..RegistrySettings::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn https_is_tunnelled_and_http_is_forwarded() {
    let tls = acceptor(&self_signed(&ca_parameters("registry.test")), None);
    for (tls, expected) in [
        (Some(tls), "PROXY CONNECT registry.test:443"),
        (None, "PROXY GET http://registry.test/v2/web/manifests/1"),
    ] {
        let server = Server::start().await;
        server.put("web", "1", &image("web"));
        let proxy = server.proxy(AUTHORIZATION, tls).await;
        let scratch = tempfile::tempdir().unwrap();
        let store = open_with(scratch.path(), settings(&format!("http://user:wrong@{proxy}")));
        let error = pull(&store, "registry.test/web:1").await.unwrap_err();
        let text = shoal_fs::chain(&error);
        assert!(
            text.contains(&proxy) && text.contains("proxy authorization required"),
            "{text}"
        );
        assert!(
            error.is_unreachable() && !format!("{text} {error:?} {store:?}").contains("wrong"),
            "{text}"
        );

        store
            .reconfigure(&settings(&format!("http://user:secret@{proxy}")))
            .unwrap();
        assert_eq!(store.proxies().https, format!("http://xxxxx:xxxxx@{proxy}"));
        pull(&store, "registry.test/web:1").await.unwrap();
        let requests = server.requests();
        let authorized = requests
            .iter()
            .filter(|request| request.header("proxy-authorization") == AUTHORIZATION);
        let lines: Vec<_> = authorized
            .map(|request| format!("{} {}", request.method, request.path))
            .collect();
        assert!(lines.iter().any(|line| line == expected), "{lines:?}");
        assert!(
            lines.iter().all(|line| line.starts_with("PROXY")),
            "the registry saw the proxy's credentials"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loopback_registry_is_reached_directly() {
    let server = Server::start().await;
    server.put("web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let store = open_with(scratch.path(), settings(&server.proxy("", None).await));
    pull(&store, &format!("{}/web:1", server.address)).await.unwrap();
    assert!(
        server
            .requests()
            .iter()
            .all(|request| !request.method.starts_with("PROXY"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn https_is_tried_again_after_plain_http_gave_an_error() {
    let server = Server::with(|_, _| Some(Reply::new(403, ""))).await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open_with(scratch.path(), settings(&server.proxy("", None).await));
    for _ in 0..2 {
        pull(&store, "registry.test/web:1").await.unwrap_err();
    }
    assert_eq!(
        server
            .requests()
            .iter()
            .filter(|request| request.method == "PROXY CONNECT")
            .count(),
        2
    );
}
