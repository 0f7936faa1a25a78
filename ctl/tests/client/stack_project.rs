//! Deploys projects that have several files, variables and profiles.

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, ok, text};
use crate::objects::service;
use crate::recorded::respond;

/// Deploys `main.yml` as the stack `shop`, which has the service `shop_debug`. Returns the requests that change
/// something, or the error message.
fn deploy(files: &[(&str, &str)], flags: &str) -> Result<Vec<RecordedRequest>, String> {
    let directory = tempfile::TempDir::new().unwrap();
    std::fs::create_dir(directory.path().join("part")).unwrap();
    for (name, content) in files {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    let fake = FakeDaemon::start(|request| match request.path() {
        "/secrets/create" | "/configs/create" => FakeResponse::Json(201, json!({"ID": "new"})),
        "/services" => {
            let mut service = service();
            service["Spec"]["Name"] = "shop_debug".into();
            ok(json!([service]))
        }
        "/services/svc1" => ok(Value::Null),
        _ => respond(request),
    });
    let arguments = format!("stack deploy -d --resolve-image never -c main.yml {flags} shop");
    let output = fake
        .client(Path::new(SHOAL))
        .current_dir(&directory)
        .env("OUTER", "shell")
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    let changes: Vec<RecordedRequest> = fake
        .take()
        .into_iter()
        .filter(|request| request.method != "GET" && !request.path().ends_with("/revisions"))
        .collect();
    if output.status.success() {
        return Ok(changes);
    }
    assert!(changes.is_empty(), "{}", text(&output.stderr));
    Err(text(&output.stderr))
}

fn spec(changes: &[RecordedRequest], name: &str) -> Value {
    let posts = changes.iter().filter(|request| request.method == "POST");
    posts
        .map(RecordedRequest::json)
        .find(|spec| spec["Name"] == name)
        .unwrap_or_default()
}

fn container(changes: &[RecordedRequest], name: &str) -> Value {
    spec(changes, name)["TaskTemplate"]["ContainerSpec"].take()
}

#[test]
fn an_included_file_has_its_own_directory_and_variables() {
    let files = [
        (
            "main.yml",
            "include: [part/db.yml, {path: [part/../part/db.yml]}]\nservices: {web: {image: 'web:${TAG:-1}'}}",
        ),
        (
            "part/db.yml",
            "services: {db: {image: 'db:$TAG-$OUTER', env_file: db.env}}",
        ),
        ("part/.env", "TAG=17\nOUTER=file"),
        ("part/db.env", "A=1"),
        ("override.yml", "services: {db: {environment: [B=2]}}"),
    ];
    let changes = deploy(&files, "-c override.yml").unwrap();
    assert_eq!(container(&changes, "shop_web")["Image"], "web:1");
    assert_eq!(container(&changes, "shop_db")["Image"], "db:17-shell");
    assert_eq!(container(&changes, "shop_db")["Env"], json!(["A=1", "B=2"]));
}

#[test]
fn a_service_extends_others_across_files() {
    let files = [
        (
            "main.yml",
            "services: {job: {extends: web, command: [c]}, web: {extends: {file: part/base.yml, service: app}}}",
        ),
        (
            "part/base.yml",
            "services: {app: {extends: root, command: [a, b]}, root: {image: 'app:1', env_file: [{path: a}]}}",
        ),
        ("part/a", "A=1"),
    ];
    let changes = deploy(&files, "").unwrap();
    let job = container(&changes, "shop_job");
    assert_eq!(
        json!([job["Image"], job["Args"], job["Env"]]),
        json!(["app:1", ["c"], ["A=1"]])
    );
    assert_eq!(container(&changes, "shop_web")["Args"], json!(["a", "b"]));
    assert!(spec(&changes, "shop_app").is_null());
}

#[test]
fn the_service_of_an_inactive_profile_is_neither_deployed_nor_pruned() {
    let files = [
        (
            "main.yml",
            "services: {web: {image: web}, debug: {image: web, profiles: [tools]}}",
        ),
        ("env", "COMPOSE_PROFILES=other,tools"),
    ];
    for (flags, is_active) in [
        ("", false),
        ("--profile tools", true),
        ("--profile *", true),
        ("--env-file env", true),
        ("--env-file env --profile other", false),
    ] {
        let changes = deploy(&files, &format!("--prune {flags}")).unwrap();
        assert_eq!(!spec(&changes, "shop_debug").is_null(), is_active, "{flags}");
        assert!(changes.iter().all(|request| request.method != "DELETE"));
    }
    let changes = deploy(&[("main.yml", "services: {web: {image: web}}")], "--prune").unwrap();
    assert!(changes[0].is("DELETE", "/services/svc1"));
}

#[test]
fn an_env_file_supplies_values_secrets_and_configs() {
    let main = "
services:
  web:
    image: web
    environment: [KEY, OUTER]
    env_file: [short, {path: long}, {path: raw, format: raw}, {path: missing, required: false}]
secrets: {key: {environment: KEY}}
configs: {site: {content: '$KEY$KEY'}}";
    let files = [
        ("main.yml", main),
        (".env", "\u{feff}KEY='abc' # note\r\nOUTER=file\r\n"),
        ("short", "A='1'"),
        ("long", "B='2'"),
        ("raw", "C='3'"),
    ];
    let changes = deploy(&files, "--env-file .env").unwrap();
    assert_eq!(
        container(&changes, "shop_web")["Env"],
        json!(["A='1'", "B=2", "C='3'", "KEY=abc", "OUTER=shell"])
    );
    assert_eq!(spec(&changes, "shop_key")["Data"], "YWJj");
    assert_eq!(spec(&changes, "shop_site")["Data"], "YWJjYWJj");
    // `.env` is read only on request.
    assert!(deploy(&files, "").is_err());
}

#[test]
fn a_broken_reference_is_named_and_changes_nothing() {
    for (main, expected) in [
        ("include: [main.yml]", "include: cycle: "),
        ("include: [none.yml]", "none.yml"),
        ("include: [{env_file: a}]", "include: path is missing"),
        ("include: ['oci://example.invalid/app']", "only local files"),
        (
            "include: [db.yml]\nservices: {db: {image: other}}",
            "services.db: an included file defines it differently",
        ),
        (
            "services: {a: {extends: b}, b: {extends: a}}",
            "a in main.yml -> b in main.yml -> a in main.yml",
        ),
        (
            "services: {a: {extends: {file: db.yml, service: b}}}",
            "db.yml: services.b: another service extends it",
        ),
        (
            "services: {a: {extends: {file: db.yml}}}",
            "services.a.extends: service is missing",
        ),
        ("services: {a: {image: a, env_file: [{path: none.env}]}}", "none.env"),
        (
            "include: [db.yml]\nsecrets: {key: {environment: SURELY_UNSET}}",
            "shop_key takes its data from the variable SURELY_UNSET",
        ),
    ] {
        let error = deploy(&[("main.yml", main), ("db.yml", "services: {db: {image: db}}")], "")
            .err()
            .unwrap();
        assert!(error.contains(expected), "{main}: {error}");
    }
}
