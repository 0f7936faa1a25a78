//! Tests of the server of `shoal ui`: who may use it, what it streams, and how it applies actions.

use std::io::Write;
use std::net::Shutdown;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, RecordedRequest, error_response, text};
use crate::ui_harness::{Dashboard, HIDDEN};

fn is_snapshot(message: &Value) -> bool {
    message["type"] == "snapshot"
}

fn posts(ui: &Dashboard) -> Vec<RecordedRequest> {
    ui.daemon
        .take()
        .into_iter()
        .filter(|request| request.method == "POST")
        .collect()
}

/// Previews an action, and returns the body that confirms it.
fn preview(ui: &Dashboard, mut action: Value) -> Value {
    let preview = ui.post("/api/plan", &action).json();
    assert_eq!(preview["plan"], json!({"Whole": true}), "{preview}");
    action["token"] = preview["token"].clone();
    action
}

#[test]
fn fails_on_a_daemon_that_is_not_a_manager() {
    let output = FakeDaemon::start(|_| error_response(503, "This node is not a swarm manager.")).shoal(&["ui"]);
    assert_eq!((output.status.code(), text(&output.stdout).as_str()), (Some(1), ""));
    assert!(
        text(&output.stderr).contains("This node is not a swarm manager."),
        "{output:?}"
    );
}

#[test]
fn a_link_works_once_and_enter_prints_another() {
    let mut ui = Dashboard::start(&[]);
    for (method, headers) in [("HEAD", &[][..]), ("GET", &[("Sec-Purpose", "prefetch")])] {
        let reply = ui.request(method, &ui.link, headers, "");
        assert_eq!((reply.status, reply.headers.get("set-cookie")), (403, None));
    }
    let reply = ui.get(&ui.link);
    assert!(reply.status == 303 && reply.headers["location"].starts_with("/#key="));
    let (cookie, port) = (
        &reply.headers["set-cookie"],
        ui.host.strip_prefix("127.0.0.1:").unwrap(),
    );
    assert!(cookie.starts_with(&format!("shoal_ui_{port}=")), "{cookie}");
    assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Path=/"), "{cookie}");
    for link in [ui.link.as_str(), "/sign-in?token=wrong", "/sign-in"] {
        let reply = ui.get(link);
        assert_eq!(
            (reply.headers["location"].as_str(), reply.headers.get("set-cookie")),
            ("/#expired", None)
        );
    }

    // Standard input also ends here, which must not stop the server.
    ui.process.stdin.take().unwrap().write_all(b"\n").unwrap();
    ui.read_link();
    assert!(ui.get(&ui.link).headers["location"].starts_with("/#key="));
}

#[test]
fn the_api_needs_the_cookie_the_key_and_the_right_origin() {
    let ui = Dashboard::signed_in(&[]);
    let status = |header| ui.request("GET", "/api/secrets", &[header], "").status;
    assert_eq!(status(("Sec-Fetch-Site", "same-origin")), 200);
    let wrong_cookie = format!("shoal_ui_{}=wrong", ui.host.strip_prefix("127.0.0.1:").unwrap());
    for header in [
        ("Cookie", ""),
        ("Cookie", &wrong_cookie),
        ("X-Shoal-Key", ""),
        ("X-Shoal-Key", "wrong"),
    ] {
        assert_eq!(status(header), 401, "{header:?}");
    }
    for header in [
        ("Host", "example.test"),
        ("Origin", "http://127.0.0.1:1"),
        ("Sec-Fetch-Site", "same-site"),
    ] {
        assert_eq!(status(header), 403, "{header:?}");
    }
    for path in ["/", "/assets/types.js", "/sign-in"] {
        assert_eq!(
            ui.request("GET", path, &[("Host", "example.test")], "").status,
            403,
            "{path}"
        );
    }
    let without_origin = ui.request("POST", "/api/plan", &[], r#"{"kind":"restart","service":"s1"}"#);
    assert_eq!((without_origin.status, posts(&ui).len()), (403, 0));
}

#[test]
fn the_page_needs_no_sign_in_and_every_response_has_the_policy() {
    let ui = Dashboard::start(&[]);
    for (path, status, content_type) in [
        ("/", 200, "text/html"),
        ("/services/web/logs", 200, "text/html"),
        ("/assets/types.js", 200, "text/javascript"),
        ("/assets/missing.js", 404, "application/json"),
        ("/api/stream", 401, "application/json"),
    ] {
        let reply = ui.get(path);
        assert!(
            reply.status == status && reply.headers["content-type"].starts_with(content_type),
            "{path}"
        );
        let policy = &reply.headers["content-security-policy"];
        for directive in [
            "default-src 'none'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
        ] {
            assert!(
                policy.contains(directive) && !policy.contains("unsafe"),
                "{path}: {policy}"
            );
        }
        let others = ["x-content-type-options", "referrer-policy", "cache-control"].map(|name| &reply.headers[name]);
        assert_eq!(others, ["nosniff", "same-origin", "no-store"], "{path}");
    }
}

#[test]
fn read_only_refuses_actions() {
    let ui = Dashboard::signed_in(&["--read-only"]);
    assert_eq!(ui.get("/api/stream").until(is_snapshot)["session"]["readOnly"], true);
    for path in ["/api/plan", "/api/apply"] {
        assert_eq!(
            ui.post(path, &json!({"kind": "restart", "service": "s1", "token": ""}))
                .status,
            403
        );
    }
    assert_eq!(posts(&ui).len(), 0);
}

#[test]
fn no_response_has_environment_variables_or_secret_data() {
    let ui = Dashboard::signed_in(&[]);
    let snapshot = ui.get("/api/stream").until(is_snapshot);
    assert_eq!(
        [
            &snapshot["services"][0]["previousImage"],
            &snapshot["tasks"][0]["image"]
        ],
        ["web:1", "web:2"]
    );
    assert!(!snapshot.to_string().contains(HIDDEN));
    for (path, id) in [
        ("/api/secrets", "c1"),
        ("/api/configs", "c1"),
        ("/api/services/s1/tasks", "t1"),
    ] {
        let list = ui.get(path).json();
        assert!(
            list[0]["id"] == id && !list.to_string().contains(HIDDEN),
            "{path}: {list}"
        );
    }
}

#[test]
fn invalid_input_does_not_reach_the_daemon() {
    let ui = Dashboard::signed_in(&[]);
    assert_eq!(ui.get("/api/swarm").status, 404);
    assert_eq!(ui.get("/api/services/..%2Fswarm/explain").status, 400);
    assert_eq!(ui.get("/api/stats?swarm=1").status, 400);
    for action in [
        json!({"kind": "restart", "service": "../swarm"}),
        json!({"kind": "drain", "node": "../swarm"}),
        json!({"kind": "image", "service": "s1", "image": "../swarm"}),
    ] {
        assert_eq!(ui.post("/api/plan", &action).status, 400, "{action}");
    }
    assert!(ui.daemon.take().iter().all(|request| !request.target.contains("swarm")));
}

#[test]
fn an_event_refetches_only_its_task_and_sends_a_delta() {
    let ui = Dashboard::signed_in(&[]);
    let mut stream = ui.get("/api/stream");
    assert_eq!(stream.until(is_snapshot)["tasks"][0]["desired"], "running");
    ui.swarm().task["DesiredState"] = json!("shutdown");
    let event = json!({"Type": "task", "Action": "update", "Actor": {"ID": "t1", "Attributes": {"service.id": "s1"}}});
    ui.emit(&event);
    // Only a list that is filtered by ID returns the new state.
    let delta = stream.until(|message| message["type"] != "status");
    assert_eq!(
        [&delta["type"], &delta["tasks"][0]["desired"]],
        ["delta", "shutdown"],
        "{delta}"
    );
    assert_eq!([&delta["nodes"], &delta["services"]], [&json!([]); 2]);
}

#[test]
fn the_stream_reports_a_lost_leader_and_survives_a_lost_connection() {
    let ui = Dashboard::signed_in(&[]);
    let mut stream = ui.get("/api/stream");
    stream.until(is_snapshot);
    ui.swarm().has_leader = false;
    ui.emit(&json!({"Type": "node", "Action": "update", "Actor": {"ID": "n1"}, "timeNano": 1_000_000_001}));
    stream.until(|message| message["error"] == "The swarm does not have a leader");

    let mut swarm = ui.swarm();
    swarm.events.take().unwrap().shutdown(Shutdown::Both).unwrap();
    swarm.service["ServiceStatus"]["RunningTasks"] = json!(0);
    swarm.has_leader = true;
    drop(swarm);
    stream.until(|message| message["services"][0]["running"] == 0);
    stream.until(|message| message["type"] == "status" && message["error"].is_null());
    ui.emit(&json!({"Type": "secret", "Action": "create", "Actor": {"ID": "c2"}}));
    stream.until(|message| message["events"][0]["id"] == "c2");
    assert!(
        ui.daemon
            .take()
            .iter()
            .any(|request| request.target.starts_with("/events?since=1.000000002&"))
    );
}

#[test]
fn logs_are_json_lines_and_stats_keep_their_query() {
    let ui = Dashboard::signed_in(&[]);
    let line = ui.get("/api/services/s1/logs").json();
    assert_eq!(
        line,
        json!({"time": 1000, "task": "t1", "name": "", "node": "n1", "stream": "stderr", "text": "<b>hi"})
    );
    assert_eq!(ui.get("/api/stats?node=n1,n2&tasks=0").status, 200);
    assert!(
        ui.daemon
            .take()
            .iter()
            .any(|request| request.target == "/shoal/stats?node=n1%2Cn2&tasks=0")
    );
}

#[test]
fn a_search_merges_the_services_of_a_stack_and_keeps_the_last_lines() {
    let ui = Dashboard::signed_in(&[]);
    let service = |name: &str, stack: &str| json!({"ID": name, "Spec": {"Name": name, "Labels": {"com.docker.stack.namespace": stack}}});
    ui.swarm().other_services = vec![service("db", "shop"), service("wiki", "other")];
    let mut stream = ui.get("/api/stream");
    ui.emit(&json!({"Type": "service", "Action": "create", "Actor": {"ID": "db"}}));
    stream.until(|message| message["services"][0]["id"] == "db");

    let found = ui.get("/api/logs?stack=shop&since=1&until=2&grep=a%26b").json();
    let lines = found["lines"].as_array().unwrap();
    assert!(lines.iter().map(|line| line["time"].as_i64().unwrap()).eq(200..1200));
    assert_eq!(
        [&lines[0]["name"], &lines[1]["name"], &lines[1]["text"]],
        ["web.1", "db.1", "line 201"]
    );
    assert_eq!(
        [&found["isTruncated"], &found["errors"]],
        [&json!(true), &json!(["node two is down"])]
    );
    let requests: Vec<_> = ui
        .daemon
        .take()
        .into_iter()
        .filter(|request| request.path().ends_with("/logs"))
        .collect();
    assert_eq!(requests.len(), 2);
    assert!(
        requests[0]
            .target
            .ends_with("&archived=1&ordered=1&batched=1&since=1&until=2&grep=a%26b&tail=1001")
    );
    assert_eq!(ui.get("/api/logs?service=web&since=1").json()["isTruncated"], false);

    for query in [
        "service=../swarm&since=1",
        "service=web",
        "since=1",
        "service=web&since=2&until=1",
    ] {
        assert_eq!(ui.get(&format!("/api/logs?{query}")).status, 400, "{query}");
    }
}

#[test]
fn problems_history_and_searches_need_a_new_daemon() {
    let ui = Dashboard::signed_in(&[]);
    assert_eq!(
        ui.get("/api/problems?since=5").json()["Target"],
        "/shoal/problems?since=5"
    );
    assert_eq!(
        ui.get("/api/history?since=5&node=n1").json()["Target"],
        "/shoal/history?node=n1&since=5"
    );

    ui.swarm().is_old = true;
    for path in ["/api/problems", "/api/history?node=n1", "/api/logs?service=web&since=1"] {
        let message = ui.get(path).json()["message"].clone();
        assert!(
            message.as_str().unwrap().starts_with("upgrade the daemon to "),
            "{path}: {message}"
        );
    }
}

#[test]
fn service_actions_apply_the_spec_that_was_planned() {
    let ui = Dashboard::signed_in(&[]);
    let image = "/TaskTemplate/ContainerSpec/Image";
    for (action, pointer, expected) in [
        (
            json!({"kind": "scale", "service": "s1", "replicas": 4}),
            "/Mode/Replicated/Replicas",
            json!(4),
        ),
        (
            json!({"kind": "restart", "service": "s1"}),
            "/TaskTemplate/ForceUpdate",
            json!(1),
        ),
        (
            json!({"kind": "image", "service": "s1", "image": "web:3"}),
            image,
            json!("web:3@sha256:3"),
        ),
    ] {
        let confirmation = preview(&ui, action);
        assert_eq!(
            ui.post("/api/apply", &confirmation).json(),
            json!({"warnings": ["a warning"]})
        );
        let [plan, update] = <[RecordedRequest; 2]>::try_from(posts(&ui)).unwrap();
        assert_eq!(update.target, "/services/s1/update?version=7&registryAuthFrom=spec");
        assert_eq!(plan.json()["Spec"], update.json());
        assert_eq!(update.json().pointer(pointer), Some(&expected));
    }
    let unknown = ui
        .post("/api/plan", &json!({"kind": "image", "service": "s1", "image": "typo"}))
        .json();
    assert!(
        unknown["warnings"][0]
            .as_str()
            .unwrap()
            .starts_with("image typo:latest could not be accessed")
    );
}

#[test]
fn node_actions_change_only_the_availability() {
    let ui = Dashboard::signed_in(&[]);
    for (kind, field, availability) in [("drain", "Drain", "drain"), ("activate", "Activate", "active")] {
        let confirmation = preview(&ui, json!({"kind": kind, "node": "n1"}));
        assert_eq!(ui.post("/api/apply", &confirmation).status, 200);
        let [plan, update] = <[RecordedRequest; 2]>::try_from(posts(&ui)).unwrap();
        assert_eq!(
            (plan.json(), update.target.as_str()),
            (json!({field: ["n1"]}), "/nodes/n1/update?version=3")
        );
        assert_eq!(
            update.json(),
            json!({"Labels": {"rack": "a"}, "Role": "manager", "Availability": availability})
        );
    }
}

#[test]
fn a_token_confirms_only_the_previewed_change() {
    let ui = Dashboard::signed_in(&[]);
    let mut scale = preview(&ui, json!({"kind": "scale", "service": "s1", "replicas": 4}));
    let image = preview(&ui, json!({"kind": "image", "service": "s1", "image": "web:3"}));
    posts(&ui);
    ui.swarm().digest = "sha256:4";
    assert_eq!(ui.post("/api/apply", &image).status, 409);
    scale["replicas"] = json!(5);
    assert_eq!(ui.post("/api/apply", &scale).status, 409);
    scale["replicas"] = json!(4);
    ui.swarm().service["Spec"]["Mode"]["Replicated"]["Replicas"] = json!(2);
    assert_eq!(ui.post("/api/apply", &scale).status, 409);
    assert_eq!(posts(&ui).len(), 0);

    ui.swarm().is_raced = true;
    let restart = preview(&ui, json!({"kind": "restart", "service": "s1"}));
    assert_eq!(ui.post("/api/apply", &restart).status, 409);
}

#[test]
fn the_progress_of_an_update_does_not_prevent_a_rollback() {
    let ui = Dashboard::signed_in(&[]);
    let rollback = preview(&ui, json!({"kind": "rollback", "service": "s1"}));
    assert_eq!(
        posts(&ui)[0].json()["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"],
        "web:1"
    );
    let mut swarm = ui.swarm();
    swarm.service["Version"]["Index"] = json!(9);
    swarm.service["UpdateStatus"] = json!({"State": "updating"});
    drop(swarm);
    assert_eq!(ui.post("/api/apply", &rollback).status, 200);
    let targets: Vec<String> = posts(&ui).into_iter().map(|request| request.target).collect();
    assert_eq!(
        targets,
        ["/services/s1/update?version=9&rollback=previous&registryAuthFrom=spec"]
    );
}
