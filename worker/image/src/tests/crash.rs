//! Tests that the store reopens consistently after being killed, or running out of space, at any point.

use std::{
    ffi::CString,
    io::{BufRead as _, BufReader, Cursor},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use rand::RngExt as _;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{
    super::{
        CachePrune, Digest, ImageError, ImageFilters, ImageId, ImageStore, NewCacheRecord, fixture::LayerBuilder,
        fixture::TestImage,
    },
    add_layer,
    archives::old_docker_save,
    assert_no_leftovers, create, image, names, open, pull, reference, reload,
    server::Server,
};

/// Layers with enough files that unpacking takes a while; the base is shared.
fn large(name: &str) -> TestImage {
    let many = |prefix: &str| {
        let entry = |layer: LayerBuilder, at: usize| layer.file(&format!("{prefix}/{at}"), vec![at as u8; 2000]);
        (0..150)
            .fold(LayerBuilder::default(), entry)
            .file(&format!("{prefix}/last"), prefix)
            .build()
    };
    TestImage::new(vec![many("base"), many("middle"), many(name)])
}

/// Replaces an image's top layer as a build would, and names the result `built:1`.
async fn build(store: &ImageStore, from: &ImageId) -> Result<(), ImageError> {
    let base = store.open_image(from).await?.0;
    let base = base.prefix(base.len() - 1);
    let chain = add_layer(store, &base, LayerBuilder::default().file("built", "x")).await?;
    let key = Digest::sha256(b"step");
    let description = String::new();
    let created = String::new();
    store
        .save_cache(vec![NewCacheRecord {
            key,
            description,
            created,
            base,
            chain: chain.clone(),
        }])
        .await?;
    create(store, &chain, "built:1").await.map(drop)
}

async fn prune_cache(store: &ImageStore) {
    store
        .prune_cache(
            CachePrune {
                all: true,
                ..CachePrune::default()
            },
            |_| true,
        )
        .await
        .unwrap();
}

/// Modifies the store in a loop, and prints a line before each of its stages. Runs in the child process that is killed.
async fn churn(root: &Path, address: &str) {
    let store = open(root);
    let archive = old_docker_save(&large("c"), &["loaded:1"]);
    loop {
        println!("stage: pull");
        let names = [format!("{address}/a:1"), format!("{address}/b:1")];
        let (a, b) = tokio::join!(pull(&store, &names[0]), pull(&store, &names[1]));
        let a = a.unwrap().id;
        println!("stage: build");
        build(&store, &a).await.unwrap();
        println!("stage: load");
        store.load(Cursor::new(archive.clone())).await.unwrap();
        println!("stage: remove");
        prune_cache(&store).await;
        store.prepare_rootfs("c1", &a).unwrap();
        store.tag(b.unwrap().id.as_str(), &reference("kept:1")).await.unwrap();
        store.remove_rootfs("c1").unwrap();
        for name in [&names[0], &names[1], "kept:1", "built:1", "loaded:1"] {
            store.remove(name, true).await.unwrap();
        }
    }
}

#[test]
fn store_is_consistent_after_being_killed_at_any_point() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if let (Ok(root), Ok(address)) = (
        std::env::var("SHOAL_TEST_CRASH_ROOT"),
        std::env::var("SHOAL_TEST_CRASH_ADDRESS"),
    ) {
        runtime.block_on(churn(Path::new(&root), &address));
        return;
    }
    // Use tmpfs: only the order of operations matters, and a busy disk would slow the test.
    let scratch = tempfile::tempdir_in("/dev/shm").unwrap();
    let server = runtime.block_on(Server::start());
    server.put("a", "1", &large("a"));
    server.put("b", "1", &large("b"));
    for round in 0..12 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "tests::crash::store_is_consistent_after_being_killed_at_any_point",
                "--nocapture",
            ])
            .env("SHOAL_TEST_CRASH_ROOT", scratch.path())
            .env("SHOAL_TEST_CRASH_ADDRESS", &server.address)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let mut stages = lines.by_ref().filter(|line| line.contains("stage: "));
        assert!(stages.nth(round % 4).is_some(), "the child did not start");
        // Kill at a random point in or soon after that stage.
        std::thread::park_timeout(Duration::from_millis(
            rand::rng().random_range(0..10 << (round / 4 * 2)),
        ));
        child.kill().unwrap();
        let output = child.wait_with_output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(
            std::os::unix::process::ExitStatusExt::signal(&output.status),
            Some(libc::SIGKILL),
            "{round}: {stderr}"
        );
        runtime.block_on(assert_consistent(scratch.path(), &server.address));
    }
}

async fn assert_consistent(root: &Path, address: &str) {
    let store = open(root);
    assert_eq!(store.unreadable(), Vec::<String>::new());
    let records = store.list(&ImageFilters::default()).unwrap();
    for record in &records {
        let layers = store.layers(&record.id).unwrap();
        assert_eq!(layers.len(), 3);
        assert_eq!(std::fs::read(layers[2].join("base/last")).unwrap(), b"base");
        assert_eq!(names(&layers[2].join("base")).len(), 151);
        assert_eq!(names(&layers[1].join("middle")).len(), 151);
        reload(&store, record.id.as_str()).await;
    }
    assert_eq!(names(&root.join("image/ingest")), Vec::<String>::new());
    assert_eq!(names(&root.join("image/images")).len(), records.len());
    let cached = store.cache_entries().await.unwrap().len();
    assert!(names(&root.join("image/layers")).len() <= records.len() * 3 + cached);
    pull(&store, &format!("{address}/a:1")).await.unwrap();
    store.remove_rootfs("c1").unwrap();
    store.close().await;
}

/// A tmpfs of [`DISK_PAGES`] pages.
struct SmallDisk(tempfile::TempDir);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(self.0.path(), UnmountFlags::DETACH).unwrap();
    }
}

const DISK_PAGES: usize = 64;

#[tokio::test(flavor = "multi_thread")]
async fn store_is_consistent_wherever_the_disk_fills_up() {
    let server = Server::start().await;
    server.put("a", "1", &image("a"));
    let name = format!("{}/a:1", server.address);
    let archive = old_docker_save(&image("b"), &["b:1"]);
    let disk = SmallDisk(tempfile::tempdir().unwrap());
    let root = disk.0.path();
    let options = format!("nr_blocks={DISK_PAGES}");
    mount(
        "tmpfs",
        root,
        "tmpfs",
        MountFlags::empty(),
        CString::new(options).unwrap().as_c_str(),
    )
    .unwrap();
    let page = usize::try_from(rustix::fs::statvfs(root).unwrap().f_frsize).unwrap();
    let mut failures = 0;
    for free in 0..DISK_PAGES {
        std::fs::write(root.join("fill"), vec![0; (DISK_PAGES - free) * page]).unwrap();
        let store = open(root);
        let work = async {
            build(&store, &pull(&store, &name).await?.id).await?;
            store.load(Cursor::new(archive.clone())).await.map(drop)
        };
        match work.await {
            Ok(()) => break,
            Err(ImageError::DiskFull { .. }) => failures += 1,
            Err(error) => panic!("{free} pages: {error:?}"),
        }
        let store = open(root);
        assert_eq!(store.unreadable(), Vec::<String>::new(), "{free} pages");
        for record in store.list(&ImageFilters::default()).unwrap() {
            reload(&store, record.id.as_str()).await;
        }
        // Freeing space must work on a disk without any.
        std::fs::write(root.join("rest"), vec![0; DISK_PAGES * page]).unwrap_err();
        prune_cache(&store).await;
        store.prune(|_| true).await.unwrap();
        assert_no_leftovers(root, 0);
        for leftover in ["image", "fill", "rest"] {
            crate::files::discard(&root.join(leftover));
        }
    }
    assert!((10..DISK_PAGES).contains(&failures), "{failures}");
}
