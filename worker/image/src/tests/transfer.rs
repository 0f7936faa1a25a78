//! Tests that push and save reproduce images, also those stored without their layer archives, and tests tags and search.

use std::{fs, io::Cursor, path::Path};

use serde_json::Value;

use super::{
    super::{Digest, ImageError, ImageStore, PullOptions, PushOptions, RegistryAuth, Status, fixture::LayerBuilder},
    add_layer,
    archives::old_docker_save,
    assert_no_leftovers, create, image, open, pull, reference,
    registry::Registry,
    reload, save,
    server::{RecordedRequest, Reply, Server},
};

/// Returns the messages of a push, without those of layers that are still under way.
async fn push(store: &ImageStore, name: &str, options: PushOptions) -> Result<Vec<String>, ImageError> {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1000);
    store.push(&reference(name), options, Some(sender)).await?;
    let messages = std::iter::from_fn(|| receiver.try_recv().ok());
    let outcomes = messages.filter(|m| !matches!(m.status, Status::Preparing | Status::Waiting | Status::Pushing(_)));
    Ok(outcomes.map(|message| message.to_string()).collect())
}

async fn tag_and_push(store: &ImageStore, image: &str, name: &str) -> Vec<String> {
    store.tag(image, &reference(name)).await.unwrap();
    push(store, name, PushOptions::default()).await.unwrap()
}

fn count(messages: &[String], start: &str) -> usize {
    messages.iter().filter(|message| message.starts_with(start)).count()
}

/// Reopens the store with its records as releases without layer archives wrote them.
pub(super) fn without_archives(root: &Path) -> ImageStore {
    for entry in fs::read_dir(root.join("image/images")).unwrap() {
        let path = entry.unwrap().path();
        let mut record: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        for layer in record["layers"].as_array_mut().unwrap() {
            layer.as_object_mut().unwrap().remove("blob");
        }
        fs::write(path, record.to_string()).unwrap();
    }
    open(root)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pulled_image_keeps_its_digest_through_save_load_and_push() {
    let registry = Registry::start();
    let other = Registry::start();
    let web = image("web");
    registry.push("web", "1", &web);
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = registry.name("web:1");
    pull(&store, &name).await.unwrap();
    let digest_line = format!("2: digest: {} size: {}", web.digest(), web.manifest.len());

    let messages = tag_and_push(&store, &name, &registry.name("copy:2")).await;
    assert_eq!(
        messages[0],
        format!("The push refers to repository [{}]", registry.name("copy"))
    );
    assert_eq!(messages[1..], ["Mounted from web", "Mounted from web", &digest_line]);
    let pinned = registry.name(&format!("copy@{}", web.digest()));
    assert!(store.inspect(&name).unwrap().repo_digests.contains(&pinned));
    assert_eq!(
        store.remove(&registry.name("copy:2"), false).await.unwrap().len(),
        2,
        "the digest goes with the tag"
    );

    let (copy, _directory) = reload(&store, &name).await;
    assert_eq!(
        tag_and_push(&copy, &name, &other.name("web:2")).await[1..],
        ["Pushed", "Pushed", &digest_line]
    );

    // Without manifest.json, the archive is still an OCI layout.
    let mut layout = save(&store, &[&registry.name("web")]).await.unwrap();
    let at = layout
        .windows(14)
        .rposition(|window| window == b"manifest.json\0")
        .unwrap();
    layout[at..].fill(0);
    let loaded = open(&scratch.path().join("oci"))
        .load(Cursor::new(layout))
        .await
        .unwrap();
    assert_eq!(
        (&loaded[0].id.0, &loaded[0].names),
        (&web.id(), &vec![reference(&name)])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_built_layer_is_compressed_and_sent_once() {
    let registry = Registry::start();
    let scratch = tempfile::tempdir().unwrap();
    let store = open(&scratch.path().join("builder"));
    let layer = LayerBuilder::default().file("large", b"text ".repeat(400_000));
    let chain = add_layer(&store, &store.empty_chain(), layer.clone()).await.unwrap();
    let chain = add_layer(&store, &chain, layer).await.unwrap();
    let id = create(&store, &chain, &registry.name("app:1")).await.unwrap();
    store
        .tag(id.as_str(), &reference(&registry.name("app:2")))
        .await
        .unwrap();

    let all_tags = PushOptions {
        all_tags: true,
        ..PushOptions::default()
    };
    let messages = push(&store, &registry.name("app"), all_tags).await.unwrap();
    assert_eq!(
        (messages[1].as_str(), messages[3].as_str()),
        ("Pushed", "Layer already exists"),
        "{messages:?}"
    );
    assert_eq!(
        messages[2].strip_prefix('1'),
        messages[4].strip_prefix('2'),
        "the same digest"
    );
    assert_eq!(
        count(
            &tag_and_push(&store, id.as_str(), &registry.name("other:1")).await,
            "Mounted from app"
        ),
        1
    );
    assert!(pull(&store, &registry.name("app:1")).await.unwrap().up_to_date);

    let fresh = open(&scratch.path().join("fresh"));
    fresh
        .pull_all_tags(&reference(&registry.name("app")), PullOptions::default(), None)
        .await
        .unwrap();
    assert_eq!(
        fresh.inspect(id.as_str()).unwrap().repo_tags,
        [registry.name("app:1"), registry.name("app:2")]
    );
    assert!(save(&fresh, &[id.as_str()]).await.unwrap().len() < 200_000);

    for (name, expected) in [
        ("app:3", "tag does not exist: "),
        ("none", "An image does not exist locally with the tag: "),
    ] {
        let error = push(&store, &registry.name(name), PushOptions::default())
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), format!("{expected}{}", registry.name(name)));
    }
    let foreign = PushOptions {
        platform: Some("linux/s390x".parse().unwrap()),
        ..PushOptions::default()
    };
    assert!(matches!(
        push(&store, &registry.name("app:1"), foreign).await,
        Err(ImageError::PlatformMismatch { .. })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_archives_are_fetched_again() {
    let server = Server::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let web = image("web");
    server.put("web", "1", &web);
    let name = format!("{}/web:1", server.address);
    let id = pull(&open(scratch.path()), &name).await.unwrap().id;

    let store = without_archives(scratch.path());
    let built = create(&store, &store.open_image(&id).await.unwrap().0, "app:1")
        .await
        .unwrap();
    assert_eq!(reload(&store, "app:1").await.0.inspect("app:1").unwrap().id, built);
    let downloads = server.blob_requests().len();
    assert_eq!(
        reload(&store, &name)
            .await
            .0
            .inspect(&name)
            .unwrap()
            .manifest
            .unwrap()
            .digest,
        web.digest()
    );
    assert_eq!(
        server.blob_requests().len(),
        downloads,
        "the images share their archives"
    );

    // Tasks pull by digest, and the tag may have moved since.
    for name in [name, format!("{}/web@{}", server.address, web.digest())] {
        let store = without_archives(scratch.path());
        let archive = store.inner.paths.blob(&Digest::sha256(&web.layers[0].1));
        assert!(!archive.exists());
        assert!(pull(&store, &name).await.unwrap().up_to_date);
        assert!(archive.exists(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_whose_archives_are_lost_never_changes_its_id_silently() {
    let registry = Registry::start();
    let scratch = tempfile::tempdir().unwrap();
    let web = image("web");
    let root = scratch.path().join("old");
    open(&root)
        .load(Cursor::new(old_docker_save(&web, &["web:1"])))
        .await
        .unwrap();
    let store = without_archives(&root);

    let error = save(&store, &["web:1"]).await.unwrap_err();
    let ImageError::NotReproducible { copy, .. } = &error else {
        panic!("{error}")
    };
    let copy = store.inspect(copy).unwrap().id;
    let messages = tag_and_push(&store, "web:1", &registry.name("web:1")).await;
    assert!(
        messages[1].contains(&format!("is pushed with the new ID {copy}")),
        "{messages:?}"
    );
    assert_eq!(store.inspect("web:1").unwrap().id.0, web.id());
    assert_no_leftovers(&root, 2);

    let fresh = open(&scratch.path().join("fresh"));
    assert_eq!(pull(&fresh, &registry.name("web:1")).await.unwrap().id, copy);
    assert_eq!(
        fs::read(fresh.layers(&copy).unwrap()[0].join("server")).unwrap(),
        b"program of web"
    );
}

/// Accepts any upload, which it sends to `location`.
fn accept_upload(request: &RecordedRequest, location: &str) -> Option<Reply> {
    match request.method.as_str() {
        "POST" | "PATCH" => Some(Reply::new(202, "").header("Location", location)),
        "PUT" => Some(Reply::new(201, "")),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_authenticates_retries_and_keeps_its_token_from_other_hosts() {
    let storage = Server::with(|request, before| match before {
        0 => Some(Reply::new(503, "")),
        _ => accept_upload(request, "/upload?state=1"),
    })
    .await;
    let location = format!("http://{}/upload?state=0", storage.address);
    let server = Server::with(move |request, _| {
        if request.path.starts_with("/token") {
            let may_push = request.path.contains("%3Apull%2Cpush") && request.header("authorization") == "Basic dTpw";
            return Some(Reply::new(
                200,
                if may_push {
                    r#"{"token":"write"}"#
                } else {
                    r#"{"token":"read"}"#
                },
            ));
        }
        if request.header("authorization") == "Bearer write" {
            return accept_upload(request, &location);
        }
        let challenge = format!(
            r#"Bearer realm="http://{}/token",scope="repository:app:pull""#,
            request.header("host")
        );
        Some(Reply::new(401, "").header("WWW-Authenticate", challenge))
    })
    .await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = format!("{}/app:1", server.address);
    create(&store, &store.empty_chain(), &name).await.unwrap();

    let error = push(&store, &name, PushOptions::default())
        .await
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("push access denied"), "{error}");
    let options = PushOptions {
        auth: Some(RegistryAuth::basic("u", "p")),
        ..PushOptions::default()
    };
    assert_eq!(count(&push(&store, &name, options).await.unwrap(), "1: digest: "), 1);
    let requests = storage.requests();
    let patches: Vec<_> = requests.iter().filter(|request| request.method == "PATCH").collect();
    assert_eq!(
        Digest::sha256(patches.last().unwrap().body.as_bytes()),
        store.inspect(&name).unwrap().id.0
    );
    assert!(
        patches.len() > 1
            && requests
                .iter()
                .all(|request| request.header("authorization").is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_lists_are_paged_and_registries_are_searched() {
    let server = Server::with(|request, _| match request.path.as_str() {
        "/v2/web/tags/list" => {
            Some(Reply::new(200, r#"{"tags":["1"]}"#).header("Link", r#"</v2/web/tags/list?last=1>; rel="next""#))
        }
        "/v2/web/tags/list?last=1" => Some(Reply::new(200, r#"{"tags":["2"]}"#)),
        "/v1/search?q=my%20web&n=1" => Some(Reply::new(
            200,
            r#"{"results":[{"name":"web","description":null,"star_count":3},{"name":"x"}]}"#,
        )),
        _ => None,
    })
    .await;
    for tag in ["1", "2"] {
        server.put("web", tag, &image(tag));
    }
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    store
        .pull_all_tags(
            &reference(&format!("{}/web", server.address)),
            PullOptions::default(),
            None,
        )
        .await
        .unwrap();
    assert_no_leftovers(scratch.path(), 2);
    let found = store
        .search(&format!("{}/my web", server.address), 1, None)
        .await
        .unwrap();
    assert_eq!(
        (found.len(), found[0].name.as_str(), found[0].star_count),
        (1, "web", 3)
    );
}
