//! Data that a service would miss, because it is in a volume of another path or stack, or only on the client's machine.

use std::path::Path;

use shoal_api::types::{HostPath, NodeHostPaths, VolumeRecord};

use super::fake::World;
use crate::edits::{Comparison, LocalFiles, parts_of};
use crate::{Directory, Found, Meaning, OtherCopy, Questions, Version, stack_of_copy};

fn db(path: &str) -> String {
    format!("db: {{volumes: ['{path}:/d']}}")
}

/// Returns the stack's copy as another stack sees it.
fn copy_of(world: &World) -> OtherCopy {
    OtherCopy {
        stack: world.name.to_owned(),
        volume: world.swarm.copies[0].volume.clone(),
        record: world.swarm.copies[0].record.clone().unwrap(),
    }
}

fn assert_accepted(outcome: &str) {
    assert!(outcome.contains(":files"), "{outcome}");
}

/// Returns a swarm in which a client from before format version 17 has released and removed `shop_db` with this path.
fn with_old_volume(path: &str) -> World {
    let mut world = World::elsewhere();
    let directory = Directory::of(&world.read(&db(path)));
    world.swarm.volumes.push(VolumeRecord {
        name: directory.name(&Path::new("/p/shop").join(path), "volume"),
        node_id: "a".to_owned(),
        service: "shop_db".to_owned(),
        current: true,
        written: true,
        ..VolumeRecord::default()
    });
    world
}

#[test]
fn a_wider_mount_does_not_hide_an_old_volume() {
    for (old, new) in [
        ("./pg/data", "./pg"),
        ("./docker/volumes/postgres/pg_data", "./docker/volumes/postgres"),
    ] {
        let mut world = with_old_volume(old);
        assert_eq!(
            world.up(&db(new)),
            format!("the swarm has data for {old} in a separate volume, and {new} would start without that data")
        );
        world.intent.uses_checkout = true;
        assert_accepted(&world.up(&db(new)));
        world.intent.uses_checkout = false;
        world.down();
        assert_accepted(&world.up(&db(new)));
        assert_accepted(&world.up(&db(".")));
    }
}

#[test]
fn a_path_outside_the_project_is_neither_widened_nor_renamed_silently() {
    let mut world = World::elsewhere();
    world.up(&db("../pg/data"));
    world.swarm.volumes[0].written = true;
    world.swarm.volumes[0].service = "shop_db".to_owned();
    world.swarm.copies.clear();
    for _ in 0..2 {
        for new in ["../pg", "../shared"] {
            let outcome = world.up(&db(new));
            assert!(outcome.starts_with("the swarm has data for ../pg/data"), "{outcome}");
        }
        world.down();
    }
}

#[test]
fn a_renamed_path_does_not_leave_its_old_volume() {
    for (old, expected) in [
        ("./pg", "the swarm has data for ./pg, which is no longer here"),
        (
            "./anamethatistoolongtobeguessed",
            "the files no longer mount the path of the volume",
        ),
    ] {
        let outcome = with_old_volume(old).up(&db("./data"));
        assert!(outcome.starts_with(expected), "{outcome}");
    }
}

#[test]
fn an_old_volume_does_not_stop_unrelated_paths() {
    for (old, services) in [
        ("./data", "db: {volumes: [./conf:/d]}"),
        ("./pg", "db: {volumes: [./missing:/d]}"),
        ("./pg", "tests: {volumes: [./conf:/d]}"),
        ("./pg", "db: {volumes: [./pg:/d, ./conf:/c]}"),
        ("./pg/data", "db: {volumes: [./pg/data:/d, ./pg:/p]}"),
    ] {
        assert_accepted(&with_old_volume(old).up(services));
    }
}

#[test]
fn a_volumes_name_shows_whether_it_is_a_copy() {
    assert_eq!(stack_of_copy("shop_files-project-e0d5dd5cf9"), Some("shop"));
    assert_eq!(stack_of_copy("my_shop_data-db-26c98b02cc"), Some("my_shop"));
    assert_eq!(stack_of_copy("shop_db-own-26c98b02cc-1"), None);
    assert_eq!(stack_of_copy("shop_db-data"), None);
}

#[test]
fn a_renamed_project_does_not_leave_its_old_volume() {
    for (services, old_directory, is_in_use, is_refused) in [
        ("db: {volumes: [./data:/d]}", Found::Nothing, false, true),
        ("db: {volumes: [./data:/d]}", Found::Directory, false, false),
        ("db: {volumes: [./data:/d]}", Found::Nothing, true, false),
        ("db: {volumes: [./other:/d]}", Found::Nothing, false, false),
        ("wiki: {volumes: [./data:/d]}", Found::Nothing, false, false),
        ("backup: {volumes: [../shop/data:/d:ro]}", Found::Directory, true, true),
    ] {
        let mut world = with_old_volume("./data");
        world.name = "store";
        world.directory = "/p/store";
        world.put("/p/shop", old_directory);
        world.swarm.volumes[0].in_use = is_in_use;
        let outcome = world.up(services);
        assert_eq!(
            outcome.starts_with("stack shop has its own copy"),
            is_refused,
            "{services}: {outcome}"
        );
        world.intent.uses_checkout = true;
        assert_accepted(&world.up(services));
    }
}

#[test]
fn a_writer_is_told_of_another_stacks_reader() {
    let mut backup = World::elsewhere();
    backup.name = "backup";
    backup.directory = "/p/backup";
    backup.up("job: {volumes: [../shop/data:/d:ro]}");
    let others = [copy_of(&backup)];
    for (path, meaning, is_in_use, is_refused, warns) in [
        ("./data", Meaning::Compose, true, true, false),
        ("./data", Meaning::Swarm, true, false, true),
        ("./data", Meaning::Compose, false, false, false),
        ("./conf", Meaning::Compose, true, false, false),
    ] {
        let mut world = World::elsewhere();
        world.intent.meaning = meaning;
        world.add_volume(&others[0].volume);
        world.swarm.volumes[0].in_use = is_in_use;
        let stack = world.read(&db(path));
        assert_eq!(world.plan(&stack, &others).is_err(), is_refused);
        assert_eq!(world.says("stack backup reads its own copy of ./data"), warns);
    }
}

#[test]
fn the_only_possible_node_must_have_a_host_path_that_the_client_has() {
    for (nodes, constraints) in [(1, ""), (2, "node.hostname==host-a")] {
        let services =
            format!("db: {{volumes: [/seed:/s:ro], deploy: {{placement: {{constraints: [{constraints}]}}}}}}");
        let mut world = World::elsewhere();
        world.swarm.nodes.truncate(nodes);
        world.put("/seed", Found::Directory);
        world.swarm.host_paths.push(NodeHostPaths {
            node_id: "a".to_owned(),
            ..NodeHostPaths::default()
        });
        assert_eq!(
            world.up(&services),
            "shop_db reads /seed, which is on this machine but on no node"
        );
        let empty = HostPath {
            is_empty: true,
            identity: "a".to_owned(),
        };
        world.swarm.host_paths[0].paths.insert("/seed".to_owned(), empty);
        assert_eq!(world.up(&services), "/seed");
    }
}

#[test]
fn a_read_only_or_known_parent_does_not_hide_an_old_volume_silently() {
    for (before, after) in [
        ("db: {volumes: [./pg/data:/d]}", "db: {volumes: [./pg:/p:ro]}"),
        ("db: {volumes: [./pg/data:/d, ./pg:/p]}", "db: {volumes: [./pg:/p]}"),
    ] {
        let mut world = with_old_volume("./pg/data");
        world.up(before);
        assert!(!world.says("does not show"));
        let outcome = world.up(after);
        assert!(outcome.starts_with("the swarm has data for ./pg/data"), "{outcome}");
        world.down();
        world.up(after);
        assert!(world.says("./pg does not show the data"), "{after}");
    }
}

#[test]
fn a_reader_in_the_same_directory_is_told_of_another_stacks_data() {
    for (path, sent_bytes, is_refused, warns) in [
        ("./data", 0, true, false),
        ("./data/uploads", 0, true, false),
        ("./data", 1, false, true),
        (".", 0, false, true),
        ("./conf", 0, false, false),
    ] {
        let mut shop = World::elsewhere();
        shop.up(&db("./data"));
        let mut others = [copy_of(&shop)];
        let file = others[0].record.files.get_mut("files/data").unwrap();
        file.sent.as_mut().unwrap().state.size = sent_bytes;
        let mut world = World::elsewhere();
        world.name = "backup";
        let stack = world.read(&format!("backup: {{volumes: ['{path}:/d:ro']}}"));
        assert_eq!(world.plan(&stack, &others).is_err(), is_refused, "{path}");
        assert_eq!(world.says("without what stack shop may have written"), warns, "{path}");
        world.intent.uses_checkout = true;
        world.plan(&stack, &others).unwrap();
    }
}

#[test]
fn a_reader_on_another_machine_gets_the_data_in_the_nodes_checkout() {
    for (path, expected) in [
        ("./data/uploads", "/p/shop/data/uploads"),
        (".", "immutable /p/shop/data"),
        ("./conf", "immutable"),
    ] {
        let mut world = World::on_node();
        world.add_checkout("/q/shop");
        world.up(&db("./data"));
        world.swarm.client_node = None;
        world.directory = "/q/shop";
        assert_eq!(world.up(&format!("backup: {{volumes: ['{path}:/d:ro']}}")), expected);
    }
}

#[test]
fn a_path_that_is_replaced_after_down_stays_written() {
    let reader = "db: {volumes: [./data:/d:ro]}";
    let stays_written = |world: &World| {
        let stack = world.read(reader);
        let input = world.input(&stack);
        let path = Path::new("/p/shop/data");
        let updates = parts_of(input, &Questions::new(input).copies, path);
        updates[0].paths[path].is_written
    };
    let mut world = World::elsewhere();
    world.up(&db("./data"));
    world.down();
    assert!(stays_written(&world));
    world.up(reader);
    assert!(!stays_written(&world));
}

#[test]
fn a_directory_that_only_a_fetch_has_created_is_not_renamed_silently() {
    for (file, is_refused) in [("rows", true), ("pg/rows", true), ("unrelated", false)] {
        let mut world = World::elsewhere();
        world.up(&db("./pg"));
        let record = world.swarm.copies[0].record.as_mut().unwrap();
        let fetched = record.files.entry("files/pg/rows".to_owned()).or_default();
        fetched.own.insert("laptop".to_owned(), Some(Version::default()));
        world.down();
        world.put(&format!("/p/shop/data/{file}"), Found::OtherFile);
        let outcome = world.up(&db("./data"));
        assert_eq!(
            outcome.contains("./pg, which is no longer here"),
            is_refused,
            "{outcome}"
        );
    }
}

#[test]
fn a_renamed_directory_is_recognized_by_its_identity() {
    for (mounts, warning) in [
        ("'./old:/o:ro'", "the swarm keeps the data of ./data"),
        ("./data:/d, ./old:/o", "./data is a new directory here"),
    ] {
        let mut world = World::elsewhere();
        world.up(&db("./data"));
        world.down();
        world.put("/p/shop/old", Found::Directory);
        world
            .disk
            .identities
            .insert("/p/shop/old".into(), "/p/shop/data".to_owned());
        world.disk.identities.insert("/p/shop/data".into(), "new".to_owned());
        let services = format!("db: {{volumes: [{mounts}]}}");
        let outcome = world.up(&services);
        assert!(outcome.starts_with("the swarm has data for ./data"), "{outcome}");
        world.intent.uses_checkout = true;
        world.up(&services);
        assert!(world.says(warning), "{:?}", world.notes);
    }
}

#[test]
fn a_deployed_directory_is_not_exchanged_or_deleted_silently() {
    let services = "db: {volumes: [./data:/d, ./conf:/c]}";
    let data = Path::new("/p/shop/data");
    let mut world = World::elsewhere();
    world.up(services);
    world.disk.identities.insert(data.into(), "/p/shop/conf".to_owned());
    world.disk.identities.insert("/p/shop/conf".into(), "other".to_owned());
    let outcome = world.up(services);
    assert!(outcome.contains("./conf, which has been moved"), "{outcome}");

    let stack = world.read(services);
    let input = world.input(&stack);
    let updates = parts_of(input, &Questions::new(input).copies, data);
    let record = world.swarm.copies[0].record.clone().unwrap();
    let comparison = Comparison {
        directory: &Directory::of(&stack),
        update: &updates[0],
        record: &record,
        local: &LocalFiles::new(),
    };
    comparison.record_replaced_directories(&world.disk, world.swarm.copies[0].record.as_mut().unwrap());
    assert_accepted(&world.up(services));
    assert!(!world.says("./data is a new directory"));

    world.disk.identities.insert(data.into(), "new".to_owned());
    for (found, warning) in [
        (Found::Directory, "./data is a new directory"),
        (Found::Nothing, "./data is missing here"),
    ] {
        world.put("/p/shop/data", found);
        for warns in [true, false] {
            assert_accepted(&world.up(services));
            assert_eq!(world.says(warning), warns, "{:?}", world.notes);
        }
    }
}

#[test]
fn a_new_mount_warns_of_an_old_volume_that_the_files_have_left() {
    for (mounts, warns) in [("./conf:/c:ro", true), ("./conf:/c:ro, ./pg:/d", false)] {
        let mut world = with_old_volume("./pg");
        world.up(&format!("db: {{volumes: [{mounts}]}}"));
        assert_eq!(world.says("keeps the data of ./pg in the volume"), warns, "{mounts}");
    }
}
