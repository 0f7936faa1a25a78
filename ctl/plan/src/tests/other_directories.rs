//! Compose files of one project in several directories.

use std::path::Path;

use super::fake::World;
use crate::*;

const DB: &str = "db: {volumes: [./data:/d]}";
const ELSEWHERE: &str = "stack shop was released from another directory, so";

/// Returns a swarm whose stack was released from `first`, and a client in `then`.
fn released(first: &'static str, services: &str, then: &'static str, repositories: &[&str]) -> World {
    let mut world = World::elsewhere();
    // A checkout usually lacks the data that services write.
    world.disk.entries.remove(Path::new("/p/shop/data"));
    for root in repositories {
        world.put(root, Found::Directory);
        world.put(&format!("{root}/.git"), Found::Directory);
    }
    world.put(first, Found::Directory);
    world.directory = first;
    assert!(world.up(services).starts_with("shop_files-"));
    world.directory = then;
    world
}

#[test]
fn a_directory_above_or_below_does_not_get_the_data_of_its_namesake() {
    for (first, then, source) in [
        ("/p/shop", "/p/shop/tests", "../data"),
        ("/p/shop/deploy", "/p/shop", "./deploy/data"),
    ] {
        let mut world = released(first, DB, then, &[]);
        assert_eq!(
            world.up(DB),
            format!("{ELSEWHERE} ./data would get the data of {source}")
        );

        let CopyOnNode { volume, record, .. } = &world.swarm.copies[0];
        let named = NamedPaths {
            directory: Directory::of(&world.read(DB)),
            paths: vec![format!("{then}/data").into()],
        };
        assert!(!named.cover(&world.disk, volume, record.as_ref()));

        world.intent.uses_checkout = true;
        assert!(world.up(DB).starts_with("shop_files-"));
        world.intent.uses_checkout = false;
        assert!(world.up(DB).starts_with("shop_files-"));
    }
}

#[test]
fn a_path_that_another_directory_has_spelled_differently_does_not_start_again() {
    let outside = "db: {volumes: [../data:/d]}";
    for (first, services, then, later, source) in [
        (
            "/p/shop",
            DB,
            "/p/shop/ops",
            "backup: {volumes: [../data:/d:ro]}",
            "../data",
        ),
        ("/p/shop", DB, "/p/shop/deploy", outside, "../data"),
        ("/p/shop/deploy", outside, "/p/shop", DB, "./data"),
        (
            "/p/shop/deploy",
            outside,
            "/p/shop",
            "backup: {volumes: [./data:/d:ro]}",
            "./data",
        ),
    ] {
        let mut world = released(first, services, then, &[]);
        let refusal = format!("{ELSEWHERE} {source} would lack what its services have written");
        assert_eq!(world.up(later), refusal);
    }
}

#[test]
fn the_place_in_a_repository_tells_another_directory_from_another_checkout() {
    let repositories = ["/p/shop", "/ci/job", "/p/shop/worktree"];
    for same in ["/ci/job", "/p/shop/worktree"] {
        assert!(
            released("/p/shop", DB, same, &repositories)
                .up(DB)
                .starts_with("shop_files-")
        );
    }
    assert_eq!(
        released("/p/shop", DB, "/ci/job/tests", &repositories).up(DB),
        format!("{ELSEWHERE} ./data would get the data of ../data")
    );
    let mut renamed = released("/p/shop/deploy", DB, "/ci/job/infra", &repositories);
    assert_eq!(
        renamed.up(DB),
        format!("{ELSEWHERE} ./data would get the data of ../deploy/data")
    );
    renamed.intent.uses_checkout = true;
    assert!(renamed.up(DB).starts_with("shop_files-"));
    renamed.intent.uses_checkout = false;
    renamed.directory = "/p/shop/deploy";
    assert_eq!(
        renamed.up(DB),
        format!("{ELSEWHERE} ./data would get the data of ../infra/data")
    );
}

#[test]
fn a_file_that_has_left_its_directory_does_not_start_empty() {
    for repositories in [&["/p/shop"][..], &[]] {
        let mut world = released("/p/shop/docker", "db: {volumes: [../data:/d]}", "/p/shop", repositories);
        world.disk.entries.remove(Path::new("/p/shop/docker"));
        assert_eq!(
            world.up(DB),
            format!("{ELSEWHERE} ./data would lack what its services have written")
        );
    }
}

#[test]
fn a_nested_path_and_an_export_leave_the_guard_in_place() {
    let services = "db: {volumes: [./data/db:/d]}";
    let refusal = format!("{ELSEWHERE} ./data/db would get the data of ../data/db");
    let mut world = released("/p/shop", services, "/export", &["/p/shop", "/ci/job"]);
    assert!(world.up(services).starts_with("shop_files-"));
    world.directory = "/ci/job/tests";
    assert_eq!(world.up(services), refusal);

    let mut world = released("/p/shop", services, "/export/tests", &[]);
    world.put("/export", Found::Directory);
    world.put("/export/compose.yaml", Found::TextFile);
    assert_eq!(world.up(services), refusal);
}

#[test]
fn another_directory_does_not_get_the_real_directory_on_a_node() {
    let mut world = World::on_node();
    for path in [
        "/p/shop/.git",
        "/p/shop/deploy/data",
        "/laptop/.git",
        "/laptop/deploy/compose.yaml",
    ] {
        world.put(path, Found::Directory);
    }
    world.directory = "/p/shop/deploy";
    world.up(DB);
    world.swarm.client_node = None;
    // The last round follows an `up` from the laptop, which must label the service again.
    for is_down in [false, true, false] {
        if is_down {
            world.down();
        }
        for other in ["/laptop/tests", "/laptop"] {
            world.directory = other;
            assert_eq!(
                world.up(DB),
                format!("{ELSEWHERE} ./data would get the data of /p/shop/deploy/data")
            );
        }
        world.directory = "/laptop/deploy";
        assert_eq!(world.up(DB), "/p/shop/deploy/data");
    }
}

#[test]
fn a_subdirectory_of_a_project_does_not_get_the_directory_of_a_node_without_git() {
    let mut world = World::on_node();
    world.up(DB);
    world.swarm.client_node = None;
    world.put("/laptop/compose.yaml", Found::TextFile);
    world.directory = "/laptop/tests";
    assert_eq!(
        world.up(DB),
        format!("{ELSEWHERE} ./data would get the data of /p/shop/data")
    );
    world.directory = "/laptop";
    assert_eq!(world.up(DB), "/p/shop/data");
}

#[test]
fn a_sibling_or_an_absolute_path_does_not_read_a_frozen_copy() {
    for volume in ["../deploy/data", "/p/shop/deploy/data"] {
        let mut world = released("/p/shop/deploy", DB, "/p/shop/ops", &[]);
        let refusal = format!("{ELSEWHERE} ../deploy/data would lack what its services have written");
        assert_eq!(world.up(&format!("backup: {{volumes: ['{volume}:/d:ro']}}")), refusal);
    }
}
