//! Tests of the store itself: names, removal, crash recovery, full disks and root filesystems.

use std::{
    ffi::CString,
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{
    super::{ErrorKind, ImageError, ImageFilters, ImageId, ImageStore, Removed, fixture::TestImage},
    assert_no_leftovers, image, names, open, pull, reference,
    server::Server,
};

/// A store with one image, named `web:1`.
async fn with_image(root: &Path, test_image: &TestImage) -> (ImageStore, ImageId) {
    let server = Server::start().await;
    server.put("web", "1", test_image);
    let store = open(root);
    let name = format!("{}/web:1", server.address);
    let id = pull(&store, &name).await.unwrap().id;
    store.tag(&name, &reference("web:1")).await.unwrap();
    store.remove(&name, false).await.unwrap();
    (store, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn tagging_and_untagging_follow_docker_rules() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    store.tag("web:1", &reference("other/name:2")).await.unwrap();
    store.tag(&id.0.hex()[..10], &reference("web:latest")).await.unwrap();
    assert_eq!(
        store.inspect("web").unwrap().repo_tags,
        ["other/name:2", "web:1", "web:latest"]
    );

    let short = id.0.short();
    let error = store.remove(id.as_str(), false).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("conflict: unable to delete {short} (must be forced) - image is referenced in multiple repositories")
    );
    assert_eq!(
        store.remove("web:1", false).await.unwrap(),
        [Removed::Untagged("web:1".into())]
    );
    let error = store.remove("web:1", true).await.unwrap_err();
    assert_eq!(
        (error.to_string(), error.kind()),
        ("No such image: web:1".into(), ErrorKind::NotFound)
    );
    assert!(matches!(
        store.tag("missing", &reference("a")).await.unwrap_err(),
        ImageError::NoSuchImage(_)
    ));
    let pinned = reference(&format!("a@{id}"));
    assert_eq!(
        store.tag("web", &pinned).await.unwrap_err().to_string(),
        "refusing to create a tag with a digest reference"
    );
    assert_eq!(
        store.inspect("Web").unwrap_err().to_string(),
        "invalid reference format: repository name (library/Web) must be lowercase"
    );

    let removed = store.remove(id.as_str(), true).await.unwrap();
    assert_eq!(
        removed,
        [
            Removed::Untagged("web:latest".into()),
            Removed::Untagged("other/name:2".into()),
            Removed::Deleted(id)
        ]
    );
    assert_no_leftovers(scratch.path(), 0);
    assert!(store.list(&ImageFilters::default()).unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_pick_images() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    let count = |filters: ImageFilters| store.list(&filters).unwrap().len();
    let by = |reference: &str| ImageFilters {
        reference: vec![reference.into()],
        ..ImageFilters::default()
    };
    assert_eq!(
        [by("web"), by("web:1"), by("w*:?"), by("other")].map(count),
        [1, 1, 1, 0]
    );
    assert_eq!(
        [
            by("docker.io/library/web"),
            by("docker.io/library/web:1"),
            by("docker.io/*")
        ]
        .map(count),
        [1, 1, 0]
    );
    let labelled = |label: &str| ImageFilters {
        label: vec![label.into()],
        ..ImageFilters::default()
    };
    assert_eq!(
        [
            labelled("made"),
            labelled("made=test"),
            labelled("made=x"),
            labelled("x")
        ]
        .map(count),
        [1, 1, 0, 0]
    );
    let dangling = |dangling| ImageFilters {
        dangling: Some(dangling),
        ..ImageFilters::default()
    };
    assert_eq!([dangling(false), dangling(true)].map(count), [1, 0]);
    assert_eq!(
        count(ImageFilters {
            until: Some(0),
            ..ImageFilters::default()
        }),
        0
    );
    assert_eq!(
        count(ImageFilters {
            before: vec![id.to_string()],
            ..ImageFilters::default()
        }),
        0
    );
    assert!(
        store
            .list(&ImageFilters {
                since: vec!["missing".into()],
                ..ImageFilters::default()
            })
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn images_of_the_same_second_are_ordered_and_filtered() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, base) = with_image(scratch.path(), &image("web")).await;
    let mut ids = Vec::new();
    for tenth in 1..=4 {
        let (chain, mut config) = store.open_image(&base).await.unwrap();
        config.created = Some(format!("2999-01-01T00:00:00.{tenth}Z"));
        let new = crate::NewImage {
            chain,
            config,
            parent: None,
            names: Vec::new(),
        };
        ids.push(store.create_image(new).await.unwrap().to_string());
    }
    let list = |since: &[String], before: &[String]| -> Vec<String> {
        let filters = ImageFilters {
            since: since.to_vec(),
            before: before.to_vec(),
            ..ImageFilters::default()
        };
        store
            .list(&filters)
            .unwrap()
            .iter()
            .map(|record| record.id.to_string())
            .collect()
    };
    assert_eq!(list(&ids[..1], &[]), [3, 2, 1].map(|index| ids[index].clone()));
    assert_eq!(list(&ids[..2], &ids[3..]), ids[2..3]);
    assert_eq!(list(&ids[..1], &ids[2..]), ids[1..2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_image_stays_until_its_container_is_gone() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    let container = "0123456789abcdef";
    let rootfs = store.prepare_rootfs(container, &id).unwrap();
    assert_eq!(rootfs.lower, store.layers(&id).unwrap());
    assert_eq!(
        rootfs,
        store.prepare_rootfs(container, &id).unwrap(),
        "the call is idempotent across daemon restarts"
    );
    let directory = scratch.path().join("container").join(container);
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);

    drop(store);
    let store = open(scratch.path());
    let short = id.0.short();
    let by_id = store.remove(id.as_str(), false).await.unwrap_err().to_string();
    assert_eq!(
        by_id,
        format!("conflict: unable to delete {short} (must be forced) - image is being used by container 0123456789ab")
    );
    let by_name = store.remove("web:1", false).await.unwrap_err();
    assert_eq!(
        by_name.to_string(),
        format!(
            "conflict: unable to remove repository reference \"web:1\" (must force) - container 0123456789ab is using its referenced image {short}"
        )
    );
    assert_eq!(by_name.kind(), ErrorKind::Conflict);
    assert_eq!(
        store.remove("web:1", true).await.unwrap(),
        [Removed::Untagged("web:1".into())]
    );
    assert!(
        rootfs.lower.iter().all(|layer| layer.is_dir()),
        "a running container keeps its layers"
    );

    store.remove_rootfs(container).unwrap();
    store.remove_rootfs(container).unwrap();
    assert!(!directory.exists());
    for bad in ["", "..", "a/b", ".hidden", &"x".repeat(200)] {
        assert!(
            matches!(store.prepare_rootfs(bad, &id), Err(ImageError::ContainerId(_))),
            "{bad}"
        );
        assert!(
            matches!(store.remove_rootfs(bad), Err(ImageError::ContainerId(_))),
            "{bad}"
        );
    }
    assert_eq!(
        store.remove(id.as_str(), false).await.unwrap(),
        [Removed::Deleted(id.clone())]
    );
    assert_no_leftovers(scratch.path(), 0);
    assert!(matches!(
        store.prepare_rootfs(container, &id),
        Err(ImageError::NoSuchImage(_))
    ));
    assert!(!directory.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_directory_keeps_a_mode_that_the_container_has_set() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, id) = with_image(&scratch.path().join("store"), &TestImage::new(Vec::new())).await;
    let upper = store.prepare_rootfs("c1", &id).unwrap().upper;
    let prepare_with_mode = |mode: u32| {
        fs::set_permissions(&upper, fs::Permissions::from_mode(mode)).unwrap();
        store.prepare_rootfs("c1", &id).unwrap();
        fs::metadata(&upper).unwrap().permissions().mode() & 0o7777
    };
    assert_eq!(prepare_with_mode(0o1777), 0o1777);
    assert_eq!(prepare_with_mode(0o700), 0o755, "a new kept layer looks like this");
    fs::write(upper.join("file"), "").unwrap();
    assert_eq!(prepare_with_mode(0o700), 0o700);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_user_can_enter_the_root_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let private = TestImage::new(vec![
        super::LayerBuilder::default()
            .directory("./", 0o700)
            .file("f", "")
            .build(),
    ]);
    let empty = TestImage::new(Vec::new());
    for (name, test_image) in [("private", private), ("empty", empty)] {
        let (store, id) = with_image(&scratch.path().join(name), &test_image).await;
        let upper = store.prepare_rootfs("c1", &id).unwrap().upper;
        assert_eq!(
            fs::metadata(upper).unwrap().permissions().mode() & 0o7777,
            0o755,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_filesystem_mounts_and_shows_the_image() {
    let scratch = tempfile::tempdir().unwrap();
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    let rootfs = store.prepare_rootfs("c1", &id).unwrap();
    fs::write(scratch.path().join("container/c1/state.json"), "someone else's").unwrap();
    let lower: Vec<_> = rootfs.lower.iter().map(|layer| layer.display().to_string()).collect();
    let options = format!(
        "lowerdir={},upperdir={},workdir={}",
        lower.join(":"),
        rootfs.upper.display(),
        rootfs.work.display()
    );
    mount(
        "overlay",
        &rootfs.merged,
        "overlay",
        MountFlags::empty(),
        CString::new(options).unwrap().as_c_str(),
    )
    .unwrap();
    let seen = std::panic::catch_unwind(|| {
        let mode = fs::metadata(rootfs.merged.join("tmp")).unwrap().mode() & 0o7777;
        fs::write(rootfs.merged.join("etc/name"), "changed").unwrap();
        (
            names(&rootfs.merged),
            mode,
            fs::metadata(&rootfs.merged).unwrap().mode() & 0o7777,
        )
    });
    let result = store.remove_rootfs("c1");
    unmount(&rootfs.merged, UnmountFlags::empty()).unwrap();
    assert!(matches!(result, Err(ImageError::StillMounted(_))), "{result:?}");
    let (seen, mode, root_mode) = seen.unwrap();
    assert_eq!(
        (seen, mode, root_mode),
        (["etc", "server", "tmp"].map(str::to_owned).to_vec(), 0o1777, 0o755)
    );
    assert_eq!(
        fs::read(rootfs.lower[1].join("etc/name")).unwrap(),
        b"web",
        "the image is not touched"
    );
    store.remove_rootfs("c1").unwrap();
    assert_eq!(names(&scratch.path().join("container/c1")), ["state.json"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_leftovers_are_removed_on_open() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().join("image");
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    let layers = store.layers(&id).unwrap();
    drop(store);
    fs::create_dir_all(root.join("ingest/layer-1-1/diff/deep")).unwrap();
    fs::write(root.join("ingest/blob-1-2"), "half").unwrap();
    fs::create_dir_all(root.join("layers/strangerstranger/diff")).unwrap();
    fs::write(root.join("content/sha256").join("0".repeat(64)), "orphan").unwrap();
    let store = open(scratch.path());
    assert_eq!(store.inspect("web:1").unwrap().id, id);
    assert_eq!(
        (
            names(&root.join("ingest")).len(),
            names(&root.join("layers")).len(),
            names(&root.join("content/sha256")).len()
        ),
        (0, 2, 4)
    );
    assert!(layers.iter().all(|layer| layer.is_dir()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_image_is_kept_until_it_is_repaired_or_removed() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().join("image");
    let (store, id) = with_image(scratch.path(), &image("web")).await;
    let layers = store.layers(&id).unwrap();
    let record = root.join(format!("images/{}.json", id.0.hex()));
    let config = root.join("content/sha256").join(id.0.hex());
    let server = Server::start().await;
    server.put("other", "1", &image("other"));
    let layer = layers[0].with_file_name("layer.json");
    for (path, damaged, cause) in [
        (&record, "", "EOF"),
        (&record, r#"{"version":2}"#, "upgrade"),
        (&config, "{}", "digest"),
        (&layer, "{", "EOF"),
    ] {
        let intact = fs::read(path).unwrap();
        fs::write(path, damaged).unwrap();
        let store = open(scratch.path());
        // Rewrites the names and collects unused layers.
        pull(&store, &format!("{}/other:1", server.address)).await.unwrap();
        store.prune(|_| true).await.unwrap();
        let message = store.inspect("web:1").unwrap_err().to_string();
        assert!(
            message.contains(path.to_str().unwrap()) && message.contains(cause),
            "{message}"
        );
        assert_eq!(store.unreadable(), [message]);
        assert!(store.unsendable().is_empty(), "another node must provide it");
        assert_eq!(fs::read_to_string(path).unwrap(), damaged);
        fs::write(path, intact).unwrap();
        assert_eq!(open(scratch.path()).inspect("web:1").unwrap().id, id);
    }

    fs::write(&record, "{").unwrap();
    fs::write(&config, "{").unwrap();
    with_image(scratch.path(), &image("web")).await;
    assert_eq!(
        open(scratch.path()).inspect("web:1").unwrap().id,
        id,
        "pulling repairs it"
    );
    assert_eq!(fs::read(record.with_extension("damaged")).unwrap(), b"{");

    fs::remove_dir_all(&layers[0]).unwrap();
    with_image(scratch.path(), &image("web")).await;
    assert!(layers[0].is_dir(), "pulling brings back the files of a layer");

    fs::remove_file(record.with_extension("damaged")).unwrap();
    fs::remove_dir_all(layers[0].parent().unwrap()).unwrap();
    open(scratch.path()).remove(id.0.short(), false).await.unwrap();
    assert_no_leftovers(scratch.path(), 0);
}

#[test]
fn the_store_does_not_open_with_unreadable_names() {
    let scratch = tempfile::tempdir().unwrap();
    open(scratch.path());
    let path = scratch.path().join("image/repositories.json");
    for (damaged, cause) in [("{", "EOF"), (r#"{"version":2,"names":[]}"#, "upgrade")] {
        fs::write(&path, damaged).unwrap();
        let config = super::StoreConfig {
            root: scratch.path().into(),
            ..super::StoreConfig::default()
        };
        let message = shoal_fs::chain(&ImageStore::open(&config).unwrap_err());
        assert!(
            message.contains(path.to_str().unwrap()) && message.contains(cause),
            "{message}"
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), damaged);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_is_reported_and_leaves_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let disk = scratch.path().join("disk");
    fs::create_dir(&disk).unwrap();
    mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), c"size=3m").unwrap();
    let fits = TestImage::new(vec![
        super::LayerBuilder::default().file("small", vec![0; 100_000]).build(),
    ]);
    // Zeroes: the blob is small and the unpacked layer is not, so that unpacking fails half-way.
    let bomb = TestImage::new(vec![
        super::LayerBuilder::default()
            .file("a", vec![0; 1 << 20])
            .file("b", vec![0; 4 << 20])
            .build(),
    ]);
    let server = Server::start().await;
    server.put("fits", "1", &fits);
    server.put("bomb", "1", &bomb);
    let store = open(&disk);
    let kept = pull(&store, &format!("{}/fits:1", server.address)).await;
    let result = pull(&store, &format!("{}/bomb:1", server.address)).await;
    let rest = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| assert_no_leftovers(&disk, 1)));
    let reopened = ImageStore::open(&super::StoreConfig {
        root: disk.clone(),
        ..super::StoreConfig::default()
    })
    .unwrap();
    let still = reopened.inspect(&format!("{}/fits:1", server.address));
    drop((store, reopened));
    unmount(&disk, UnmountFlags::empty()).unwrap();
    kept.unwrap();
    let error = result.unwrap_err();
    assert!(matches!(error, ImageError::DiskFull { .. }), "{error:?}");
    assert!(error.to_string().contains("free some space"), "{error}");
    rest.unwrap();
    still.unwrap();
}
