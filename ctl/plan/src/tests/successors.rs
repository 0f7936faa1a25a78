//! Renames that leave the old service beside the new one.

use super::fake::World;
use crate::{Found, Meaning};

const IN_USE: &str = "the container name store is in use by service shop_db";

#[test]
fn a_renamed_service_cannot_take_the_container_name_until_the_old_one_is_removed() {
    for volume in ["named:/d", "./data:/d", "./conf:/c:ro"] {
        for mut world in [World::elsewhere(), World::on_node()] {
            let services = format!("db: {{container_name: store, volumes: [{volume}]}}");
            let mounted = world.up(&services);
            let renamed = services.replace("db:", "pg:");
            assert_eq!(world.up(&renamed), IN_USE);

            world.prunes = true;
            assert_eq!(world.up(&renamed), mounted);
            assert!(!world.says("both write"));
        }
    }
}

#[test]
fn a_renamed_project_cannot_take_the_container_name_on_the_same_node() {
    let services = "db: {container_name: store, volumes: [./data:/d]}";
    let mut old = World::on_node();
    old.up(services);
    for (node, expected) in [("a", IN_USE), ("b", "/p/shop/data")] {
        let mut world = World::on_node();
        world.name = "renamed";
        world.swarm.client_node = Some(node.to_owned());
        world.other_services.clone_from(&old.swarm.services);
        assert_eq!(world.up(services), expected);
        assert_eq!(world.says("each stack has its own volumes"), node == "b");
    }
}

#[test]
fn a_running_service_keeps_its_name_and_data_when_its_directory_is_renamed() {
    for name in ["store", "db"] {
        let services = format!("db: {{container_name: {name}, volumes: [./data:/d]}}");
        let mut old = World::on_node();
        old.up(&services);
        let mut world = World::on_node();
        world.name = "moved";
        world.directory = "/p/moved";
        world.disk.entries.clear();
        world.put("/p/moved/data", Found::Directory);
        world.other_services.clone_from(&old.swarm.services);
        assert_eq!(world.up(&services), IN_USE.replace("store", name));
    }
}

#[test]
fn two_projects_with_one_container_name_need_data_that_is_certainly_separate() {
    for (volume, is_refused) in [("./data:/d", true), ("named:/d", false)] {
        let services = format!("db: {{container_name: store, volumes: [{volume}]}}");
        let mut old = World::on_node();
        old.up(&services);
        let mut world = World::on_node();
        world.name = "other";
        world.directory = "/p/other";
        world.other_services.clone_from(&old.swarm.services);
        assert_eq!(world.up(&services) == IN_USE, is_refused, "{volume}");
    }
}

#[test]
fn a_service_of_shoal_up_may_have_its_own_name_as_its_container_name() {
    let mut world = World::elsewhere();
    world.intent.meaning = Meaning::Swarm;
    world.up("db: {container_name: db, volumes: [named:/d]}");
    world.intent.meaning = Meaning::Compose;
    assert_eq!(
        world.up("pg: {container_name: db, volumes: [named:/d]}"),
        IN_USE.replace("store", "db")
    );
}

#[test]
fn a_container_name_names_one_container_of_a_project() {
    let db = "db: {container_name: store, network_mode: host}";
    let inactive = db.replace('{', "{profiles: [old], ");
    for first in [db, &inactive] {
        let mut world = World::elsewhere();
        world.up(db);
        assert_eq!(world.up(&format!("{first}\npg: {{container_name: store}}")), IN_USE);
    }
    assert_eq!(
        World::elsewhere().up("db: {container_name: store, deploy: {replicas: 2}}"),
        "service shop_db has the container name store, so it cannot have several replicas"
    );

    let mut world = World::elsewhere();
    world.up("store: {volumes: [named:/d]}");
    assert_eq!(
        world.up("db: {container_name: store, volumes: [scratch:/d]}"),
        "shop_scratch"
    );
}

#[test]
fn without_a_container_name_only_the_same_program_on_the_same_data_is_warned_of() {
    for (second, is_warned) in [
        ("pg: {volumes: [named:/d]}", true),
        ("pg: {volumes: [named:/d], command: dump}", false),
        ("pg: {volumes: [named:/d:ro]}", false),
        ("pg: {volumes: [scratch:/d]}", false),
        ("pg: {volumes: [named:/d]}\ndb: {volumes: [named:/d]}", false),
    ] {
        let mut world = World::elsewhere();
        world.up("db: {volumes: [named:/d]}");
        assert!(world.up(second).starts_with("shop_"));
        assert_eq!(
            world.says("shop_pg and shop_db both write the data at /d"),
            is_warned,
            "{second}"
        );
    }
}
