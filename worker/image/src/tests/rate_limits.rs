//! Tests that pulls and lookups spare a registry's rate limit.

use super::{
    super::{ImageError, RegistryAuth},
    image, open, pull, reference,
    server::{Reply, Server},
    with_auth,
};

/// Returns the methods of all manifest requests.
fn methods(server: &Server) -> String {
    let requests = server
        .requests()
        .into_iter()
        .filter(|request| request.path.contains("/manifests/"));
    requests.map(|request| request.method).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_manifest_is_not_downloaded_again() {
    for is_lookup in [false, true] {
        let server = Server::start().await;
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path());
        let name = format!("{}/web:1", server.address);
        for content in ["first", "first", "second", "second"] {
            server.put("web", "1", &image(content));
            let digest = if is_lookup {
                store
                    .distribution(&reference(&name), None)
                    .await
                    .unwrap()
                    .descriptor
                    .digest
            } else {
                pull(&store, &name).await.unwrap().digest
            };
            assert_eq!(digest, image(content).digest());
        }
        assert_eq!(methods(&server), "GET HEAD HEAD GET HEAD");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_without_head_is_asked_with_get() {
    for status in [200, 403, 405, 501] {
        let server = Server::with(move |request, _| (request.method == "HEAD").then(|| Reply::new(status, ""))).await;
        server.put("web", "1", &image("web"));
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path());
        let name = format!("{}/web:1", server.address);
        pull(&store, &name).await.unwrap();
        assert!(pull(&store, &name).await.unwrap().up_to_date);
        assert_eq!(methods(&server), "GET HEAD GET", "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_429_pauses_all_pulls_and_lookups_of_the_account() {
    let server = Server::with(|request, before| {
        (request.path.ends_with("/manifests/1") && before == 0)
            .then(|| Reply::new(429, "").header("Retry-After", "300"))
    })
    .await;
    server.put("web", "1", &image("web"));
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = format!("{}/web:1", server.address);
    for name in [name.clone(), name.clone(), format!("{}/other:2", server.address)] {
        let error = pull(&store, &name).await.unwrap_err();
        assert!(
            error.is_unreachable() && error.to_string().contains("requests resume in"),
            "{error}"
        );
        let error = store.distribution(&reference(&name), None).await.unwrap_err();
        assert!(matches!(error, ImageError::RateLimited { .. }), "{error}");
    }
    assert_eq!(methods(&server), "GET");
    store
        .pull(&reference(&name), with_auth(RegistryAuth::basic("u", "p")), None)
        .await
        .unwrap();
}
