//! Tests registries and token services that redirect, and nested indexes.

use serde_json::json;

use super::{
    super::{
        Digest, RegistryAuth,
        fixture::{OCI_INDEX, OCI_MANIFEST},
    },
    image, open, pull, reference,
    server::{Reply, Server},
    with_auth,
};

/// Starts a registry whose token service redirects from `/old` to `/token`. If it is private, it needs `u:p` or the
/// refresh token `r1`.
async fn token_registry(is_private: bool) -> Server {
    let server = Server::with(move |request, _| {
        if let Some(query) = request.path.strip_prefix("/old") {
            return Some(Reply::new(307, "").header("Location", format!("/token{query}")));
        }
        if request.path.starts_with("/token") {
            let is_known = request.header("authorization") == "Basic dTpw" || request.body.contains("refresh_token=r1");
            return Some(if is_known || !is_private {
                Reply::new(200, r#"{"token":"good"}"#)
            } else {
                Reply::new(401, "")
            });
        }
        let challenge = format!(r#"Bearer realm="http://{}/old""#, request.header("host"));
        (request.header("authorization") != "Bearer good")
            .then(|| Reply::new(401, "").header("WWW-Authenticate", challenge))
    })
    .await;
    server.put("web", "1", &image("web"));
    server
}

async fn redirect_all(target: String) -> Server {
    Server::with(move |request, _| {
        Some(Reply::new(308, "").header("Location", format!("http://{target}{}", request.path)))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_service_may_redirect() {
    let server = token_registry(true).await;
    let name = reference(&format!("{}/web:1", server.address));
    for auth in [
        RegistryAuth::basic("u", "p"),
        RegistryAuth {
            identity_token: "r1".into(),
            ..RegistryAuth::default()
        },
    ] {
        let scratch = tempfile::tempdir().unwrap();
        open(scratch.path()).pull(&name, with_auth(auth), None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_moved_to_another_port_gets_credentials() {
    let server = token_registry(true).await;
    let old = redirect_all(server.address.clone()).await;
    let scratch = tempfile::tempdir().unwrap();
    let name = reference(&format!("{}/web:1", old.address));
    open(scratch.path())
        .pull(&name, with_auth(RegistryAuth::basic("u", "p")), None)
        .await
        .unwrap();
    assert!(
        old.requests()
            .iter()
            .all(|request| request.header("authorization").is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_moved_to_another_host_is_used_anonymously() {
    for is_private in [false, true] {
        let server = token_registry(is_private).await;
        let old = redirect_all(server.address.replace("127.0.0.1", "localhost")).await;
        let scratch = tempfile::tempdir().unwrap();
        let name = reference(&format!("{}/web:1", old.address));
        let outcome = open(scratch.path())
            .pull(&name, with_auth(RegistryAuth::basic("u", "p")), None)
            .await;
        match outcome {
            Ok(_) => assert!(!is_private),
            Err(error) => assert!(
                is_private && error.to_string().contains("redirects to localhost"),
                "{error}"
            ),
        }
        assert!(
            server
                .requests()
                .iter()
                .all(|request| !request.header("authorization").starts_with("Basic"))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_may_contain_an_index() {
    let server = Server::start().await;
    let test_image = image("web");
    server.put("web", "plain", &test_image);
    let mut media_type = OCI_MANIFEST;
    let mut bytes = test_image.manifest.clone();
    for tag in ["inner", "outer"] {
        let entry = json!({"mediaType": media_type, "digest": Digest::sha256(&bytes), "size": bytes.len()});
        (media_type, bytes) = (
            OCI_INDEX,
            json!({"schemaVersion": 2, "manifests": [entry]})
                .to_string()
                .into_bytes(),
        );
        server.put_manifest("web", tag, media_type, &bytes);
    }
    let scratch = tempfile::tempdir().unwrap();
    let pulled = pull(&open(scratch.path()), &format!("{}/web:outer", server.address))
        .await
        .unwrap();
    assert_eq!((pulled.id.0, pulled.digest), (test_image.id(), Digest::sha256(&bytes)));
}
