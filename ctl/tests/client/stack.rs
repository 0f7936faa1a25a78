//! Compares the requests of `stack deploy` with those of the Docker CLI for the same file.

use std::path::Path;

use serde_json::json;

use crate::fake::{FakeDaemon, SHOAL, docker};
use crate::recorded::{recorded, respond};

/// Managers compare lists in order. If the order differed, each client would replace the tasks that the other created.
#[test]
fn stack_lists_are_in_dockers_order() {
    let stack = r#"
services:
  web:
    image: web:2
    networks: [two, one]
    ports: ["90:81", "80:82", "100:50/udp", "100:50"]
    secrets: [s2, {source: s1, target: b}]
    dns: [2.2.2.2, 1.1.1.1]
    cap_add: [NET_ADMIN, CHOWN]
    ulimits: {nproc: 3, nofile: 5}
    environment: [Z=1, A=2]
    deploy: {placement: {constraints: [node.role==worker, node.id!=x]}}
networks: {one: , two: }
secrets: {s1: {external: true}, s2: {external: true}}
"#;
    let directory = tempfile::TempDir::new().unwrap();
    let file = directory.path().join("stack.yml");
    std::fs::write(&file, stack).unwrap();
    let arguments = ["stack", "deploy", "--detach", "--resolve-image", "never", "-c", file.to_str().unwrap(), "shop"];
    let fake = FakeDaemon::start(respond);
    let [theirs, ours] = [docker().as_path(), Path::new(SHOAL)].map(|program| {
        let body = recorded(&fake, program, &arguments).last().unwrap().json();
        let task = &body["TaskTemplate"];
        let container =
            ["Secrets", "DNSConfig", "CapabilityAdd", "Ulimits", "Env"].map(|key| &task["ContainerSpec"][key]);
        json!([container, task["Networks"], task["Placement"]["Constraints"], body["EndpointSpec"]["Ports"]])
    });
    assert_eq!(ours, theirs);
}

#[test]
fn orchestrator_flag_is_accepted_and_ignored() {
    let fake = FakeDaemon::start(respond);
    let plain = fake.shoal(&["stack", "ls"]);
    assert!(plain.status.success());
    assert_eq!(fake.shoal(&["stack", "--orchestrator", "swarm", "ls"]), plain);
    assert_eq!(fake.shoal(&["stack", "ls", "--orchestrator=all"]), plain);
}
