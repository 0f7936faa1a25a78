//! Tests which images are collected when the disk fills up.

use std::{cell::Cell, fs};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{
    super::{ImageId, ImageStore, PullOptions, PullOrigin},
    archives::old_docker_save,
    assert_no_leftovers, image, open, pull, reference,
    server::Server,
};

async fn pull_for_task(store: &ImageStore, server: &Server, name: &str) -> ImageId {
    server.put(name, "1", &image(name));
    let options = PullOptions {
        origin: PullOrigin::Task,
        ..PullOptions::default()
    };
    store
        .pull(&reference(&format!("{}/{name}:1", server.address)), options, None)
        .await
        .unwrap()
        .id
}

#[tokio::test(flavor = "multi_thread")]
async fn only_unused_images_that_tasks_alone_pulled_are_collected() {
    let server = Server::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    let name = |name: &str| format!("{}/{name}", server.address);
    let pinned = |repository: &str| name(&format!("{repository}:1@{}", image(repository).digest()));
    server.put("first", "1", &image("first"));
    pull(&store, &name("first:1")).await.unwrap();
    for kept in [
        "first", "pulled", "digest", "tagged", "loaded", "used", "rollback", "earlier",
    ] {
        pull_for_task(&store, &server, kept).await;
    }
    let unused = pull_for_task(&store, &server, "unused").await;
    pull(&store, &name("pulled:1")).await.unwrap();
    pull(&store, &pinned("digest")).await.unwrap();
    store
        .tag(&name("tagged:1"), &reference("mine.test/tagged"))
        .await
        .unwrap();
    store
        .load(std::io::Cursor::new(old_docker_save(&image("loaded"), &[])))
        .await
        .unwrap();
    store.prepare_rootfs("c1", &ImageId(image("used").id())).unwrap();
    // A later pull for a task, under another name, installs the image again.
    server.put("first", "2", &image("first"));
    let options = PullOptions {
        origin: PullOrigin::Task,
        ..PullOptions::default()
    };
    assert!(
        !store
            .pull(&reference(&name("first:2")), options, None)
            .await
            .unwrap()
            .up_to_date
    );
    drop(store);
    // Earlier releases did not record who pulled an image.
    let path = scratch
        .path()
        .join(format!("image/images/{}.json", image("earlier").id().hex()));
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    record.as_object_mut().unwrap().remove("collectible").unwrap();
    fs::write(path, record.to_string()).unwrap();

    let store = open(scratch.path());
    let pruned = store
        .inner
        .collect_unused(85, &[pinned("rollback"), name("absent:1")], || Ok(100))
        .unwrap();
    assert!(pruned.bytes > 0 && store.inspect(unused.as_str()).is_err());
    assert_no_leftovers(scratch.path(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_starts_at_the_threshold_and_stops_below_it() {
    let server = Server::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    for name in ["a", "b", "c"] {
        pull_for_task(&store, &server, name).await;
    }
    store.collect_unused(0, Vec::new()).await.unwrap();
    store.inner.collect_unused(85, &[], || Ok(84)).unwrap();
    assert_no_leftovers(scratch.path(), 3);
    let usage = Cell::new(85);
    store
        .inner
        .collect_unused(85, &[], || Ok(usage.replace(usage.get() - 3)))
        .unwrap();
    assert_no_leftovers(scratch.path(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_a_task_has_just_obtained_survives_a_stale_list() {
    let server = Server::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let store = open(scratch.path());
    for name in ["unused", "cached", "current"] {
        pull_for_task(&store, &server, name).await;
    }
    store.collect_unused(0, Vec::new()).await.unwrap();
    for name in ["current", "new"] {
        pull_for_task(&store, &server, name).await;
    }
    let look_up_meanwhile = || {
        assert!(
            store
                .resolve_local(&reference(&format!("{}/cached:1", server.address)))
                .is_some()
        );
        Ok(100)
    };
    store.inner.collect_unused(85, &[], look_up_meanwhile).unwrap();
    assert_no_leftovers(scratch.path(), 3);
    store.inner.collect_unused(85, &[], || Ok(100)).unwrap();
    assert_no_leftovers(scratch.path(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_needs_no_free_space() {
    let server = Server::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let disk = scratch.path();
    mount("tmpfs", disk, "tmpfs", MountFlags::empty(), c"size=1m").unwrap();
    let id = pull_for_task(&open(disk), &server, "unused").await;
    let store = open(disk);
    let filled = fs::write(disk.join("fill"), vec![0; 1 << 20]);
    let pruned = store.collect_unused(85, Vec::new()).await;
    let names = fs::read_to_string(disk.join("image/repositories.json"));
    drop(store);
    unmount(disk, UnmountFlags::empty()).unwrap();
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    assert!(pruned.unwrap().bytes > 0 && !names.unwrap().contains(id.as_str()));
}
