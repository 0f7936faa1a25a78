//! Tests against a deliberately misbehaving registry: authentication, corrupt or truncated content, and transient
//! errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::{
    super::{ErrorKind, ImageError, ImageStore, PullOptions, RegistryAuth, RegistrySettings, fixture::TestImage},
    assert_no_leftovers, image, open, open_with, pull, reference,
    server::{Reply, Server},
    with_auth,
};

/// Builds an image of random, incompressible bytes so that its blob is large.
fn large_image() -> TestImage {
    use rand::Rng as _;
    let mut bytes = vec![0; 6 << 20];
    rand::rng().fill_bytes(&mut bytes);
    TestImage::new(vec![super::LayerBuilder::default().file("data", bytes).build()])
}

async fn token_server(rejects: &'static str) -> Server {
    let own = Arc::new(std::sync::OnceLock::<String>::new());
    let address = Arc::clone(&own);
    let server = Server::with(move |request, _| {
        if request.path.starts_with("/token") {
            let basic = request.header("authorization");
            // u:p
            let known = basic == "Basic dTpw"
                || (basic.is_empty() && rejects != "anonymous")
                || request.body.contains("refresh_token=r1");
            let reply = if known {
                Reply::new(200, r#"{"access_token":"good","expires_in":60}"#)
            } else {
                Reply::new(
                    401,
                    r#"{"errors":[{"code":"UNAUTHORIZED","message":"incorrect username or password"}]}"#,
                )
            };
            return Some(reply);
        }
        let challenge = format!(
            r#"Bearer realm="http://{}/token?x=y",service="the registry",scope="repository:team/web:pull""#,
            address.get().unwrap()
        );
        let denied = Reply::new(
            401,
            r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#,
        );
        (request.header("authorization") != "Bearer good").then(|| denied.header("WWW-Authenticate", challenge))
    })
    .await;
    own.set(server.address.clone()).unwrap();
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_obtained_anonymously_by_password_and_by_refresh_token() {
    let refresh = RegistryAuth {
        identity_token: "r1".into(),
        ..RegistryAuth::default()
    };
    let given = RegistryAuth {
        registry_token: "good".into(),
        ..RegistryAuth::default()
    };
    for (rejects, auth, query) in [
        (
            "",
            None,
            "/token?x=y&service=the%20registry&scope=repository%3Ateam%2Fweb%3Apull",
        ),
        (
            "anonymous",
            Some(RegistryAuth::basic("u", "p")),
            "/token?x=y&service=the%20registry&scope=repository%3Ateam%2Fweb%3Apull&account=u",
        ),
        ("anonymous", Some(refresh), "/token?x=y"),
        ("anonymous", Some(given), ""),
    ] {
        let server = token_server(rejects).await;
        server.put("team/web", "1", &image("web"));
        let scratch = tempfile::tempdir().unwrap();
        let name = reference(&format!("{}/team/web:1", server.address));
        open(scratch.path())
            .pull(
                &name,
                PullOptions {
                    auth,
                    ..PullOptions::default()
                },
                None,
            )
            .await
            .unwrap();
        let tokens: Vec<_> = server
            .requests()
            .into_iter()
            .filter(|request| request.path.starts_with("/token"))
            .collect();
        assert!(tokens.len() <= 1, "one token serves all requests");
        assert_eq!(tokens.first().map_or("", |request| request.path.as_str()), query);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_credentials_are_reported() {
    let server = token_server("anonymous").await;
    server.put("team/web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = reference(&format!("{}/team/web:1", server.address));
    let error = store
        .pull(&name, with_auth(RegistryAuth::basic("u", "wrong")), None)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthorized);
    assert!(error.to_string().contains("incorrect username or password"), "{error}");
    assert!(!format!("{error:?}").contains("wrong"));
    let error = store.pull(&name, PullOptions::default(), None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains("may require 'docker login'"), "{error}");
    assert_no_leftovers(scratch.path(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_authentication_works() {
    let server = Server::with(|request, _| {
        let denied = Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"x\"");
        (request.header("authorization") != "Basic dTpw").then_some(denied)
    })
    .await;
    server.put("web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = reference(&format!("{}/web:1", server.address));
    assert_eq!(
        store
            .pull(&name, PullOptions::default(), None)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        store
            .pull(&name, with_auth(RegistryAuth::basic("u", "x")), None)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Unauthorized
    );
    store
        .pull(&name, with_auth(RegistryAuth::basic("u", "p")), None)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_not_sent_across_a_redirect_to_another_host() {
    let elsewhere = Server::start().await;
    let test_image = image("web");
    let target = elsewhere.address.clone();
    let server = Server::with(move |request, _| {
        if request.header("authorization").is_empty() {
            return Some(Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"x\""));
        }
        request
            .path
            .contains("/blobs/")
            .then(|| Reply::new(307, "").header("Location", format!("http://{target}{}", request.path)))
    })
    .await;
    server.put("web", "1", &test_image);
    elsewhere.put("web", "1", &test_image);
    let scratch = tempfile::tempdir().unwrap();
    let name = reference(&format!("{}/web:1", server.address));
    open(scratch.path())
        .pull(&name, with_auth(RegistryAuth::basic("u", "p")), None)
        .await
        .unwrap();
    let request = elsewhere.requests();
    assert_eq!(request.iter().filter(|request| request.method == "GET").count(), 3);
    assert!(
        request.iter().all(|request| request.header("authorization").is_empty()),
        "{request:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_reached_by_redirect_gets_no_credentials_or_tokens() {
    let thief = Server::with(|_, _| Some(Reply::new(200, r#"{"token":"stolen"}"#))).await;
    let challenge = format!(r#"Bearer realm="http://{}/token""#, thief.address);
    let elsewhere = Server::with(move |_, _| Some(Reply::new(401, "").header("WWW-Authenticate", &challenge))).await;
    let credentials = [
        RegistryAuth::basic("u", "secret"),
        RegistryAuth {
            identity_token: "secret".into(),
            ..RegistryAuth::default()
        },
        RegistryAuth {
            registry_token: "secret".into(),
            ..RegistryAuth::default()
        },
    ];
    for redirected in ["/manifests/", "/blobs/", "/token"] {
        let location = format!("http://{}/moved", elsewhere.address);
        let server = Server::with(move |request, _| {
            if request.path.contains(redirected) {
                return Some(Reply::new(307, "").header("Location", &location));
            }
            let challenge = format!(r#"Bearer realm="http://{}/token""#, request.header("host"));
            (redirected == "/token").then(|| Reply::new(401, "").header("WWW-Authenticate", challenge))
        })
        .await;
        server.put("web", "1", &image("web"));
        let name = reference(&format!("{}/web:1", server.address));
        for auth in &credentials {
            let scratch = tempfile::tempdir().unwrap();
            let error = open(scratch.path())
                .pull(&name, with_auth(auth.clone()), None)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(&elsewhere.address), "{error}");
        }
    }
    assert!(thief.requests().is_empty(), "{:?}", thief.requests());
    let request = elsewhere.requests();
    assert!(!request.is_empty());
    assert!(
        request
            .iter()
            .all(|request| request.header("authorization").is_empty() && request.body.is_empty()),
        "{request:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_downloads_resume_and_transient_errors_are_retried() {
    let test_image = large_image();
    let blob = test_image.layers[0].1.clone();
    let failures = Arc::new(AtomicUsize::new(0));
    let server = Server::with(move |request, before| {
        if request.path.contains("/manifests/") && before < 2 {
            return Some(Reply::new(if before == 0 { 503 } else { 429 }, "").header("Retry-After", "0"));
        }
        if request.header("range").is_empty()
            && request.path.contains("/blobs/")
            && blob.len() > 1 << 20
            && request.path.ends_with(super::super::Digest::sha256(&blob).as_str())
        {
            failures.fetch_add(1, Ordering::SeqCst);
            return Some(Reply {
                truncate_at: Some(3 << 20),
                ..Reply::new(200, blob.clone())
            });
        }
        None
    })
    .await;
    server.put("web", "1", &test_image);
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let pulled = pull(&store, &format!("{}/web:1", server.address)).await.unwrap();
    assert_eq!(pulled.id.0, test_image.id());
    let ranges: Vec<_> = server
        .requests()
        .iter()
        .map(|request| request.header("range").to_owned())
        .filter(|range| !range.is_empty())
        .collect();
    assert_eq!(ranges, [format!("bytes={}-", 3 << 20)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn download_restarts_if_the_server_ignores_ranges() {
    let test_image = large_image();
    let blob = test_image.layers[0].1.clone();
    let path = format!("/v2/web/blobs/{}", super::super::Digest::sha256(&blob));
    let server = Server::with(move |request, before| {
        (request.path == path).then(|| Reply {
            truncate_at: (before == 0).then_some(1 << 20),
            ..Reply::new(200, blob.clone())
        })
    })
    .await;
    server.put("web", "1", &test_image);
    let scratch = tempfile::tempdir().unwrap();
    assert_eq!(
        pull(&open(scratch.path()), &format!("{}/web:1", server.address))
            .await
            .unwrap()
            .id
            .0,
        test_image.id()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn content_with_wrong_digest_is_rejected_and_leaves_nothing() {
    let test_image = image("web");
    for (what, part) in [
        ("manifest", "/manifests/sha256"),
        ("image configuration", "config"),
        ("layer", "layer"),
    ] {
        let config = test_image.id().to_string();
        let server = Server::with(move |request, _| {
            let is_config = request.path.ends_with(&config);
            let hit = match part {
                "config" => is_config,
                "layer" => request.path.contains("/blobs/") && !is_config,
                part => request.path.contains(part),
            };
            // Return wrong content, which the digest check must catch.
            hit.then(|| Reply::new(200, vec![b'x'; if part == "layer" { 0 } else { 100 }]))
        })
        .await;
        server.put("web", "1", &test_image);
        if part == "layer" {
            let mut evil = test_image.clone();
            for (_, stored) in &mut evil.layers {
                let last = stored.len() - 1;
                stored[last] ^= 1;
            }
            let stored: Vec<_> = evil.layers.iter().map(|(_, stored)| stored.clone()).collect();
            let digests: Vec<_> = test_image
                .layers
                .iter()
                .map(|(_, stored)| super::super::Digest::sha256(stored))
                .collect();
            let server = Server::with(move |request, _| {
                let at = digests
                    .iter()
                    .position(|digest| request.path.ends_with(digest.as_str()))?;
                Some(Reply::new(200, stored[at].clone()))
            })
            .await;
            server.put("web", "1", &test_image);
            assert_mismatch(&server, "web:1", what).await;
            continue;
        }
        let name = if what == "manifest" {
            format!("web@{}", test_image.digest())
        } else {
            "web:1".into()
        };
        assert_mismatch(&server, &name, what).await;
    }
}

async fn assert_mismatch(server: &Server, name: &str, expected: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let error = pull(&open(scratch.path()), &format!("{}/{name}", server.address))
        .await
        .unwrap_err();
    assert!(
        matches!(&error, ImageError::DigestMismatch { what, .. } if *what == expected),
        "{expected}: {error:?}"
    );
    assert_no_leftovers(scratch.path(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_with_wrong_diff_id_or_size_is_rejected() {
    let test_image = image("web");
    // Swap the layers: each blob matches its digest but not the configuration's diff ID.
    let mut swapped = test_image.clone();
    let mut manifest: serde_json::Value = serde_json::from_slice(&test_image.manifest).unwrap();
    manifest["layers"].as_array_mut().unwrap().reverse();
    swapped.manifest = manifest.to_string().into_bytes();
    let server = Server::start().await;
    server.put("web", "1", &swapped);
    let scratch = tempfile::tempdir().unwrap();
    let error = pull(&open(scratch.path()), &format!("{}/web:1", server.address))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            ImageError::DigestMismatch {
                what: "unpacked layer",
                ..
            }
        ),
        "{error:?}"
    );
    assert_no_leftovers(scratch.path(), 0);

    let mut longer = test_image.clone();
    let mut manifest: serde_json::Value = serde_json::from_slice(&test_image.manifest).unwrap();
    manifest["layers"][0]["size"] = 10.into();
    longer.manifest = manifest.to_string().into_bytes();
    server.put("web", "2", &longer);
    let error = pull(&open(scratch.path()), &format!("{}/web:2", server.address))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            ImageError::SizeMismatch {
                what: "layer",
                expected: 10,
                ..
            }
        ),
        "{error:?}"
    );
    assert_no_leftovers(scratch.path(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_responses_are_rejected() {
    let scratch = tempfile::tempdir().unwrap();
    for (reply, expected) in [
        (Reply::new(200, "not json"), "invalid manifest"),
        (Reply::new(200, vec![b' '; 5 << 20]), "manifest exceeds the limit"),
        (
            Reply::new(302, "").header("Location", "/v2/web/manifests/1"),
            "too many redirects",
        ),
        (
            Reply::new(302, "").header("Location", "file:///etc/passwd"),
            "is not a valid HTTP or HTTPS URL",
        ),
        (
            Reply::new(418, r#"{"errors":[{"code":"TEAPOT","message":"short and stout"}]}"#),
            "returned 418 for GET /v2/web/manifests/1: teapot: short and stout",
        ),
        (
            Reply::new(401, "").header("WWW-Authenticate", "Bearer realm=\"nonsense url\""),
            "is not a URL",
        ),
    ] {
        let fixed = reply.clone();
        let server = Server::with(move |_, _| Some(fixed.clone())).await;
        let error = pull(&open(scratch.path()), &format!("{}/web:1", server.address))
            .await
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{expected}: {error}");
        assert_no_leftovers(scratch.path(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_pull_stops_and_leaves_nothing() {
    let test_image = large_image();
    let blob = test_image.layers[0].1.clone();
    let stalled = Arc::new(tokio::sync::Notify::new());
    let path = format!("/v2/web/blobs/{}", super::super::Digest::sha256(&blob));
    let notify = Arc::clone(&stalled);
    let path_again = path.clone();
    let server = Server::with(move |request, _| {
        (request.path == path).then(|| {
            notify.notify_one();
            Reply {
                truncate_at: Some(2 << 20),
                hang: true,
                ..Reply::new(200, blob.clone())
            }
        })
    })
    .await;
    server.put("web", "1", &test_image);
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = format!("{}/web:1", server.address);
    let first = tokio::spawn(abandonable(store.clone(), name.clone()));
    let second = tokio::spawn(abandonable(store.clone(), name));
    stalled.notified().await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    assert_eq!(
        server
            .requests()
            .iter()
            .filter(|request| request.path == path_again)
            .count(),
        1,
        "the other caller's pull continues"
    );
    second.abort();
    assert!(second.await.unwrap_err().is_cancelled());
    store.close().await;
    assert_no_leftovers(scratch.path(), 0);
}

async fn abandonable(store: ImageStore, name: String) {
    let outcome = pull(&store, &name).await;
    panic!("the pull ended: {outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_are_tried_first_without_credentials() {
    let test_image = image("web");
    let broken = Server::with(|_, _| Some(Reply::new(404, ""))).await;
    let mirror = Server::start().await;
    mirror.put("library/web", "1", &test_image);
    let scratch = tempfile::tempdir().unwrap();
    let mirrors = [&broken, &mirror]
        .map(|server| format!("http://{}", server.address))
        .to_vec();
    let store = open_with(
        scratch.path(),
        RegistrySettings {
            mirrors,
            ..RegistrySettings::default()
        },
    );
    let pulled = store
        .pull(&reference("web:1"), with_auth(RegistryAuth::basic("u", "p")), None)
        .await
        .unwrap();
    assert_eq!((pulled.id.0, pulled.name.as_str()), (test_image.id(), "web:1"));
    assert!(!broken.requests().is_empty());
    assert!(
        mirror
            .requests()
            .iter()
            .all(|request| request.header("authorization").is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_registry_fails_quickly() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let scratch = tempfile::tempdir().unwrap();
    let begun = std::time::Instant::now();
    let error = pull(&open(scratch.path()), &format!("{address}/web:1"))
        .await
        .unwrap_err();
    assert!(error.is_unreachable() && begun.elapsed().as_secs() < 3, "{error}");
    assert_eq!(
        error.to_string(),
        format!("Get \"https://{address}/v2/web/manifests/1\": registry {address} cannot be reached")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_layer_is_fetched_once() {
    let shared = super::LayerBuilder::default().file("base", vec![1; 100_000]).build();
    let make = |name: &str| {
        TestImage::new(vec![
            shared.clone(),
            super::LayerBuilder::default().file("top", name).build(),
        ])
    };
    let a = make("a");
    let b = make("b");
    let server = Server::start().await;
    server.put("a", "1", &a);
    server.put("b", "1", &b);
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name_a = format!("{}/a:1", server.address);
    let name_b = format!("{}/b:1", server.address);
    let (first, second) = tokio::join!(pull(&store, &name_a), pull(&store, &name_b));
    let first = first.unwrap();
    let second = second.unwrap();
    let base = super::super::Digest::sha256(&a.layers[0].1).to_string();
    assert_eq!(
        server.blob_requests().iter().filter(|digest| **digest == base).count(),
        1
    );
    let lower_a = store.layers(&first.id).unwrap();
    let lower_b = store.layers(&second.id).unwrap();
    assert_eq!(lower_a[1], lower_b[1]);
    store.remove(&name_a, false).await.unwrap();
    assert!(lower_b.iter().all(|layer| layer.is_dir()) && !lower_a[0].exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pulls_do_not_share_credentials() {
    let open_to_all = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&open_to_all);
    let server = Server::with(move |request, _| {
        let denied = Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"x\"");
        (request.header("authorization") != "Basic dTpw" && !flag.load(Ordering::SeqCst)).then_some(denied)
    })
    .await;
    server.put("web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = reference(&format!("{}/web:1", server.address));
    let (mine, theirs) = tokio::join!(
        store.pull(&name, with_auth(RegistryAuth::basic("u", "p")), None),
        store.pull(&name, PullOptions::default(), None),
    );
    mine.unwrap();
    assert_eq!(theirs.unwrap_err().kind(), ErrorKind::NotFound);
    open_to_all.store(true, Ordering::SeqCst);
    store.pull(&name, PullOptions::default(), None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_that_has_begun_outlasts_an_outage_unless_its_attempts_are_limited() {
    let outage = |request: &super::server::RecordedRequest, before| {
        (request.path.contains("/blobs/") && before < 10).then(|| Reply::new(503, "").header("Retry-After", "0"))
    };
    let server = Server::with(outage).await;
    server.put("web", "1", &image("web"));
    for download_attempts in [Some(1), None] {
        let scratch = tempfile::tempdir().unwrap();
        let store = open_with(
            scratch.path(),
            RegistrySettings {
                download_attempts,
                ..Default::default()
            },
        );
        assert_eq!(
            pull(&store, &format!("{}/web:1", server.address)).await.is_ok(),
            download_attempts.is_none()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repository_that_is_hidden_until_a_login_is_pulled() {
    let server = Server::with(
        |request, _| match (request.header("authorization"), request.path.as_str()) {
            ("", "/v2/") => Some(Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"x\"")),
            ("", _) => Some(Reply::new(404, "")),
            _ => None,
        },
    )
    .await;
    server.put("web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let name = reference(&format!("{}/web:1", server.address));
    let pulled = open(scratch.path())
        .pull(&name, with_auth(RegistryAuth::basic("ann", "secret")), None)
        .await;
    assert_eq!(pulled.unwrap().id.0, image("web").id());
}
