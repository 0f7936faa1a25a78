//! Tests that control characters from a daemon never reach the terminal, except in raw data.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};
use crate::objects::{node, service};

const VALUE: &str = "x\x1b[2J\u{9b}\x7f\r\nforged\tcell";
/// How `VALUE` starts once it is escaped.
const ESCAPED: &str = r"x\u001b[2J\u009b\u007f\r";

fn respond(request: &RecordedRequest) -> FakeResponse {
    let labels = json!({ VALUE: VALUE });
    let mut service = service();
    service["Spec"]["Labels"] = labels.clone();
    let mut node = node();
    node["Description"]["Hostname"] = json!(VALUE);
    node["Description"]["TLSInfo"]["TrustRoot"] = json!("BEGIN\nEND\n");
    let config = json!({"ID": "c", "Version": {}, "Spec": {"Labels": labels, "Data": STANDARD.encode("a\x1b\r\nb")}});
    let line = |value: Value| FakeResponse::Bytes(value.to_string().into_bytes());
    match request.path() {
        "/services/web" => ok(service),
        "/services" => ok(json!([service])),
        "/nodes/node1" => ok(node),
        "/nodes" => ok(json!([node])),
        "/configs/c" => ok(config),
        "/configs" => ok(json!([config])),
        "/tasks" => ok(json!([{"ID": "t", "ServiceID": "svc1", "Status": {"State": "failed", "Err": VALUE}}])),
        "/networks" => ok(json!([{"Id": "netb", "Name": VALUE}])),
        "/volumes" => ok(json!({"Volumes": [{"Name": VALUE}]})),
        "/volumes/prune" => ok(json!({"VolumesDeleted": [VALUE]})),
        "/info" => ok(json!({"Name": "\x1b[2J", "Warnings": [VALUE]})),
        "/version" => ok(json!({"Version": VALUE})),
        "/shoal/services/svc1/endpoints" => ok(json!([])),
        "/shoal/services/web/explain" => ok(json!({"Name": "web", "Notes": [VALUE]})),
        "/events" => line(json!({"Type": "container", "Action": VALUE, "Actor": {"Attributes": labels}})),
        "/images/create" => line(json!({"id": "layer", "status": VALUE, "progressDetail": {}})),
        "/containers/c/json" => ok(json!({"Id": "c", "Config": {"Tty": true}})),
        "/containers/c/logs" => FakeResponse::Bytes(VALUE.into()),
        _ => error_response(500, VALUE),
    }
}

fn has_controls(text: &str) -> bool {
    text.contains(|character: char| character.is_control() && !matches!(character, '\n' | '\t'))
}

/// Runs `shoal` with a pseudo-terminal as its output. `arguments` is shell syntax.
fn on_terminal(fake: &FakeDaemon, arguments: &str) -> String {
    let mut script = fake.client(Path::new("script"));
    script
        .env("TERM", "xterm")
        .args(["-qec", &format!("'{SHOAL}' {arguments}"), "/dev/null"]);
    let output = script.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).replace("\r\n", "\n")
}

#[test]
fn human_readable_output_is_escaped_and_cannot_forge_a_row() {
    let fake = FakeDaemon::start(respond);
    for command in [
        "service,ps,--no-trunc,web",
        "service,inspect,--pretty,web",
        "service,rm,other",
        "node,ls",
        "node,inspect,--pretty,node1",
        "config,inspect,--pretty,c",
        r"config,ls,--format,table {{.Labels}}\t{{.ID}}",
        "volume,ls,-q",
        "volume,prune,-f",
        "explain,web",
        "events",
        "info",
        "version",
        "pull,web:1",
    ] {
        let output = fake.shoal(&command.split(',').collect::<Vec<_>>());
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        let both = format!("{stdout}{stderr}");
        assert!(both.contains(ESCAPED) && !has_controls(&both), "{command}: {both:?}");
        assert!(
            !both.contains("\nforged") && !stdout.contains("\tcell"),
            "{command}: {both:?}"
        );
    }
    assert!(text(&fake.shoal(&["node", "inspect", "--pretty", "node1"]).stdout).contains("\nBEGIN\nEND\n"));
    let progress = on_terminal(&fake, "pull web:1");
    assert!(
        progress.contains(ESCAPED) && !progress.contains("x\x1b[2J"),
        "{progress:?}"
    );
}

#[test]
fn json_keeps_its_values() {
    let fake = FakeDaemon::start(respond);
    for (arguments, pointer) in [
        ("node inspect node1", "/0/Description/Hostname"),
        ("node inspect --format json node1", "/Description/Hostname"),
        ("node ls --format json", "/Hostname"),
    ] {
        let json = text(&fake.shoal(&arguments.split(' ').collect::<Vec<_>>()).stdout);
        assert!(!has_controls(&json), "{json:?}");
        assert_eq!(
            serde_json::from_str::<Value>(&json).unwrap().pointer(pointer).unwrap(),
            VALUE
        );
    }
}

#[test]
fn templates_are_exact_in_a_pipe_and_escaped_on_a_terminal() {
    let fake = FakeDaemon::start(respond);
    let piped = |arguments: &[&str]| text(&fake.shoal(arguments).stdout);
    assert_eq!(
        piped(&["config", "inspect", "-f", r#"{{printf "%s" .Spec.Data}}"#, "c"]),
        "a\x1b\r\nb\n"
    );
    assert_eq!(piped(&["volume", "ls", "--format", "{{.Name}}"]), format!("{VALUE}\n"));
    let shown = on_terminal(&fake, "node inspect -f '\x1b[1m{{.Description.Hostname}}' node1");
    assert_eq!(shown, format!("\x1b[1m{ESCAPED}\nforged\tcell\n"));
    let json = on_terminal(&fake, "node inspect -f '{{json .Description.Hostname}}' node1");
    assert!(!has_controls(&json), "{json:?}");
    assert_eq!(serde_json::from_str::<String>(&json).unwrap(), VALUE);
}

#[test]
fn container_logs_stay_raw() {
    assert_eq!(text(&FakeDaemon::start(respond).shoal(&["logs", "c"]).stdout), VALUE);
}

#[test]
fn stack_config_prints_yaml_with_the_same_values() {
    let fake = FakeDaemon::start(respond);
    let file = fake.socket().with_file_name("stack.yml");
    let labels = json!({"one": "a\x1bb", "many": "a\x1b\r\nb\n".repeat(40)});
    std::fs::write(
        &file,
        json!({"services": {"web": {"image": "web", "labels": labels}}}).to_string(),
    )
    .unwrap();
    let yaml = text(&fake.shoal(&["stack", "config", "-c", file.to_str().unwrap()]).stdout);
    assert!(!has_controls(&yaml), "{yaml:?}");
    assert_eq!(
        serde_saphyr::from_str::<Value>(&yaml).unwrap()["services"]["web"]["labels"],
        labels
    );
}
