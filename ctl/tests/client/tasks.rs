//! Tests of `shoal service exec` and `shoal service cp`: which container they reach, and what they report.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::exec::echo;
use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};

/// Returns a running task of the service `web`. Task `tN` has the container `cN` on the node `hostN`.
pub(crate) fn task(number: u64, slot: u64) -> Value {
    json!({
        "ID": format!("t{number}"), "ServiceID": "s1", "Slot": slot, "NodeID": format!("n{number}"),
        "DesiredState": "running",
        "Status": {"State": "running", "ContainerStatus": {"ContainerID": format!("c{number}")}},
    })
}

/// Answers the requests that select a task of `web`, and others as a daemon without the route does.
pub(crate) fn swarm(request: &RecordedRequest, tasks: &[Value]) -> FakeResponse {
    let node = |number: u64| {
        let description = json!({"Hostname": format!("host{number}")});
        json!({"ID": format!("n{number}"), "Description": description, "Status": {"State": "ready"}})
    };
    match request.path() {
        "/services/web" | "/services/s1" => {
            ok(json!({"ID": "s1", "Spec": {"Name": "web", "Mode": {"Replicated": {}}}}))
        }
        "/tasks" => ok(json!(tasks)),
        "/tasks/t2" => ok(task(2, 2)),
        "/nodes" => ok(json!([node(1), node(2), node(3)])),
        _ => error_response(404, "page not found"),
    }
}

fn daemon() -> FakeDaemon {
    FakeDaemon::start(|request| match (request.method.as_str(), request.path()) {
        ("POST", "/containers/c1/exec" | "/containers/c2/exec") => FakeResponse::Json(201, json!({"Id": "e1"})),
        ("POST", "/exec/e1/start") => FakeResponse::Hijacked(Box::new(echo)),
        ("GET", "/exec/e1/json") => ok(json!({"ExitCode": 7})),
        ("GET", "/containers/c1/archive") => {
            let stat = STANDARD.encode(json!({"name": "hosts", "mode": 420}).to_string());
            FakeResponse::WithHeader(format!("X-Docker-Container-Path-Stat: {stat}"), b"archive".to_vec())
        }
        ("PUT", "/containers/c2/archive") => ok(Value::Null),
        (_, path) if path.starts_with("/containers/c3/") => error_response(404, "No such container: c3"),
        _ => swarm(request, &[task(3, 3), task(2, 2), task(1, 1)]),
    })
}

#[test]
fn exec_reaches_the_selected_task_and_returns_its_exit_code() {
    let fake = daemon();
    for (reference, container) in [
        ("web", "c1"),
        ("s1", "c1"),
        ("web.2", "c2"),
        ("web.2.t2", "c2"),
        ("t2", "c2"),
    ] {
        let output = fake.shoal(&["service", "exec", "-i", "-u", "me", reference, "ls", "-u"]);
        assert_eq!(
            (output.status.code(), text(&output.stderr).as_str()),
            (Some(7), "done\n"),
            "{reference}"
        );
        let (requests, path) = (fake.take(), format!("/containers/{container}/exec"));
        let spec = requests
            .iter()
            .find(|request| request.is("POST", &path))
            .expect(reference)
            .json();
        assert_eq!((&spec["Cmd"], &spec["User"]), (&json!(["ls", "-u"]), &json!("me")));
        assert!(
            requests
                .iter()
                .any(|request| request.path() == "/tasks" && request.target.contains("s1"))
        );
    }
}

#[test]
fn errors_name_the_task() {
    let fake = daemon();
    for (reference, message) in [
        ("db", "error: no such task or service: db\nhint: `shoal service ls`"),
        ("db.1", "error: no such service: db\n"),
        ("web.", "error: invalid task \"web.\"\n"),
        (
            "web.4",
            "error: no such task: web.4: service web has the slots 1, 2, 3\n",
        ),
        (
            "web.3",
            "error: cannot reach task web.3 on node host3: No such container: c3\n",
        ),
    ] {
        let output = fake.shoal(&["service", "exec", reference, "true"]);
        assert!(
            output.status.code() == Some(1) && text(&output.stderr).starts_with(message),
            "{output:?}"
        );
    }
}

#[test]
fn a_copy_from_a_service_reads_its_first_task() {
    let output = daemon().shoal(&["service", "cp", "web:/etc/hosts", "-"]);
    assert!(output.status.success() && output.stdout == b"archive", "{output:?}");
}

#[test]
fn a_copy_into_one_of_several_tasks_needs_the_slot() {
    let fake = daemon();
    let archive = fake.socket().with_file_name("archive");
    fs::write(&archive, "archive").unwrap();
    let copy = |destination: &str| {
        let mut command = fake.client(SHOAL.as_ref());
        command
            .args(["service", "cp", "-a", "-", destination])
            .stdin(fs::File::open(&archive).unwrap());
        (
            command.output().unwrap(),
            fake.take().into_iter().find(|request| request.method == "PUT"),
        )
    };
    let (output, upload) = copy("web:/tmp");
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("3 tasks, and a copy reaches only one\nhint: name the task, such as web.1"));
    assert!(upload.is_none());

    let (output, upload) = copy("web.2:/tmp");
    assert!(output.status.success(), "{output:?}");
    let upload = upload.unwrap();
    assert_eq!(
        upload.target,
        "/containers/c2/archive?path=%2Ftmp&noOverwriteDirNonDir=true&copyUIDGID=true"
    );
    assert_eq!(upload.body, b"archive");
}
