//! What `shoal up` sends for a Compose project, and what it refuses.

mod meaning;

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, RecordedRequest, SHOAL, ok, text};

struct Outcome {
    requests: Vec<RecordedRequest>,
    stderr: String,
    /// The request for the release, or null.
    release: Value,
}

/// Runs the command in the subdirectory `app` of the project `My.Shop`, against a swarm of two nodes.
fn run(files: &[(&str, &str)], arguments: &str) -> Outcome {
    let root = tempfile::TempDir::new().unwrap();
    let directory = root.path().join("My.Shop");
    std::fs::create_dir_all(directory.join("app")).unwrap();
    for (name, content) in files {
        std::fs::write(directory.join(name), content).unwrap();
    }
    let fake = FakeDaemon::start(|request| {
        ok(match request.path() {
            "/nodes" => json!([{}, {}]),
            "/info" => json!({"FormatVersion": 13}),
            "/build" => json!({"aux": {"ID": "sha256:built"}}),
            path if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:found"}}),
            path if path.starts_with("/images") || path.ends_with("/revisions") || path.contains("/files/") => {
                json!({})
            }
            _ => json!([]),
        })
    });
    let output = fake
        .client(Path::new(SHOAL))
        .current_dir(directory.join("app"))
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let requests = fake.take();
    let release = requests
        .iter()
        .find(|request| request.path().ends_with("/revisions"))
        .map(RecordedRequest::json)
        .unwrap_or_default();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.success(), !release.is_null(), "{stderr}");
    Outcome {
        requests,
        stderr,
        release,
    }
}

impl Outcome {
    fn spec(&self, index: usize) -> &Value {
        assert!(!self.release.is_null(), "{}", self.stderr);
        &self.release["Services"][index]["Spec"]
    }

    fn container(&self, index: usize) -> &Value {
        &self.spec(index)["TaskTemplate"]["ContainerSpec"]
    }

    fn targets(&self, prefix: &str) -> Vec<&str> {
        self.requests
            .iter()
            .filter(|request| request.path().starts_with(prefix))
            .map(|request| request.target.as_str())
            .collect()
    }
}

#[test]
fn the_project_is_found_and_merged_as_compose_does() {
    let main = "
services:
  web:
    image: web
    ports: ['80:80']
    dns: [10.0.0.1]
    env_file: web.env
    environment: [GONE=1, 'NESTED=${UNSET:-${TAG}-$COMPOSE_PROJECT_NAME}', 'PATTERN=^a$']
networks: {default: {driver: bridge, internal: true}}";
    let overlay = "
services:
  web:
    ports: !override ['81:80']
    dns: !reset []
    environment: {GONE: !reset null}
networks: {default: {attachable: true}}";
    let files = [
        ("docker-compose.yml", main),
        ("docker-compose.override.yml", overlay),
        (".env", "TAG=2"),
        ("web.env", "QUOTED='a b' # comment"),
    ];
    let sent = run(&files, "up");
    assert_eq!(sent.spec(0)["Name"], "myshop_web");
    assert_eq!(
        sent.container(0)["Env"],
        json!(["NESTED=2-myshop", "PATTERN=^a$", "QUOTED=a b"])
    );
    assert!(sent.container(0)["DNSConfig"].is_null());
    assert_eq!(sent.spec(0)["EndpointSpec"]["Ports"][0]["PublishedPort"], 81);
    let network = &sent.release["Networks"][0];
    assert_eq!(
        json!([network["Driver"], network["Internal"], network["Attachable"]]),
        json!(["overlay", true, true])
    );
    assert_eq!(
        sent.release["Options"],
        json!({"DryRun": false, "Atomic": true, "Monitor": 30_000_000_000_u64, "Timeout": 0})
    );
    assert_eq!(run(&files, "up -p other").spec(0)["Name"], "other_web");
}

#[test]
fn each_image_is_built_or_looked_up_once_and_a_built_name_never_is() {
    let main = "
name: shop
services:
  tool: {build: {dockerfile_inline: FROM shop-api, secrets: [token]}}
  api: {build: app}
  worker: {build: {context: ./app}}
  cron: {image: shop-api, pre_start: [{image: redis, command: echo 'a b'}]}
  cache: {image: redis}
  queue: {image: 'redis:latest'}
secrets: {token: {file: compose.yaml}}";
    let files = [("compose.yaml", main), ("app/Dockerfile", "FROM scratch")];
    let sent = run(&files, "up");
    assert_eq!(sent.container(3)["Image"], "shop-api:latest@sha256:built");
    assert_eq!(sent.container(5)["Image"], "redis:latest@sha256:found");
    assert_eq!(
        sent.release["Services"][3]["PreStart"][0]["Args"],
        json!(["echo", "a b"])
    );
    assert_eq!(sent.release["Secrets"], json!([]));
    assert_eq!(sent.targets("/distribution").len(), 1);
    let builds = sent.targets("/build");
    assert!(
        matches!(builds[..], [first, second] if first.contains("shop-worker") && second.contains("shop-tool")),
        "{builds:?}"
    );
    let preview = run(&files, "up --dry-run");
    assert_eq!(
        [preview.targets("/build").len(), preview.targets("/distribution").len()],
        [0, 1]
    );
}

#[test]
fn keys_for_one_host_get_their_meaning_in_a_swarm() {
    let main = "
services:
  web:
    image: a
    links: ['db:store']
    security_opt: ['no-new-privileges:true']
    depends_on: {setup: {condition: service_completed_successfully}, db: , absent: {required: false}}
  db: {image: a, container_name: postgres, volumes: ['data:/data']}
  setup: {image: a, network_mode: host}
volumes: {data: }";
    let sent = run(&[("compose.yaml", main)], "up");
    assert_eq!(sent.spec(0)["Labels"]["shoal.depends-on"], "db,setup:completed");
    assert_eq!(sent.container(0)["Privileges"]["NoNewPrivileges"], true);
    assert_eq!(sent.spec(0)["RollbackConfig"]["Order"], "start-first");
    assert!(sent.spec(1)["UpdateConfig"].is_null());
    assert_eq!(
        sent.spec(1)["TaskTemplate"]["Networks"][0]["Aliases"],
        json!(["store", "postgres", "db"])
    );
    assert!(sent.spec(2)["Mode"]["ReplicatedJob"].is_object());
    assert_eq!(sent.spec(2)["TaskTemplate"]["Networks"][0]["Target"], "host");
    assert_eq!(sent.stderr, "");
}

#[test]
fn up_refuses_what_it_cannot_apply_and_stack_deploy_still_accepts_it() {
    for (keys, expected) in [
        ("depends_on: [b]", "cycle: b -> a -> b"),
        ("depends_on: [c]", "c is not among the active services"),
        ("depends_on: {b: {condition: up}}", "use one of service_started"),
        (
            "volumes: [{type: bind, source: ./absent, target: /a}]",
            "bind source path does not exist",
        ),
        ("network_mode: 'service:c'", "is not among the active services"),
        ("ipc: none", "`shoal run`"),
        ("security_opt: [apparmor=strict]", "cannot have \"apparmor=strict\""),
        ("build: {contxt: .}", "did you mean context?"),
        ("build: app", "Dockerfile: no such file"),
        ("dns: [!reset 10.0.0.1]", "line 1: !reset has no effect here"),
    ] {
        let main = format!("services: {{a: {{image: a, {keys}}}, b: {{image: b, depends_on: [a]}}}}");
        let files = [("compose.yaml", main.as_str())];
        let refused = run(&files, "up");
        assert!(
            refused.release.is_null() && refused.stderr.contains(expected),
            "{keys}: {}",
            refused.stderr
        );
        assert_eq!(
            run(&files, "stack deploy -d -c ../compose.yaml shop").spec(0)["Name"],
            "shop_a"
        );
    }
    assert!(run(&[], "up").stderr.contains("no compose.yaml in "));
}
