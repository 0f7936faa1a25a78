//! Tests that `shoal` rejects whatever the Docker CLI rejects, with the same exit code and a message that contains
//! Docker's.

use std::path::Path;

use serde_json::json;

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, docker, error_response, ok, text};
use crate::objects::service;
use crate::recorded;

#[test]
fn errors_match_dockers_messages_and_exit_codes() {
    let fake = FakeDaemon::start(respond);
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in FILES {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    let mut differences = String::new();
    for line in include_str!("refusals.txt").lines().skip(1).flat_map(expanded) {
        let [(expected_code, theirs), (code, ours)] = [&docker(), Path::new(SHOAL)].map(|program| {
            let output = fake
                .client(program)
                .current_dir(&directory)
                .args(line.split(' '))
                .output()
                .unwrap();
            (output.status.code().unwrap(), text(&output.stderr))
        });
        // `shoal` may itself reject input that Docker leaves to the daemon.
        let message_matches = expected_code == 0 || theirs.contains(SENT) || ours.contains(&message(&theirs));
        if code != expected_code || !message_matches {
            differences += &format!("{line}\n-- docker [{expected_code}]\n{theirs}-- shoal [{code}]\n{ours}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

#[test]
fn the_closest_command_is_suggested_first() {
    let stderr = text(&FakeDaemon::start(respond).shoal(&["servce"]).stderr);
    assert!(
        stderr.contains("hint: did you mean service, secret, user, survive?"),
        "{stderr}"
    );
}

fn respond(request: &RecordedRequest) -> FakeResponse {
    match request.path() {
        _ if request.method == "POST" => error_response(400, SENT),
        "/services/agent" => {
            let mut agent = service();
            agent["Spec"]["Mode"] = json!({"Global": {}});
            ok(agent)
        }
        "/networks/netb" => ok(json!({"Id": "netb"})),
        "/swarm/unlockkey" => ok(json!({"UnlockKey": ""})),
        "/tasks" | "/nodes" => ok(json!([])),
        "/secrets" | "/configs" if request.target.contains("gone") => ok(json!([])),
        _ => recorded::respond(request),
    }
}

fn expanded(line: &str) -> Vec<String> {
    match line.split(['<', '>']).collect::<Vec<_>>()[..] {
        [head, choices, tail] => choices
            .split('|')
            .map(|choice| format!("{head}{choice}{tail}"))
            .collect(),
        _ => vec![line.to_owned()],
    }
}

/// Returns the first line of Docker's error, with the program name replaced and any Go library text cut off.
fn message(stderr: &str) -> String {
    let line = stderr
        .trim()
        .lines()
        .next()
        .unwrap()
        .trim_start_matches("docker: ")
        .trim_start_matches("Error: ");
    let go_prefixes = ["strconv.", "template: ", "parse error on", "parse \"", "parsing time"];
    let end = go_prefixes
        .iter()
        .filter_map(|start| line.find(start))
        .min()
        .unwrap_or(line.len());
    line[..end].replace("docker", "shoal")
}

const SENT: &str = "this daemon changes nothing";

const FILES: [(&str, &str); 5] = [
    ("empty", ""),
    ("plain", "a b\n"),
    ("nameless", "=x\n"),
    ("pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
    (
        "stack.yml",
        "{services: {a: {image: a, networks: [gone]}}, networks: {gone: {external: true}}}",
    ),
];
