//! What `shoal compose`, `up SERVICE` and `down --volumes` send to the daemon.

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};

const FILE: &str = "
name: shop
services:
  web: {image: web, depends_on: [db], command: [serve], environment: [A=new, B=same, 'PRICE=$$1']}
  db: {image: 'db:${TAG:?}', volumes: ['data:/data']}
  mail: {image: mail, secrets: [key]}
  tool: {image: tool, profiles: [tools]}
secrets: {key: {file: compose.yaml}}
volumes:
  data:
  adopted:
  eu_data:
  shared:
  lost:
  slots: {name: 'shop_slot{{.Task.Slot}}'}
  moved: {external: true, name: shop_moved}";

struct Outcome {
    code: i32,
    stdout: String,
    stderr: String,
    requests: Vec<RecordedRequest>,
}

fn service(key: &str) -> Value {
    let labels = if key == "web" {
        json!({"shoal.depends-on": "db"})
    } else {
        json!({})
    };
    let container = json!({"Image": format!("{key}:latest@sha256:old"), "Env": ["A=old", "B=same"]});
    let template = json!({"ContainerSpec": container, "Networks": [{"Target": "shop_default"}]});
    let spec = json!({"Name": format!("shop_{key}"), "Labels": labels, "TaskTemplate": template});
    json!({"ID": format!("shop_{key}"), "Spec": spec})
}

fn task(key: &str, state: &str) -> Value {
    let status = json!({"State": state, "ContainerStatus": {"ContainerID": format!("c-{key}"), "ExitCode": 3}});
    json!({"ServiceID": format!("shop_{key}"), "Slot": 1, "NodeID": "n", "Status": status, "DesiredState": "running"})
}

/// Runs a command against a swarm that has `web` and `db`. `special` answers first.
fn run(arguments: &str, special: impl Fn(&RecordedRequest) -> Option<FakeResponse> + Send + Sync + 'static) -> Outcome {
    let directory = tempfile::TempDir::new().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), FILE).unwrap();
    std::fs::write(directory.path().join("tag.env"), "TAG=1").unwrap();
    let fake = FakeDaemon::start(move |request| {
        special(request).unwrap_or_else(|| {
            let description = json!({"Hostname": "host1", "Engine": {"FormatVersion": 13}});
            ok(match request.path() {
                "/info" => json!({"FormatVersion": 13}),
                "/nodes" => json!([{"ID": "n", "ManagerStatus": {}, "Description": description}]),
                "/services" => json!([service("web"), service("db")]),
                "/services/shop_web" => service("web"),
                "/services/shop_db" => service("db"),
                "/containers/json" | "/tasks" | "/secrets" | "/configs" | "/networks" | "/shoal/volume-records" => {
                    json!([])
                }
                path if path.ends_with("/homes") || path.ends_with("/directories") => json!([]),
                path if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:new"}}),
                _ => json!({}),
            })
        })
    });
    let output = fake
        .client(Path::new(SHOAL))
        .current_dir(&directory)
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let code = output.status.code().unwrap();
    Outcome {
        code,
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
        requests: fake.take(),
    }
}

fn plain(_: &RecordedRequest) -> Option<FakeResponse> {
    None
}

impl Outcome {
    fn bodies(&self, suffix: &str) -> Vec<Value> {
        let sent = self
            .requests
            .iter()
            .filter(|request| request.method == "POST" && request.path().ends_with(suffix));
        sent.map(RecordedRequest::json).collect()
    }

    fn release(&self) -> Value {
        self.bodies("/revisions")
            .pop()
            .unwrap_or_else(|| panic!("{}", self.stderr))
    }

    fn released(&self) -> Vec<Value> {
        self.release()["Services"]
            .as_array()
            .unwrap()
            .iter()
            .map(|service| service["Spec"]["Name"].clone())
            .collect()
    }

    fn deleted_volumes(&self) -> Vec<&str> {
        let deleted = self
            .requests
            .iter()
            .filter(|request| request.method == "DELETE" && request.path().contains("volume"));
        deleted
            .map(|request| {
                request
                    .target
                    .trim_start_matches("/shoal/")
                    .trim_start_matches("stacks/shop/volumes/")
            })
            .collect()
    }
}

#[test]
fn up_releases_the_named_services_with_their_dependencies_and_keeps_the_others() {
    let sent = run("up --env-file tag.env --force-recreate --prune web", plain);
    assert_eq!(sent.released(), ["shop_web", "shop_db"]);
    let release = sent.release();
    assert_eq!(release["Keep"], json!(["shop_tool", "shop_mail"]));
    assert_eq!(release["Options"]["Recreate"], json!(["shop_web"]));
    assert_eq!(release["Secrets"], json!([]));
    assert!(release["Options"]["KeepFailed"].is_null());
    let sent = run("compose --env-file tag.env up -d tool", plain);
    assert_eq!(sent.released(), ["shop_tool"]);
    assert_eq!(sent.release()["Options"]["KeepFailed"], true);
    let sent = run("up --env-file tag.env --no-deps web", |request| {
        request.is("GET", "/services").then(|| ok(json!([])))
    });
    assert_eq!(sent.released(), ["shop_web"]);
    assert!(sent.release()["Services"][0]["Spec"]["Labels"]["shoal.depends-on"].is_null());
}

#[test]
fn a_detached_compose_up_returns_when_the_services_are_ready() {
    fn in_state(request: &RecordedRequest, state: &str) -> Option<FakeResponse> {
        let state = if request.method == "POST" { "applying" } else { state };
        let revision = json!({"Stack": "shop", "Number": 1, "State": state, "Services": [{"Name": "shop_web"}]});
        request.path().contains("/revisions").then(|| ok(revision))
    }
    assert_eq!(
        run("compose --env-file tag.env up -d", |request| in_state(
            request,
            "monitoring"
        ))
        .code,
        0
    );
    assert_eq!(
        run("compose --env-file tag.env up -d", |request| in_state(
            request, "failed"
        ))
        .code,
        1
    );
    assert_eq!(
        run("up --env-file tag.env -d", |request| in_state(request, "failed")).code,
        0
    );
    let late = run("compose --env-file tag.env up --wait --wait-timeout 1", |request| {
        in_state(request, "applying")
    });
    assert!(
        late.code == 1 && late.stderr.contains("timed out after 1s"),
        "{}",
        late.stderr
    );
}

#[test]
fn pull_never_asks_no_registry() {
    let sent = run("up --env-file tag.env --pull never mail", |request| {
        request
            .path()
            .starts_with("/images")
            .then(|| ok(json!({"Id": "sha256:local"})))
    });
    let image = &sent.release()["Services"][0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
    assert_eq!(image, "mail:latest@sha256:local");
    assert!(
        sent.requests
            .iter()
            .all(|request| !request.path().starts_with("/distribution"))
    );
    let refused = run("up --env-file tag.env --pull never mail", |request| {
        request
            .path()
            .starts_with("/images")
            .then(|| error_response(404, "No such image"))
    });
    assert!(
        refused.stderr.contains("the manager has no image mail:latest"),
        "{}",
        refused.stderr
    );
}

#[test]
fn pull_missing_needs_no_right_to_read_images() {
    let sent = run("up --env-file tag.env --pull missing mail", |request| {
        request
            .path()
            .starts_with("/images")
            .then(|| error_response(403, "access denied"))
    });
    let image = &sent.release()["Services"][0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
    assert_eq!(image, "mail:latest@sha256:new");
}

#[test]
fn names_and_flags_that_cannot_be_applied_are_refused() {
    for (arguments, expected) in [
        (
            "compose logs wbe",
            "no such service: wbe\nhint: project shop has db, mail, tool, web\n",
        ),
        (
            "compose --env-file tag.env up wbe",
            "project shop has db, mail, tool, web",
        ),
        ("compose exec mail sh", "service mail is not deployed"),
        ("down -t 60", "exceeds the grace period of service shop_web, 10s"),
        ("compose down wbe", "no such service: wbe"),
        ("down web", "accepts no arguments"),
        ("up --env-file tag.env -d --wait-timeout 5", "add --wait"),
    ] {
        let refused = run(arguments, plain);
        assert!(
            refused.code != 0 && refused.stderr.contains(expected),
            "{arguments}: {}",
            refused.stderr
        );
        assert!(
            refused.requests.iter().all(|request| request.method == "GET"),
            "{arguments}"
        );
    }
    let old = run("compose stop", |request| {
        request.is("GET", "/nodes").then(|| ok(json!([{"ManagerStatus": {}}])))
    });
    assert!(old.code == 1 && old.bodies("/update").is_empty(), "{}", old.stderr);
}

#[test]
fn stop_follows_the_dependencies_and_needs_no_variables() {
    let stopped = run("compose stop", plain).bodies("/update");
    let changes: Vec<Value> = stopped
        .iter()
        .map(|spec| json!([spec["Name"], spec["Labels"]["shoal.stopped"]]))
        .collect();
    assert_eq!(changes, [json!(["shop_web", "true"]), json!(["shop_db", "true"])]);
}

#[test]
fn ps_shows_the_states_of_compose() {
    let tasks = |request: &RecordedRequest| {
        request
            .is("GET", "/tasks")
            .then(|| ok(json!([task("web", "running"), task("db", "failed")])))
    };
    assert_eq!(run("compose ps -q", tasks).stdout, "c-web\n");
    assert_eq!(run("compose ps -a --services", tasks).stdout, "db\nweb\n");
    assert_eq!(run("compose ps -q mail", tasks).stdout, "");
    let row: Value = serde_json::from_str(&run("compose ps --status exited --format json", tasks).stdout).unwrap();
    let fields = ["Name", "Service", "Node", "State", "ExitCode"].map(|field| row[field].clone());
    assert_eq!(json!(fields), json!(["shop_db.1", "db", "host1", "exited", 3]));
}

#[test]
fn run_uses_the_current_image_and_variables_of_the_files() {
    // `web` has changed since it was deployed, but its dependency is as the files define it.
    let release = run("up --env-file tag.env -d db", plain).release();
    let db = json!({"ID": "shop_db", "Spec": release["Services"][0]["Spec"]});
    let refuse = move |request: &RecordedRequest| match request.path() {
        "/services" => Some(ok(json!([service("web"), db]))),
        "/services/shop_db" => Some(ok(db.clone())),
        path if path.ends_with("/run") => Some(error_response(400, "enough")),
        _ => None,
    };
    let sent = run(
        "compose --env-file tag.env run --rm -e C=1 web migrate -v",
        refuse.clone(),
    );
    assert_eq!(sent.code, 125);
    assert!(sent.stderr.contains("enough"), "{}", sent.stderr);
    assert!(sent.bodies("/revisions").is_empty());
    let spec = &sent.bodies("/shop_web/run")[0];
    assert_eq!(
        json!([spec["Image"], spec["Args"], spec["Env"], spec["OpenStdin"], spec["TTY"]]),
        json!([
            "web:latest@sha256:new",
            ["migrate", "-v"],
            ["A=new", "PRICE=$1", "C=1"],
            true,
            false
        ])
    );
    let spec = &run("compose --env-file tag.env run --entrypoint sh web", refuse).bodies("/run")[0];
    assert_eq!(json!([spec["Command"], spec["Args"]]), json!([["sh"], []]));
}

#[test]
fn run_of_a_service_that_is_not_deployed_uses_a_stopped_template_and_removes_it() {
    let refuse = |request: &RecordedRequest| request.path().ends_with("/run").then(|| error_response(400, "enough"));
    let sent = run("compose --env-file tag.env run tool", refuse);
    let [Value::String(template)] = &sent.released()[..] else {
        panic!("{:?}", sent.released())
    };
    assert!(template.starts_with("shop_tool-run-"), "{template}");
    assert_eq!(sent.release()["Services"][0]["Spec"]["Labels"]["shoal.stopped"], "true");
    assert_eq!(sent.bodies(&format!("/{template}/run")).len(), 1);
    assert!(
        sent.requests
            .last()
            .unwrap()
            .is("DELETE", &format!("/services/{template}"))
    );
    assert_eq!(sent.stdout, "");
}

#[test]
fn config_needs_no_daemon() {
    let config = |flags: &str| {
        let outcome = run(&format!("compose --env-file tag.env {flags}"), plain);
        assert!(outcome.code == 0 && outcome.requests.is_empty(), "{}", outcome.stderr);
        outcome.stdout
    };
    assert_eq!(config("--profile tools config --services"), "web\ndb\nmail\ntool\n");
    assert_eq!(config("config --images web"), "web\ndb:1\n");
    assert_eq!(config("config -q"), "");
    let document: Value = serde_json::from_str(&config("config --format json")).unwrap();
    assert_eq!(
        json!([document["name"], document["services"]["web"]["environment"][2]]),
        json!(["shop", "PRICE=$$1"])
    );
    assert_eq!(run("compose config -q", plain).code, 1);
}

fn volumes(error: &str) -> FakeResponse {
    let own = json!({"com.docker.stack.namespace": "shop"});
    let anonymous = json!({"com.docker.stack.namespace": "shop", "shoal.anonymous": "true"});
    let first = json!([
        {"Name": "shop_data", "Labels": own},
        {"Name": "shop_adopted", "Labels": {"com.docker.compose.project": "shop"}},
        {"Name": "shop_slot2", "Labels": own},
        {"Name": "shop_web_tmp.1", "Labels": anonymous, "Records": [{"Service": "shop_web"}]},
        {"Name": "shop_old_tmp.1", "Labels": anonymous, "Records": [{"Service": "shop_old"}]},
        {"Name": "shop_uploads-0123456789", "Labels": {"com.docker.stack.namespace": "shop", "shoal.fill-from": "a"}},
        {"Name": "shop_dump-1735689600", "Labels": own},
        {"Name": "shop_lost", "Unlisted": true},
        {"Name": "shop_db-tmp-1", "Unlisted": true, "Records": [{"Service": "shop_db", "NodeRemoved": true}]},
        {"Name": "shop_eu_db-tmp-1", "Unlisted": true, "Records": [{"Service": "shop_eu_db", "NodeRemoved": true}]},
        {"Name": "shop_moved", "Labels": own},
        {"Name": "shop_undeclared", "Labels": own},
        {"Name": "shop_shared", "Labels": own, "Records": [{"InUse": true}]},
        {"Name": "shop_slotted"},
        {"Name": "shop_eu_data", "Labels": {"com.docker.stack.namespace": "shop_eu"}},
        {"Name": "shop_eu_tmp.1", "Labels": {"com.docker.stack.namespace": "shop_eu", "shoal.anonymous": "true"}},
    ]);
    let second = json!({"NodeID": "b", "Hostname": "host2", "Error": error, "Volumes": [{"Name": "shop_data"}]});
    ok(json!({"HasRecords": true, "Nodes": [{"NodeID": "a", "Hostname": "host1", "Volumes": first}, second]}))
}

#[test]
fn down_deletes_only_the_projects_own_volumes_and_only_on_request() {
    let listed = |request: &RecordedRequest| request.is("GET", "/shoal/volumes").then(|| volumes(""));
    assert_eq!(run("compose down --remove-orphans", listed).deleted_volumes(), [""; 0]);
    let removed = run("down -v", listed);
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    assert_eq!(
        removed.deleted_volumes(),
        [
            "shop_data?node=a",
            "shop_adopted?node=a",
            "shop_slot2?node=a",
            "shop_web_tmp.1?node=a",
            "volume-records/shop_lost?node=a",
            "volume-records/shop_db-tmp-1?node=a",
            "shop_data?node=b"
        ]
    );
    assert!(
        removed.stdout.contains("Removing volume shop_data on host2\n"),
        "{}",
        removed.stdout
    );
    assert!(
        removed.stderr.contains("Keeping volume shop_moved on host1"),
        "{}",
        removed.stderr
    );
    let unmounted = run("down --project-files", listed);
    assert!(unmounted.deleted_volumes().is_empty() && unmounted.stderr.contains("that these files do not mount"));
    assert_eq!(
        run("compose -p shop down --project-files", listed).deleted_volumes()[0],
        "shop_uploads-0123456789?node=a"
    );
    let refused = run("compose down -v", |request| {
        request
            .is("GET", "/shoal/volumes")
            .then(|| volumes("node host2 is down"))
    });
    assert!(
        refused.code == 1 && refused.stderr.contains("node host2 is down"),
        "{}",
        refused.stderr
    );
    assert_eq!(refused.deleted_volumes(), [""; 0]);
}

#[test]
fn a_refused_down_waits_for_no_task_and_deletes_no_volume() {
    let refused = run("down -v", |request| match (request.method.as_str(), request.path()) {
        ("DELETE", _) => Some(error_response(403, "access denied")),
        (_, "/tasks") => Some(ok(json!([task("web", "running")]))),
        (_, "/shoal/volumes") => Some(volumes("")),
        _ => None,
    });
    assert!(
        refused.code == 1 && refused.stderr.contains("access denied"),
        "{}",
        refused.stderr
    );
    assert_eq!(refused.deleted_volumes(), [""; 0]);
}
