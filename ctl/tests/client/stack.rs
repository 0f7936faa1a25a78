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
    let arguments = [
        "stack",
        "deploy",
        "--detach",
        "--resolve-image",
        "never",
        "-c",
        file.to_str().unwrap(),
        "shop",
    ];
    let fake = FakeDaemon::start(respond);
    let [theirs, ours] = [docker().as_path(), Path::new(SHOAL)].map(|program| {
        let body = recorded(&fake, program, &arguments).last().unwrap().json();
        let task = &body["TaskTemplate"];
        let container =
            ["Secrets", "DNSConfig", "CapabilityAdd", "Ulimits", "Env"].map(|key| &task["ContainerSpec"][key]);
        json!([
            container,
            task["Networks"],
            task["Placement"]["Constraints"],
            body["EndpointSpec"]["Ports"]
        ])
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

#[test]
fn an_empty_entrypoint_flag_clears_the_images_entrypoint() {
    let fake = FakeDaemon::start(respond);
    let arguments = [
        "service",
        "create",
        "--detach",
        "--no-resolve-image",
        "--entrypoint",
        "",
        "web:2",
        "true",
    ];
    let body = recorded(&fake, Path::new(SHOAL), &arguments).last().unwrap().json();
    assert_eq!(body["TaskTemplate"]["ContainerSpec"]["Command"], json!([""]));
}

#[test]
fn the_encoding_of_a_stack_file_does_not_change_the_result() {
    let fake = FakeDaemon::start(respond);
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = |bytes: &[u8]| {
        std::fs::write(file.path(), bytes).unwrap();
        fake.shoal(&["stack", "config", "-c", file.path().to_str().unwrap()])
    };
    let clean = config(b"services:\n  web:\n    image: web\n");
    let saved = "\u{feff}services:\r\n  web:\r\n    image: web\r\n---\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    assert!(clean.status.success());
    assert_eq!(config(&saved.collect::<Vec<u8>>()), clean);
    assert_eq!(
        config(b"# caf\xe9\nservices:\n  web: # caf\xe9\n    image: web\n"),
        clean
    );
    for latin1 in [
        &b"# \xe9\nservices: {web: {image: web, user: \xe9}}"[..],
        b"\nservices: {web: {user: '#\xe9'}}",
    ] {
        assert!(String::from_utf8_lossy(&config(latin1).stderr).contains("line 2 is not valid UTF-8"));
    }
}

#[test]
fn a_mistake_in_a_stack_file_is_reported_with_its_line() {
    let fake = FakeDaemon::start(respond);
    let file = tempfile::NamedTempFile::new().unwrap();
    for (content, expected) in [
        (
            "services:\n  web:\n    image: web\n    enviroment:\n      A: 1\n",
            "line 4: unknown key \"enviroment\" in services.web: did you mean environment?",
        ),
        (
            "x-base: &base\n  imgae: web\nservices:\n  web:\n    <<: *base\n",
            "line 2: unknown key \"imgae\" in services.web: did you mean image?",
        ),
        (
            "services:\n  web:\n    ports:\n      - {target: 1, mode: host}\n      - {target: 2, mode: odd}\n",
            "line 5: services.web.ports[1].mode: invalid value \"odd\"",
        ),
    ] {
        std::fs::write(file.path(), content).unwrap();
        let output = fake.shoal(&["stack", "config", "-c", file.path().to_str().unwrap()]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(expected), "{stderr}");
    }
}
