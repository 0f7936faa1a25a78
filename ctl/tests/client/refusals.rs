//! What the stock docker client refuses, `shoal` refuses with the same exit code and at least the same words.

use std::path::Path;

use serde_json::json;

use crate::fake::{Answer, Fake, Request, SHOAL, docker, ok, refuse, text};
use crate::objects::service;
use crate::recorded;

#[test]
fn refusals_have_dockers_words_and_exit_codes() {
    let fake = Fake::start(answer);
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in FILES {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    let mut differences = String::new();
    for line in include_str!("refusals.txt").lines().skip(1).flat_map(expanded) {
        let [(wanted, theirs), (code, ours)] = [&docker(), Path::new(SHOAL)].map(|program| {
            let output = fake.client(program).current_dir(&folder).args(line.split(' ')).output().unwrap();
            (output.status.code().unwrap(), text(&output.stderr))
        });
        // What docker leaves to the daemon, `shoal` may refuse by itself.
        let has_words = wanted == 0 || theirs.contains(SENT) || ours.contains(&message(&theirs));
        if code != wanted || !has_words {
            differences += &format!("{line}\n-- docker [{wanted}]\n{theirs}-- shoal [{code}]\n{ours}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

fn answer(request: &Request) -> Answer {
    match request.path() {
        _ if request.method == "POST" => refuse(400, SENT),
        "/services/agent" => {
            let mut agent = service();
            agent["Spec"]["Mode"] = json!({"Global": {}});
            ok(agent)
        }
        "/networks/netb" => ok(json!({"Id": "netb"})),
        "/swarm/unlockkey" => ok(json!({"UnlockKey": ""})),
        "/tasks" | "/nodes" => ok(json!([])),
        "/secrets" | "/configs" if request.target.contains("gone") => ok(json!([])),
        _ => recorded::answer(request),
    }
}

fn expanded(line: &str) -> Vec<String> {
    match line.split(['<', '>']).collect::<Vec<_>>()[..] {
        [head, choices, tail] => choices.split('|').map(|choice| format!("{head}{choice}{tail}")).collect(),
        _ => vec![line.to_owned()],
    }
}

/// Docker's first line, under our name, up to where Go's own library speaks.
fn message(told: &str) -> String {
    let line = told.trim().lines().next().unwrap().trim_start_matches("docker: ").trim_start_matches("Error: ");
    let of_go = ["strconv.", "template: ", "parse error on", "parse \"", "parsing time"];
    let end = of_go.iter().filter_map(|start| line.find(start)).min().unwrap_or(line.len());
    line[..end].replace("docker", "shoal")
}

const SENT: &str = "this daemon changes nothing";

const FILES: [(&str, &str); 5] = [
    ("empty", ""),
    ("plain", "a b\n"),
    ("nameless", "=x\n"),
    ("pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
    ("stack.yml", "{services: {a: {image: a, networks: [gone]}}, networks: {gone: {external: true}}}"),
];
