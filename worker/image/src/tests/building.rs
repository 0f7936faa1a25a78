//! Tests layer chains, new images, imports and the build cache.

use std::{
    fs,
    io::Cursor,
    os::unix::fs::MetadataExt as _,
    sync::{Arc, Mutex},
};

use super::{
    super::{
        CacheKind, CachePrune, Digest, ImageConfig, ImageStore, ImportSource, LayerChain, NewCacheRecord, Platform,
        Removed,
        fixture::{LayerBuilder, gzip},
    },
    add_layer,
    archives::old_docker_save,
    assert_no_leftovers, create, image, names, open, reference, reload,
    server::{Reply, Server},
};

fn record(key: &str, base: &LayerChain, chain: &LayerChain) -> NewCacheRecord {
    let description = key.to_owned();
    let created = format!("time of {key}");
    NewCacheRecord {
        key: Digest::sha256(key.as_bytes()),
        description,
        created,
        base: base.clone(),
        chain: chain.clone(),
    }
}

async fn load_base(store: &ImageStore) -> LayerChain {
    let loaded = store
        .load(Cursor::new(old_docker_save(&image("base"), &["base:1"])))
        .await
        .unwrap();
    store.open_image(&loaded[0].id).await.unwrap().0
}

async fn prune(store: &ImageStore, options: CachePrune) -> Vec<String> {
    store
        .prune_cache(options, |_| true)
        .await
        .unwrap()
        .into_iter()
        .map(|entry| entry.description)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upper_directory_becomes_a_layer_that_outlives_its_base_image() {
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let base = load_base(&store).await;
    store.remove("base:1", false).await.unwrap();
    let directory = store.temp_dir().unwrap();
    let upper = directory.path().join("upper");
    fs::create_dir(&upper).unwrap();
    fs::write(upper.join("new"), "built").unwrap();
    let inode = fs::metadata(upper.join("new")).unwrap().ino();

    let chain = store.commit_upper(&base, upper).await.unwrap();
    assert_eq!(
        fs::metadata(chain.lower_dirs()[0].join("new")).unwrap().ino(),
        inode,
        "moved, not copied"
    );
    let id = create(&store, &chain, "app:1").await.unwrap();
    assert_eq!(create(&store, &chain, "app:2").await.unwrap(), id);
    drop((base, chain, directory, store));

    let store = open(scratch.path());
    let (copy, _directory) = reload(&store, "app:1").await;
    let layers = copy.layers(&id).unwrap();
    assert_eq!(fs::read(layers[0].join("new")).unwrap(), b"built");
    assert_eq!(fs::read(layers[2].join("etc/name")).unwrap(), b"base");
    store.remove(id.as_str(), true).await.unwrap();
    assert_no_leftovers(scratch.path(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn squashing_keeps_deletions_only_where_they_hide_something() {
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let base = load_base(&store).await;
    let first = LayerBuilder::default()
        .directory("a", 0o700)
        .file("a/kept", "1")
        .file("a/brief", "")
        .file(".wh.etc", "");
    let second = LayerBuilder::default()
        .file("a/.wh.brief", "")
        .file("etc/fresh", "")
        .file(".wh.server", "");
    let chain = add_layer(&store, &add_layer(&store, &base, first).await.unwrap(), second)
        .await
        .unwrap();

    let squashed = store.squash(&base, &chain).await.unwrap();
    let top = &squashed.lower_dirs()[0];
    assert_eq!((squashed.len(), names(&top.join("a"))), (3, vec!["kept".to_owned()]));
    assert_eq!(fs::metadata(top.join("a")).unwrap().mode() & 0o777, 0o700);
    assert_eq!(
        fs::metadata(top.join("server")).unwrap().mode() & libc::S_IFMT,
        libc::S_IFCHR
    );
    assert_eq!(
        xattr::get(top.join("etc"), "trusted.overlay.opaque").unwrap().unwrap(),
        b"y"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_records_keep_only_their_own_layers_and_survive_a_restart() {
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let key = Digest::sha256(b"run");
    let base = load_base(&store).await;
    let chain = add_layer(&store, &base, LayerBuilder::default().file("made", "x"))
        .await
        .unwrap();
    store
        .save_cache(vec![record("run", &base, &chain), record("env", &chain, &chain)])
        .await
        .unwrap();
    assert!(
        prune(&store, CachePrune::default()).await.is_empty(),
        "the build still holds its chain"
    );
    let diff_ids = chain.diff_ids();
    drop((base, chain));
    store.remove("base:1", false).await.unwrap();
    assert_eq!(names(&scratch.path().join("image/layers")).len(), 1);

    let store = open(scratch.path());
    assert!(store.cached(&key, &store.empty_chain()).is_none(), "another base");
    let hit = store.cached(&key, &load_base(&store).await).unwrap();
    assert_eq!((hit.chain.diff_ids(), hit.created.as_str()), (diff_ids, "time of run"));
    create(&store, &hit.chain, "app:1").await.unwrap();
    drop(hit);
    let entries = store.cache_entries().await.unwrap();
    assert_eq!(
        (
            entries.len(),
            entries[0].shared,
            entries[0].in_use,
            entries[0].usage_count
        ),
        (1, true, false, 2)
    );
    assert!(
        prune(&store, CachePrune::default()).await.is_empty(),
        "an image shares the layer"
    );
    assert_eq!(
        prune(
            &store,
            CachePrune {
                all: true,
                ..CachePrune::default()
            }
        )
        .await,
        ["run"]
    );
    store.prune(|_| true).await.unwrap();
    assert_no_leftovers(scratch.path(), 0);

    fs::write(scratch.path().join("image/build-cache.json"), "{").unwrap();
    assert!(open(scratch.path()).cache_entries().await.unwrap().is_empty());
    assert_eq!(
        fs::read(scratch.path().join("image/build-cache.damaged")).unwrap(),
        b"{"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_directories_are_pruned_oldest_first_and_never_while_in_use() {
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    for id in ["held", "old", "new"] {
        let directory = store.cache_directory(CacheKind::Mount, id, id).await.unwrap();
        assert!(directory.is_new());
        fs::write(directory.path().join("file"), [0; 100]).unwrap();
    }
    let held = store.cache_directory(CacheKind::Mount, "held", "held").await.unwrap();
    assert!(!held.is_new());
    assert!(
        prune(
            &store,
            CachePrune {
                unused_since: Some(0),
                ..CachePrune::default()
            }
        )
        .await
        .is_empty()
    );
    assert_eq!(
        prune(
            &store,
            CachePrune {
                max_used_space: 250,
                ..CachePrune::default()
            }
        )
        .await,
        ["old"]
    );
    assert_eq!(prune(&store, CachePrune::default()).await, ["new"]);
    assert!(held.path().join("file").exists());
    drop(held);
    // No disk can get below a threshold of 1%.
    store.inner.collect_unused(1, &[], || Ok(100)).unwrap();
    assert_eq!(names(&scratch.path().join("image/cache")), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_image_is_in_use_and_prune_leaves_it_one_tag() {
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let id = create(&store, &load_base(&store).await, "mounted:1").await.unwrap();
    store.tag("mounted:1", &reference("mounted:2")).await.unwrap();
    store.prepare_rootfs_on("c1", &store.empty_chain()).unwrap();
    assert_eq!(store.hold_image("c1", &id).unwrap(), store.layers(&id).unwrap());
    assert_eq!(store.shared_sizes()[&id], store.layers_size());

    let store = open(scratch.path());
    let pruned = store.prune(|_| true).await.unwrap();
    assert!(
        pruned.removed.contains(&Removed::Untagged("mounted:1".into())),
        "{pruned:?}"
    );
    assert_eq!(store.inspect(id.as_str()).unwrap().repo_tags, ["mounted:2"]);
    store.remove_rootfs("c1").unwrap();
    store.remove("mounted:2", false).await.unwrap();
    assert_no_leftovers(scratch.path(), 0);
    assert_eq!(names(&scratch.path().join("container")), Vec::<String>::new());
    assert_eq!(
        store.inspect("docker.io/library/mounted").unwrap_err().to_string(),
        "No such image: mounted:latest"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_filesystem_is_imported_from_a_stream_or_a_url() {
    let tar = LayerBuilder::default().file("program", "x").build();
    let compressed = gzip(&tar);
    let server = Server::with(move |request, before| match (request.path.as_str(), before) {
        ("/moved", _) => Some(Reply::new(302, "").header("Location", "/root.tgz")),
        ("/root.tgz", 0) => Some(Reply {
            truncate_at: Some(10),
            ..Reply::new(200, compressed.clone())
        }),
        // ann:p@ss
        ("/root.tgz", _) if request.header("authorization") == "Basic YW5uOnBAc3M=" => {
            Some(Reply::new(200, compressed.clone()).header("Last-Modified", "Thu, 01 Jan 1970 00:01:00 GMT"))
        }
        _ => None,
    })
    .await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&events);
    store.on_event(move |event| seen.lock().unwrap().push(event.action));
    let import = async |source| {
        store
            .import(source, ImageConfig::scratch(Platform::host()), Some(reference("a")))
            .await
    };

    let url = format!("http://ann:p%40ss@{}/moved", server.address);
    let id = import(ImportSource::Url(url.clone())).await.unwrap();
    assert_eq!(store.inspect("a").unwrap().diff_ids, [Digest::sha256(&tar)]);
    assert_eq!(
        import(ImportSource::Stream(Box::pin(Cursor::new(tar)))).await.unwrap(),
        id
    );
    assert_eq!(
        store
            .download(&url, &scratch.path().join("file"))
            .await
            .unwrap()
            .last_modified,
        Some(60)
    );
    store.remove("a", false).await.unwrap();
    assert_eq!(*events.lock().unwrap(), ["import", "tag", "tag", "untag", "delete"]);

    let error = import(ImportSource::Url(format!("{url}-away?signature=x")))
        .await
        .unwrap_err()
        .to_string();
    let expected = format!(
        "failed to GET http://{}/moved-away: the server returned status 404 Not Found",
        server.address
    );
    assert_eq!(error, expected);
    import(ImportSource::Url("file:///root.tar".into())).await.unwrap_err();
    import(ImportSource::Stream(Box::pin(Cursor::new(vec![7; 4096]))))
        .await
        .unwrap_err();
    assert_no_leftovers(scratch.path(), 0);
}
