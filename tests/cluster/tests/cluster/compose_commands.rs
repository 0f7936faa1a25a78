//! `shoal compose`, for a project whose tasks and volumes are on another node.

use shoal_cluster_tests::{Client, Swarm};

use super::releases::{Project, assert_has};

const FILE: &str = "
x-base: &base
  image: IMAGE
  init: true
  deploy: {placement: {constraints: [node.role==worker]}}
services:
  db:
    <<: *base
    command: [sh, -c, 'echo started; exec sleep 1d']
    volumes: ['data:/data']
  tool:
    <<: *base
    profiles: [tools]
    entrypoint: [echo]
    volumes: ['data:/data']
volumes: {data: }
";

#[test]
fn only_down_with_volumes_deletes_the_data() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write("compose.yaml", &FILE.replace("IMAGE", &registry.push_shell("shell", "1")));
    project.shoal("compose up -d").ok();
    assert_eq!(project.shell("echo row | shoal compose exec -T db sh -c 'cat >/data/rows; exit 7'").code, 7);
    assert_eq!(project.shoal("compose run --rm --entrypoint cat tool /data/rows").ok(), "row");

    project.shoal("compose stop").ok();
    assert_eq!(project.shoal("compose ps -a --format {{.Service}}:{{.State}}:{{.Node}}").ok(), "db:exited:host2");
    assert_has(project.shoal("compose logs").ok(), &["shop_db.1@host2", "started"]);
    project.shoal("compose start").ok();
    assert_eq!(project.shoal("compose exec db cat /data/rows").ok(), "row");

    let before = project.tasks();
    project.shoal("compose up -d --force-recreate").ok();
    let recreated = project.tasks();
    assert_ne!(recreated, before);
    project.shoal("compose up -d").ok();
    assert_eq!(project.tasks(), recreated);

    project.shoal("compose down").ok();
    assert_has(project.shoal("down --volumes").ok(), &["Removing volume shop_data on host2"]);
    project.shoal("compose up -d").ok();
    assert_eq!(project.shoal("compose exec db ls /data").ok(), "");
}
