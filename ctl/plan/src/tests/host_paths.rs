//! Which node a host path leads to.

use shoal_api::types::{HostPath, NodeHostPaths};
use shoal_syntax::label::{HOME, HOME_PATHS_ON};

use super::fake::World;
use crate::Found;
use crate::spec::{binds, creates_source};

const DB: &str = "db: {volumes: [/srv/db:/d]}";

/// Gives the answers of the nodes `a` and `b`: `-` for nothing, `empty`, `down`, or the identity of a directory with data.
fn with_answers(mut world: World, answers: [&str; 2]) -> World {
    for (id, answer) in ["a", "b"].into_iter().zip(answers) {
        let mut node = NodeHostPaths {
            node_id: id.to_owned(),
            hostname: format!("host-{id}"),
            ..NodeHostPaths::default()
        };
        match answer {
            "-" => {}
            "down" => node.error = "it is down".to_owned(),
            "empty" => drop(node.paths.insert(
                "/srv/db".to_owned(),
                HostPath {
                    is_empty: true,
                    identity: id.to_owned(),
                },
            )),
            _ => drop(node.paths.insert(
                "/srv/db".to_owned(),
                HostPath {
                    is_empty: false,
                    identity: answer.to_owned(),
                },
            )),
        }
        world.swarm.host_paths.push(node);
    }
    world
}

/// Returns the node that the service is sent to, `any`, or the refusal.
fn place(mut world: World, services: &str) -> String {
    match world.up(services) {
        mounts if mounts == "/srv/db" => world
            .spec("db")
            .labels
            .get(HOME_PATHS_ON)
            .map_or("any", String::as_str)
            .to_owned(),
        refusal => refusal,
    }
}

#[test]
fn a_service_goes_to_the_one_node_that_has_its_path() {
    let two_places = "shop_db mounts /srv/db, which has data on host-a and on host-b";
    for (answers, elsewhere, on_node) in [
        (["-", "-"], "any", "any"),
        (["-", "1"], "b", "b"),
        (["empty", "1"], "b", "b"),
        (["-", "empty"], "b", "b"),
        (["empty", "empty"], "any", "any"),
        (["1", "1"], "any", "any"),
        (["1", "2"], two_places, "any"),
        (["1", "down"], "a", "a"),
        (
            ["-", "down"],
            "shop_db mounts /srv/db, which may be on host-b: it is down",
            "any",
        ),
    ] {
        assert_eq!(
            place(with_answers(World::elsewhere(), answers), DB),
            elsewhere,
            "{answers:?}"
        );
        assert_eq!(
            place(with_answers(World::on_node(), answers), DB),
            on_node,
            "{answers:?}"
        );
    }
}

#[test]
fn an_empty_directory_on_a_cloned_host_is_not_taken_for_the_data() {
    // The empty directory's identity is its node's ID.
    assert_eq!(place(with_answers(World::elsewhere(), ["empty", "a"]), DB), "b");
}

#[test]
fn a_reader_stays_with_what_an_earlier_service_wrote() {
    let mut world = World::elsewhere();
    world.up(DB);
    world.up("viewer: {volumes: ['/srv/db:/d:ro']}");
    assert_eq!(world.spec("viewer").labels[HOME], "true");
}

#[test]
fn a_constraint_chooses_among_the_nodes() {
    let services = "db: {volumes: [/srv/db:/d], deploy: {placement: {constraints: [node.hostname==host-b]}}}";
    assert_eq!(place(with_answers(World::elsewhere(), ["1", "2"]), services), "any");
}

#[test]
fn data_apart_from_the_home_is_refused() {
    let mut world = World::elsewhere();
    world.up("db: {volumes: [named:/n]}");
    let refusal = place(with_answers(world, ["-", "1"]), DB);
    assert_eq!(
        refusal,
        "shop_db mounts /srv/db, which has data on host-b, but its other data is on host-a"
    );
}

#[test]
fn a_path_that_was_found_is_not_taken_for_another_checkouts() {
    let mut world = with_answers(World::elsewhere(), ["-", "1"]);
    world.up(DB);
    let first = world.request.clone();
    world.swarm.host_paths.clear();
    world.up(DB);
    assert_eq!(world.request, first);
    assert_eq!(world.up("db: {volumes: [./db:/d]}"), "shop_files-project:files/db");
}

#[test]
fn a_read_only_path_that_no_node_has_is_created_on_a_home() {
    let mut world = with_answers(World::elsewhere(), ["-", "-"]);
    for _ in 0..2 {
        world.up("db: {volumes: [/srv/db:/d:ro]}");
        let spec = world.spec("db");
        assert_eq!(spec.labels[HOME], "true");
        assert!(binds(spec).all(|mount| mount.bind_options.as_ref().unwrap().create_mountpoint));
    }
}

#[test]
fn a_path_that_only_the_client_has_is_not_read_as_an_empty_directory() {
    for services in ["db: {volumes: [/srv/db:/d:ro]}", "db: {volumes: [/srv/db:/d]}"] {
        let mut world = with_answers(World::elsewhere(), ["-", "-"]);
        world.put("/srv/db", Found::Directory);
        assert_eq!(
            place(world, services),
            "shop_db reads /srv/db, which is on this machine but on no node"
        );
    }
}

#[test]
fn a_constraint_that_allows_several_nodes_does_not_end_the_search() {
    for (constraint, expected) in [("node.labels.db != no", "b"), ("node.hostname != host-b", "any")] {
        let services = format!("db: {{volumes: [/srv/db:/d], deploy: {{placement: {{constraints: [{constraint}]}}}}}}");
        assert_eq!(place(with_answers(World::elsewhere(), ["-", "1"]), &services), expected);
    }
}

#[test]
fn the_directory_that_a_volume_binds_is_looked_for_too() {
    let mut world = with_answers(World::elsewhere(), ["empty", "1"]);
    for _ in 0..2 {
        world.up("db: {volumes: [bound:/d]}");
        assert_eq!(world.spec("db").labels[HOME_PATHS_ON], "b");
    }
}

#[test]
fn a_reader_does_not_get_either_of_two_directories() {
    let world = with_answers(World::elsewhere(), ["1", "2"]);
    let refusal = place(world, "db: {volumes: [/srv/db:/d:ro]}");
    assert!(refusal.ends_with("has data on host-a and on host-b"), "{refusal}");
}

#[test]
fn only_the_written_directories_of_the_project_are_marked_for_backups() {
    let services = "db: {volumes: ['./data:/d', './app.conf:/a', './conf:/c:ro', '../shared:/s']}";
    let mut world = World::on_node();
    world.up(services);
    assert_eq!(world.spec("db").labels["shoal-project-binds"], "/p/shop/data");

    world.down();
    world.swarm.client_node = None;
    world.up(services);
    assert_eq!(world.spec("db").labels["shoal-project-binds"], "/p/shop/data");

    world.put("/p/shop/data/pg", Found::Directory);
    world.up("db: {volumes: ['./data/pg:/d']}");
    assert_eq!(world.spec("db").labels["shoal-project-binds"], "/p/shop/data/pg");
}

#[test]
fn a_path_that_the_only_possible_node_has_is_never_created_again() {
    let pinned = "db: {volumes: [/srv/db:/d], deploy: {placement: {constraints: [node.id==b]}}}";
    for (answers, creates) in [(["-", "empty"], false), (["empty", "-"], true)] {
        let mut world = with_answers(World::elsewhere(), answers);
        world.up(pinned);
        assert_eq!(binds(world.spec("db")).any(creates_source), creates, "{answers:?}");
    }
}
