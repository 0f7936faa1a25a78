//! Tests of the requests, output and exit codes of the commands that start, list and cancel moves.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, ok, text};

fn status(phase: &str, done: usize) -> Value {
    json!({
        "ID": "move1", "Kind": "container", "Name": "db", "From": {"Hostname": "host1"}, "To": {"Hostname": "host2"},
        "Phase": phase, "Finished": matches!(phase, "started" | "aborted"), "Progress": {"Total": 1000, "Done": done},
        "Error": if phase == "aborted" { "not enough space" } else { "" }
    })
}

/// Starts a daemon whose move is in the next of `phases` at each poll.
fn daemon(phases: &'static [&'static str]) -> FakeDaemon {
    let polls = AtomicUsize::new(0);
    FakeDaemon::start(move |request| match request.path() {
        "/shoal/moves" => {
            let poll = polls.fetch_add(1, Ordering::Relaxed).min(phases.len() - 1);
            ok(json!([status(phases[poll], poll)]))
        }
        "/nodes/host1" => ok(json!({"ID": "node1", "Spec": {"Role": "worker", "Availability": "active"}})),
        "/shoal/nodes/node1/move-volumes" => ok(json!([status("checking", 0)])),
        "/shoal/volume-records" => ok(json!([])),
        _ => ok(status("checking", 0)),
    })
}

pub(crate) fn run(fake: &FakeDaemon, command: &str) -> (Option<i32>, String, String) {
    let output = fake.shoal(&command.split(' ').collect::<Vec<_>>());
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

pub(crate) fn targets(fake: &FakeDaemon) -> Vec<String> {
    fake.take().into_iter().map(|request| request.target).collect()
}

#[test]
fn a_pipe_gets_one_line_per_phase() {
    let fake = daemon(&["copying", "copying", "committed", "started"]);
    let out = "move1\ndb: checking\ndb: copying from host1 to host2\ndb: starting on host2\ndb: moved to host2\n";
    assert_eq!(
        run(&fake, "container move db host2"),
        (Some(0), out.to_owned(), String::new())
    );
    assert_eq!(targets(&fake)[0], "/shoal/containers/db/move?node=host2");
}

#[test]
fn an_aborted_move_fails_with_its_reason() {
    let fake = daemon(&["aborted"]);
    let error = "error: failed to move container db to host2: not enough space\n";
    assert_eq!(
        run(&fake, "container move --quiet db host2"),
        (Some(1), "move1\n".to_owned(), error.to_owned())
    );
    assert_eq!(
        run(&fake, "move ls --format {{.Phase}}:{{.Error}}").1,
        "aborted:not enough space\n"
    );
}

#[test]
fn the_move_of_a_group_names_its_members() {
    let fake = FakeDaemon::start(|request| {
        let mut status = status("aborted", 0);
        status["Members"] = json!(["db", "web"]);
        ok(if request.path() == "/shoal/moves" {
            json!([status])
        } else {
            status
        })
    });
    let errors = "These services share a home, and move together: db, web\n\
                  error: failed to move db, web to host2: not enough space\n";
    assert_eq!(run(&fake, "service move web host2").2, errors);
    assert_eq!(run(&fake, "move ls --format {{.Members}}").1, "db, web\n");
}

#[test]
fn a_detached_move_is_not_polled_and_can_be_cancelled() {
    let fake = daemon(&["copying"]);
    assert_eq!(run(&fake, "service move --detach db.1 host2").1, "move1\n");
    assert_eq!(run(&fake, "move cancel --force move1").1, "move1\n");
    assert_eq!(
        targets(&fake),
        [
            "/shoal/services/db.1/move?node=host2",
            "/shoal/moves/move1/cancel?force=1"
        ]
    );
}

#[test]
fn only_the_request_that_moves_the_volumes_drains_the_node() {
    let fake = daemon(&["started"]);
    assert_eq!(
        run(
            &fake,
            "node update --availability drain --move-volumes --label-add a=b host1"
        )
        .0,
        Some(0)
    );
    let requests = fake.take();
    assert!(requests[1].is("POST", "/nodes/node1/update"), "{requests:?}");
    assert_eq!(requests[1].json()["Availability"], "active");
    assert!(
        requests[2].is("POST", "/shoal/nodes/node1/move-volumes"),
        "{requests:?}"
    );

    for flags in [
        "--move-volumes",
        "--availability drain --detach",
        "--availability drain --move-volumes -d --wait",
    ] {
        assert_eq!(run(&fake, &format!("node update {flags} host1")).0, Some(1), "{flags}");
        assert!(fake.take().is_empty(), "{flags}");
    }
}
