//! Tests of the requests and exit codes of `shoal explain`, `plan` and `survive`.

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, error_response, ok, text};

fn explanation(name: &str) -> Value {
    json!({
        "TaskID": "task1", "Name": name, "ServiceID": "svc1", "State": "pending", "Since": "2026-01-01T00:00:00Z",
        "DesiredState": "running", "Stage": "placement", "Reason": "no suitable node", "Remedy": "add a node",
        "Nodes": [{"NodeID": "n", "Hostname": "host1", "Filter": "ready", "Reason": "drained", "Needed": "ready and active",
                   "Free": "drained", "Remedy": "make host1 available", "Refusals": 1}]
    })
}

fn respond(request: &RecordedRequest) -> FakeResponse {
    match request.path() {
        "/shoal/services/web/explain" => ok(
            json!({"ServiceID": "svc1", "Name": "web", "Wanted": 2, "Running": 1, "Notes": [],
                      "Tasks": [explanation("web.2")], "LeftOut": 0}),
        ),
        "/shoal/tasks/web.2/explain" => ok(explanation("web.2")),
        "/shoal/plan" => {
            let waiting = if request.json()["Lose"].is_null() {
                json!([])
            } else {
                json!([explanation("web.2")])
            };
            ok(
                json!({"Services": [{"ServiceID": "svc1", "Name": "web", "Wanted": 1, "Before": 0, "After": 1, "Fewest": 0,
                      "Tasks": [], "Staying": 0, "Waiting": waiting}], "Notes": [], "Lasts": 0, "Whole": true}),
            )
        }
        "/shoal/survive" => {
            let survives = request.target.contains("rack");
            ok(
                json!({"By": "", "Domains": [{"Name": "host1", "Hosts": [], "Survives": survives, "Managers": 1,
                      "LosesQuorum": !survives, "Losses": [], "Volumes": [], "Whole": true}],
                      "Managers": 1, "ManagersReachable": 1, "ManagersExpendable": 0}),
            )
        }
        path => error_response(404, &format!("{path} not found")),
    }
}

#[test]
fn explain_tries_a_service_then_a_task() {
    let fake = FakeDaemon::start(respond);
    let output = fake.shoal(&["explain", "web", "web.2", "nobody"]);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{err}");
    assert!(
        out.starts_with("web: 1 of 2 tasks running\n\nweb.2 (task1): pending since 2026-01-01"),
        "{out}"
    );
    assert_eq!(
        out.matches("host1     ready        ready and active   drained   make host1 available")
            .count(),
        2,
        "{out}"
    );
    assert!(err.contains("no such service or task: nobody"), "{err}");
    let json = fake.shoal(&[
        "explain",
        "web.2",
        "--format",
        "{{.Stage}}: {{(index .Nodes 0).Filter}}",
    ]);
    assert_eq!(text(&json.stdout), "placement: ready\n");
}

#[test]
fn plan_sends_a_spec_or_nodes_and_its_exit_code_reports_the_result() {
    let fake = FakeDaemon::start(respond);
    let output = fake.shoal(&[
        "plan",
        "--no-resolve-image",
        "--name",
        "web",
        "--replicas",
        "3",
        "nginx",
        "-g",
    ]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let request = fake.take().pop().unwrap().json();
    assert_eq!(request["Spec"]["Name"], "web");
    assert_eq!(request["Spec"]["Mode"]["Replicated"]["Replicas"], 3);
    assert_eq!(request["Spec"]["TaskTemplate"]["ContainerSpec"]["Args"], json!(["-g"]));

    let output = fake.shoal(&["plan", "--lose", "host1", "--drain", "host2"]);
    assert_eq!(
        output.status.code(),
        Some(1),
        "a task would wait: {}",
        text(&output.stdout)
    );
    assert!(
        text(&output.stdout).contains("  web.2 (task1): pending"),
        "{}",
        text(&output.stdout)
    );
    assert_eq!(
        fake.take().pop().unwrap().json(),
        json!({"Drain": ["host2"], "Lose": ["host1"]})
    );

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spec.json");
    std::fs::write(
        &file,
        r#"{"Name": "filed", "TaskTemplate": {"ContainerSpec": {"Image": "i"}}}"#,
    )
    .unwrap();
    let output = fake.shoal(&["plan", "--file", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert_eq!(fake.take().pop().unwrap().json()["Spec"]["Name"], "filed");

    let rejected = fake.shoal(&["plan", "--replicas", "3", "--drain", "host1"]);
    assert_eq!(rejected.status.code(), Some(125));
    assert!(
        text(&rejected.stderr).contains("no image was given"),
        "{}",
        text(&rejected.stderr)
    );
    assert!(fake.take().is_empty());
}

#[test]
fn survive_exit_code_reports_whether_every_loss_is_survivable() {
    let fake = FakeDaemon::start(respond);
    let output = fake.shoal(&["survive"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text(&output.stdout).contains("the managers lose their quorum"),
        "{}",
        text(&output.stdout)
    );
    let output = fake.shoal(&["survive", "--by", "node.labels.rack", "--format", "json"]);
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["Managers"], 1);
    assert_eq!(fake.take().pop().unwrap().target, "/shoal/survive?by=node.labels.rack");
}
