//! What a stack's deploy sends, beside what the stock docker client sends for the same file.

use std::path::Path;

use serde_json::json;

use crate::fake::{Fake, SHOAL, docker};
use crate::recorded::{answer, recorded};

/// Managers compare lists by their order: where it differed, either client would replace the tasks that the other made.
#[test]
fn a_stack_has_its_lists_in_dockers_order() {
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
    let folder = tempfile::TempDir::new().unwrap();
    let file = folder.path().join("stack.yml");
    std::fs::write(&file, stack).unwrap();
    let arguments = ["stack", "deploy", "--detach", "--resolve-image", "never", "-c", file.to_str().unwrap(), "shop"];
    let fake = Fake::start(answer);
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
fn an_orchestrator_may_be_named_and_changes_nothing() {
    let fake = Fake::start(answer);
    let plain = fake.shoal(&["stack", "ls"]);
    assert!(plain.status.success());
    assert_eq!(fake.shoal(&["stack", "--orchestrator", "swarm", "ls"]), plain);
    assert_eq!(fake.shoal(&["stack", "ls", "--orchestrator=all"]), plain);
}
