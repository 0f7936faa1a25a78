//! Tests of watching a service until it converges or fails, or the user interrupts.

use std::path::Path;
use std::process::{Child, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};

/// Returns a service with two replicas and a monitor period of only 10 ms.
fn service(update_status: Value) -> Value {
    json!({
        "ID": "svc1", "Version": {"Index": 3},
        "Spec": {
            "Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
            "Mode": {"Replicated": {"Replicas": 2}}, "UpdateConfig": {"Monitor": 10_000_000}
        },
        "UpdateStatus": update_status
    })
}

fn task(slot: u64, id: &str, state: &str, error: &str) -> Value {
    let desired = if state == "running" || state == "preparing" || state == "pending" {
        "running"
    } else {
        "shutdown"
    };
    json!({
        "ID": id, "ServiceID": "svc1", "Slot": slot, "NodeID": if state == "pending" { "" } else { "node1" },
        "DesiredState": desired, "Status": {"State": state, "Err": error}
    })
}

/// Starts a daemon with this update status, whose task list depends on how many times it has been polled.
fn daemon(tasks: impl Fn(usize) -> Value + Send + Sync + 'static, status: Value) -> FakeDaemon {
    let polls = AtomicUsize::new(0);
    FakeDaemon::start(
        move |request: &RecordedRequest| match (request.method.as_str(), request.path()) {
            ("POST", "/services/create") => {
                FakeResponse::Json(201, json!({"ID": "svc1", "Warnings": ["mind the gap"]}))
            }
            ("POST", "/services/svc1/update") => ok(json!({})),
            ("GET", "/services/svc1" | "/services/web") => ok(service(status.clone())),
            ("GET", "/tasks") => match tasks(polls.fetch_add(1, Ordering::SeqCst)) {
                Value::Null => error_response(503, "the swarm does not have a leader"),
                tasks => ok(tasks),
            },
            ("GET", "/nodes") => ok(json!([{"ID": "node1", "Status": {"State": "ready"}}])),
            _ => error_response(404, "not found"),
        },
    )
}

fn running() -> Value {
    json!([task(1, "a", "running", ""), task(2, "b", "running", "")])
}

const CREATE: [&str; 4] = ["service", "create", "--no-resolve-image", "web:1"];

fn outcome(output: &Output) -> (Option<i32>, String, String) {
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn converging_service_exits_with_success() {
    let fake = daemon(
        |poll| match poll {
            0 => json!([task(1, "a", "preparing", "")]),
            1 => json!([task(1, "a", "running", ""), task(2, "b", "preparing", "")]),
            _ => running(),
        },
        Value::Null,
    );
    let (code, out, err) = outcome(&fake.shoal(&CREATE));
    assert_eq!((code, err.as_str()), (Some(0), "mind the gap\n"));
    insta::assert_snapshot!(out, @r"
    svc1
    overall progress: 0 out of 2 tasks
    1/2: preparing
    overall progress: 1 out of 2 tasks
    1/2: running
    2/2: preparing
    overall progress: 2 out of 2 tasks
    2/2: running
    verify: Waiting 1 seconds to verify that tasks are stable...
    verify: Service svc1 converged
    ");
}

#[test]
fn quiet_prints_only_the_id_and_detach_does_not_poll() {
    let fake = daemon(|_| running(), Value::Null);
    let arguments = [&CREATE[..2], &["--quiet"], &CREATE[2..]].concat();
    assert_eq!(outcome(&fake.shoal(&arguments)).1, "svc1\n");
    fake.take();
    let arguments = [&CREATE[..2], &["-d"], &CREATE[2..]].concat();
    assert_eq!(outcome(&fake.shoal(&arguments)).1, "svc1\n");
    assert_eq!(fake.take().len(), 1);
}

#[test]
fn leader_change_during_the_watch_is_tolerated() {
    let fake = daemon(|poll| if poll < 2 { Value::Null } else { running() }, Value::Null);
    let (code, out, _) = outcome(&fake.shoal(&["service", "scale", "web=2"]));
    assert_eq!(code, Some(0), "{out}");
    assert!(out.ends_with("verify: Service web converged\n"), "{out}");
}

#[test]
fn repeated_task_failures_exit_with_the_reason() {
    let fake = daemon(
        |poll| {
            let failed = (0..poll).map(|index| task(1, &format!("t{index}"), "rejected", "No such image: web:1"));
            failed.chain([task(2, "b", "running", "")]).collect()
        },
        Value::Null,
    );
    let (code, out, err) = outcome(&fake.shoal(&CREATE));
    assert_eq!(code, Some(1), "{out}{err}");
    assert!(out.contains("1/2: No such image: web:1\n"), "{out}");
    assert!(
        err.contains("service svc1 did not converge: 1 of 2 tasks running; slot 1 failed 3 times"),
        "{err}"
    );
    assert!(
        err.contains("No such image: web:1 (task t") && err.contains("desired shutdown, actual rejected)"),
        "{err}"
    );
    assert!(err.contains("\nhint: "), "{err}");
}

#[test]
fn service_whose_tasks_will_not_be_replaced_is_not_waited_for() {
    let create = |state: &'static str, reason: &'static str| {
        let fake = FakeDaemon::start(move |request: &RecordedRequest| {
            match (request.method.as_str(), request.path()) {
                ("POST", "/services/create") => FakeResponse::Json(201, json!({"ID": "svc1"})),
                ("GET", "/services/svc1") => ok(service(Value::Null)),
                ("GET", "/tasks") => ok(json!([task(1, "t1", state, ""), task(2, "b", "running", "")])),
                ("GET", "/nodes") => ok(json!([{"ID": "node1", "Status": {"State": "ready"}}])),
                ("GET", "/shoal/tasks/t1/explain") => {
                    let remedy = "service update --force web";
                    ok(json!({"Name": "web.1", "Stage": "ended", "Final": true, "Remedy": remedy, "Reason": reason}))
                }
                _ => error_response(404, "not found"),
            }
        });
        outcome(&fake.shoal(&CREATE))
    };
    let (code, _, err) = create(
        "failed",
        "failed on host1: task: non-zero exit (4); it will not be replaced",
    );
    assert_eq!(code, Some(1), "{err}");
    assert_eq!(
        err,
        "error: service svc1 did not converge: web.1 failed on host1: task: non-zero exit (4); it will not be replaced\n\
         hint: service update --force web\n"
    );
    let (code, out, err) = create("complete", "completed on host1; it will not be replaced");
    assert_eq!(code, Some(0), "{err}");
    assert!(
        out.ends_with("verify: web.1 completed on host1; it will not be replaced\n"),
        "{out}"
    );
}

#[test]
fn a_paused_update_ends_in_failure() {
    let status = json!({"State": "paused", "Message": "update paused due to failure or early termination of task t1"});
    let tasks = |_| {
        json!([
            task(1, "t1", "failed", "task: non-zero exit (3)"),
            task(2, "b", "running", "")
        ])
    };
    let fake = daemon(tasks, status);
    let (code, _, err) = outcome(&fake.shoal(&["service", "update", "--env-add", "A=1", "web"]));
    assert_eq!(code, Some(1));
    assert!(
        err.starts_with("error: service web update paused: update paused due to failure"),
        "{err}"
    );
    assert!(
        err.contains(": task: non-zero exit (3) (task t1, desired shutdown, actual failed)\n"),
        "{err}"
    );
    assert!(
        err.contains("hint: find the cause with `shoal service ps --no-trunc web`"),
        "{err}"
    );
}

#[test]
fn rollback_fails_an_update_but_succeeds_when_requested() {
    let status = json!({"State": "rollback_completed", "Message": "rollback completed"});
    let fake = daemon(|_| running(), status.clone());
    let (code, _, err) = outcome(&fake.shoal(&["service", "update", "--force", "web"]));
    assert_eq!(
        (
            code,
            err.contains("did not converge: it was rolled back (rollback completed)")
        ),
        (Some(1), true),
        "{err}"
    );
    let (code, out, _) = outcome(&fake.shoal(&["service", "rollback", "web"]));
    assert_eq!(
        (code, out.ends_with("verify: Service web converged\n")),
        (Some(0), true),
        "{out}"
    );
    assert_eq!(
        outcome(&fake.shoal(&["service", "update", "--rollback", "web"])).0,
        Some(0)
    );
}

/// Starts `shoal` and returns once it has polled the tasks for the first time.
fn watching(tasks: Value) -> (FakeDaemon, Child) {
    let (sender, polled) = mpsc::channel();
    let sender = Mutex::new(sender);
    let fake = daemon(
        move |_| {
            // The receiver is gone after the first poll.
            let _ignored = sender.lock().unwrap().send(());
            tasks.clone()
        },
        Value::Null,
    );
    let mut command = fake.client(Path::new(SHOAL));
    let child = command
        .args(CREATE)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    polled.recv().unwrap();
    (fake, child)
}

#[test]
fn ctrl_c_leaves_the_operation_running_and_reports_that() {
    let (_fake, child) = watching(json!([task(1, "a", "preparing", "")]));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let (code, out, err) = outcome(&child.wait_with_output().unwrap());
    assert_eq!(code, Some(130), "{out}{err}");
    assert_eq!(
        err,
        "mind the gap\nOperation continuing in background.\nUse `shoal service ps svc1` to check progress.\n"
    );
}

#[test]
fn unschedulable_task_is_explained_while_the_watch_continues() {
    let reason = "no suitable node (scheduling constraints not satisfied on 3 nodes)";
    let fake = daemon(
        move |poll| match poll {
            0 | 1 => json!([task(1, "a", "pending", reason), task(2, "b", "running", "")]),
            _ => running(),
        },
        Value::Null,
    );
    let (code, out, err) = outcome(&fake.shoal(&CREATE));
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.contains(&format!("1/2: {reason}\n")), "{out}");
    assert_eq!(err.matches("hint: service web: no suitable node").count(), 1, "{err}");
}

#[test]
fn a_service_that_vanishes_ends_the_watch() {
    let fake = FakeDaemon::start(|request: &RecordedRequest| match request.method.as_str() {
        "POST" => FakeResponse::Json(201, json!({"ID": "svc1"})),
        _ => error_response(404, "service svc1 not found"),
    });
    let (code, _, err) = outcome(&fake.shoal(&CREATE));
    assert_eq!(code, Some(1));
    assert!(
        err.contains("Error response from daemon: service svc1 not found"),
        "{err}"
    );
}
