//! Tests of the commands that show the managers' volume records, drop them, or warn about the volumes on a node.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};
use crate::moves::{run, targets};
use crate::objects::{node, swarm};

/// Returns a current, written copy on host1, with some fields replaced.
fn record(name: &str, service: &str, changes: &Value) -> Value {
    let mut record = json!({
        "Name": name, "NodeID": "node1", "Hostname": "host1", "User": format!("{service}.1"), "Service": service,
        "Slot": 1, "InUse": true, "Current": true, "Written": true
    });
    record
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    record
}

fn copies() -> Value {
    let left = record(
        "data",
        "db",
        &json!({"Current": false, "Problem": "left", "NodeRemoved": true}),
    );
    let current = record("data", "db", &json!({}));
    json!({"HasRecords": true, "Nodes": [
        {"Hostname": "host1", "Volumes": [
            {"Name": "data", "Size": 2000, "Containers": ["db.1.x"], "Records": [current]},
            {"Name": "scratch", "Size": 0, "Containers": ["tool"]}]},
        {"Hostname": "host2", "Error": "node host2 is down", "Volumes": [
            {"Name": "old", "Unlisted": true, "Records": [{"Name": "old", "Written": true}]}]},
        {"Hostname": "host3", "Volumes": [{"Name": "data", "Unlisted": true, "Records": [left]}]}]})
}

fn respond(request: &RecordedRequest) -> FakeResponse {
    let idle_move = |phase: &str| {
        ok(
            json!([{"ID": "move1", "Kind": "task", "Name": "db.1", "To": {"Hostname": "host2"}, "Phase": phase,
            "Idle": true, "Finished": phase == "started"}]),
        )
    };
    match (request.method.as_str(), request.path()) {
        ("GET", "/shoal/volumes") => ok(copies()),
        ("GET", "/shoal/volume-records") => ok(json!([
            record("cache", "web", &json!({})),
            record("data", "db", &json!({})),
            record("elsewhere", "db", &json!({"NodeID": "node2"})),
            record("old", "", &json!({"User": "", "InUse": false})),
        ])),
        ("DELETE", "/shoal/volume-records/data") => ok(json!({"Notes": ["db.1 starts with an empty volume data"]})),
        ("GET", "/nodes/host1") => ok(node()),
        ("GET", "/swarm") => ok(swarm()),
        ("GET", "/services") => ok(json!([
            {"Spec": {"Name": "db", "Labels": {"shoal.wait-for-volumes": "always"}}}, {"Spec": {"Name": "web"}}])),
        ("POST", "/shoal/nodes/node1/move-volumes") => idle_move("committed"),
        ("GET", "/shoal/moves") => idle_move("started"),
        ("POST", "/shoal/plan") => ok(json!({"Whole": true, "Volumes": ["data of db.1"]})),
        ("DELETE", "/nodes/host1") | ("POST", "/nodes/node1/update" | "/swarm/update") => ok(Value::Null),
        _ => error_response(404, "page not found"),
    }
}

fn has_removed(fake: &FakeDaemon) -> bool {
    fake.take().iter().any(|request| request.is("DELETE", "/nodes/host1"))
}

#[test]
fn the_swarm_s_list_has_a_row_per_copy_and_measures_only_for_a_size() {
    let fake = FakeDaemon::start(respond);
    let (code, out, err) = run(&fake, "volume ls --swarm");
    assert_eq!(
        (code, err.as_str()),
        (
            Some(0),
            "WARNING: the list is incomplete for host2: node host2 is down\n"
        )
    );
    let rows: Vec<String> = out
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    let expected = [
        "VOLUME NAME NODE SIZE USED BY CURRENT STATUS LOST WITH ITS NODE",
        "data host1 2kB db.1 yes everything",
        "data host3 N/A db.1 no left behind, node removed",
        "old host2 N/A unknown unused, not listed by node",
        "scratch host1 0B tool N/A everything",
    ];
    assert_eq!(rows, expected);
    assert_eq!(targets(&fake), ["/shoal/volumes?records=1&size=1"]);
    assert_eq!(
        run(&fake, "volume ls --swarm -q -f name=a").1,
        "data\ndata\nold\nscratch\n"
    );
    assert_eq!(
        targets(&fake),
        ["/shoal/volumes?records=1&filters=%7B%22name%22%3A%7B%22a%22%3Atrue%7D%7D"]
    );
}

#[test]
fn forget_prints_the_notes() {
    let fake = FakeDaemon::start(respond);
    let notes = "db.1 starts with an empty volume data\n".to_owned();
    assert_eq!(
        run(&fake, "volume forget data --node host1"),
        (Some(0), "data\n".to_owned(), notes)
    );
    assert_eq!(targets(&fake), ["/shoal/volume-records/data?node=host1"]);
    assert_eq!(run(&fake, "volume forget data").0, Some(125));
}

#[test]
fn the_swarm_s_default_is_a_label() {
    let fake = FakeDaemon::start(respond);
    assert_eq!(run(&fake, "swarm update --wait-for-volumes always").0, Some(0));
    assert_eq!(
        fake.take().pop().unwrap().json()["Labels"]["shoal.wait-for-volumes"],
        "always"
    );
    let (code, _, err) = run(&fake, "swarm update --wait-for-volumes yes");
    assert!(
        code == Some(1) && err.contains("use one of false, true, always"),
        "{err}"
    );
}

#[test]
fn swarm_update_adds_and_removes_labels() {
    let fake = FakeDaemon::start(|request: &RecordedRequest| match request.path() {
        "/swarm" => ok(json!({"Spec": {"Labels": {"kept": "1", "old": "2"}}})),
        _ => respond(request),
    });
    assert_eq!(
        run(
            &fake,
            "swarm update --label-add shoal.rebalance=true --label-rm old --label-rm none"
        )
        .0,
        Some(0)
    );
    assert_eq!(
        fake.take().pop().unwrap().json()["Labels"],
        json!({"kept": "1", "shoal.rebalance": "true"})
    );
    assert_eq!(run(&fake, "swarm update --label-add =true").0, Some(125));
}

#[test]
fn node_rm_names_what_it_abandons_and_goes_on_without_a_terminal() {
    let fake = FakeDaemon::start(respond);
    let (code, out, err) = run(&fake, "node rm host1");
    assert_eq!((code, out.as_str(), has_removed(&fake)), (Some(0), "host1\n", true));
    insta::assert_snapshot!(err, @r"
    WARNING: removing node host1 abandons the data in these local volumes:
      cache of web.1: web.1 starts on another node without this data
      data of db.1: db.1 stays pending until you give up the data with: shoal volume forget data --node host1
      old: no service mounts it
    To keep the data, leave the node in the swarm, bring it back if it is down, and run: shoal node update --availability drain --move-volumes host1
    ");
}

#[test]
fn node_rm_asks_on_a_terminal() {
    let fake = FakeDaemon::start(respond);
    for (flag, answer, asks, removes) in [
        ("", "n\n", true, false),
        ("", "y\n", true, true),
        ("--yes", "", false, true),
    ] {
        let mut script = fake.client(Path::new("script"));
        script.args(["-qec", &format!("'{SHOAL}' node rm {flag} host1"), "/dev/null"]);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(answer.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let shown = text(&output.stdout);
        let result = (shown.contains("[y/N]"), has_removed(&fake), output.status.success());
        assert_eq!(result, (asks, removes, removes), "{flag} {answer:?}: {shown}");
    }
}

#[test]
fn a_drain_names_the_volumes_that_stay() {
    let fake = FakeDaemon::start(respond);
    let (code, _, err) = run(&fake, "node update --availability drain host1");
    let warning = "WARNING: these local volumes are still on node host1: cache of web.1, data of db.1, old;";
    assert!(code == Some(0) && err.starts_with(warning), "{err}");
    let err = run(&fake, "node update --availability drain --move-volumes --detach host1").2;
    assert!(err.contains("host1: cache of web.1, old;"), "{err}");
    let (_, out, err) = run(&fake, "node update --availability drain --move-volumes host1");
    assert_eq!(
        out,
        "host1\nmove1\ndb.1: finishing on host2\ndb.1: volumes moved to host2\n"
    );
    assert!(err.starts_with(warning), "{err}");
    assert_eq!(run(&fake, "node update --availability pause host1").2, "");
}

#[test]
fn a_plan_that_leaves_data_behind_fails() {
    let fake = FakeDaemon::start(respond);
    assert_eq!(run(&fake, "plan --lose host1 --format {{.Volumes}}").0, Some(1));
}

#[test]
fn without_records_nodes_are_drained_and_removed_but_not_if_the_records_cannot_be_read() {
    let refusing = |status, message: &'static str| {
        FakeDaemon::start(move |request| match request.path() {
            "/shoal/volumes" => ok(json!({"Nodes": []})),
            path if path.starts_with("/shoal/volume-records") => error_response(status, message),
            _ => respond(request),
        })
    };
    let released = refusing(404, "page not found");
    for fake in [
        &released,
        &refusing(400, "this change requires format version 6 on every manager"),
    ] {
        for command in ["node rm host1", "node update --availability drain host1"] {
            assert_eq!(
                run(fake, command),
                (Some(0), "host1\n".to_owned(), String::new()),
                "{command}"
            );
        }
    }
    for command in ["volume ls --swarm", "volume forget data --node host1"] {
        assert!(
            run(&released, command)
                .2
                .contains("the daemon does not support this command"),
            "{command}"
        );
    }
    let fake = refusing(503, "the leader did not respond");
    assert_eq!((run(&fake, "node rm host1").0, has_removed(&fake)), (Some(1), false));
}
