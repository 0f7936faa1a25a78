//! Tests of command output and of daemon selection.

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};

fn swarm() -> Value {
    json!({"ID": "swarm1", "Version": {"Index": 5}, "TLSInfo": {"TrustRoot": "PEM\n"},
        "JoinTokens": {"Worker": "SWMTKN-1-w", "Manager": "SWMTKN-1-m"}})
}

fn frame(channel: u8, line: &str) -> Vec<u8> {
    [
        &[channel, 0, 0, 0],
        &u32::try_from(line.len()).unwrap().to_be_bytes()[..],
        line.as_bytes(),
    ]
    .concat()
}

fn respond(request: &RecordedRequest) -> FakeResponse {
    let details =
        "com.docker.swarm.node.id=node1,com.docker.swarm.service.id=svc1,com.docker.swarm.task.id=0123456789abcdef";
    match (request.method.as_str(), request.path()) {
        ("POST", "/swarm/init") => ok(json!("node1")),
        ("GET", "/swarm") => ok(swarm()),
        ("GET", "/info") => ok(json!({"Swarm": {"NodeID": "node1", "ControlAvailable": true}})),
        ("GET", "/nodes/node1") => ok(json!({"ID": "node1", "Description": {"Hostname": "host1"},
            "ManagerStatus": {"Addr": "10.0.0.1:2377"}})),
        ("GET", "/services") => ok(json!([{"ID": "svc1", "Spec": {"Name": "web", "Mode": {"Global": {}}},
            "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 3}}])),
        ("GET", "/services/svc1" | "/services/web") => ok(json!({"ID": "svc1", "Spec": {"Name": "web"}})),
        ("GET", "/services/web/logs") => FakeResponse::Bytes(
            [
                frame(1, &format!("{details} first line\n")),
                frame(2, &format!("{details} second\n")),
            ]
            .concat(),
        ),
        ("GET", "/tasks/0123456789abcdef") => ok(json!({"ID": "0123456789abcdef", "Slot": 1})),
        ("DELETE", "/services/web") => ok(Value::Null),
        ("POST", "/images/create") => FakeResponse::Bytes(pull_stream(&request.target)),
        ("GET", "/containers/c/json") => ok(json!({"Id": "cid", "Config": {"Tty": false}})),
        ("GET", "/containers/cid/logs") => FakeResponse::Bytes([frame(1, "out\n"), frame(2, "err\n")].concat()),
        ("GET", "/version") => ok(json!({"Version": "0.1.0", "ApiVersion": "1.50", "MinAPIVersion": "1.24"})),
        _ => error_response(404, &format!("{} not found", request.path())),
    }
}

fn pull_stream(target: &str) -> Vec<u8> {
    let mut lines = vec![
        json!({"status": "Pulling from web", "id": "1"}),
        json!({"status": "Downloading", "progressDetail": {"current": 5, "total": 10}, "id": "layer1"}),
        json!({"status": "Downloading", "progressDetail": {"current": 9, "total": 10}, "id": "layer1"}),
        json!({"status": "Pull complete", "progressDetail": {}, "id": "layer1"}),
        json!({"status": "Digest: sha256:ab"}),
    ];
    if target.contains("broken") {
        lines.push(json!({"errorDetail": {"message": "manifest unknown"}, "error": "manifest unknown"}));
    }
    lines
        .iter()
        .map(|line| format!("{line}\r\n"))
        .collect::<String>()
        .into_bytes()
}

/// Returns standard output, standard error and the exit code as one string.
fn transcript(fake: &FakeDaemon, arguments: &[&str]) -> String {
    let output = fake.shoal(arguments);
    let code = output.status.code().unwrap();
    format!("{}{}[{code}]", text(&output.stdout), text(&output.stderr))
}

#[test]
fn swarm_init_prints_join_instructions() {
    let fake = FakeDaemon::start(respond);
    insta::assert_snapshot!(transcript(&fake, &["swarm", "init", "--advertise-addr", "10.0.0.1"]), @r"
    Swarm initialized: current node (node1) is now a manager.

    To add a worker to this swarm, run the following command:

        shoal swarm join --token SWMTKN-1-w 10.0.0.1:2377

    To add a manager to this swarm, run 'shoal swarm join-token manager' and follow the instructions.

    [0]
    ");
    insta::assert_snapshot!(transcript(&fake, &["swarm", "join-token", "manager"]), @r"
    To add a manager to this swarm, run the following command:

        shoal swarm join --token SWMTKN-1-m 10.0.0.1:2377

    [0]
    ");
    assert_eq!(
        transcript(&fake, &["swarm", "join-token", "-q", "worker"]),
        "SWMTKN-1-w\n[0]"
    );
    assert_eq!(transcript(&fake, &["swarm", "ca"]), "PEM\n[0]");
}

#[test]
fn lists_forward_filters_and_print_in_every_style() {
    let fake = FakeDaemon::start(respond);
    assert_eq!(
        transcript(
            &fake,
            &["service", "ls", "-q", "-f", "name=web", "--filter", "label=a=b"]
        ),
        "svc1\n[0]"
    );
    let target = fake.take().remove(0).target;
    assert!(
        target.contains("filters=%7B%22label%22%3A%7B%22a%3Db%22%3Atrue%7D%2C%22name%22"),
        "{target}"
    );
    assert_eq!(
        transcript(&fake, &["service", "list", "--format", "{{.Name}} {{.Replicas}}"]),
        "web 2/3\n[0]"
    );
    let json = transcript(&fake, &["service", "ls", "--format", "json"]);
    assert_eq!(
        json,
        "{\"ID\":\"svc1\",\"Image\":\"\",\"Mode\":\"global\",\"Name\":\"web\",\"Ports\":\"\",\"Replicas\":\"2/3\"}\n[0]"
    );
    assert!(
        transcript(&fake, &["service", "ls", "--format", "{{.Nam}}"]).contains("unknown field .Nam; the fields are ID")
    );
    assert_eq!(
        transcript(&fake, &["service", "inspect", "-f", "{{.Spec.Name}}", "web"]),
        "web\n[0]"
    );
}

#[test]
fn each_object_gets_its_own_result() {
    let fake = FakeDaemon::start(respond);
    let text = transcript(&fake, &["service", "rm", "web", "ghost"]);
    assert_eq!(
        text,
        "web\nerror: failed to remove the service: Error response from daemon: /services/ghost not found\nhint: `shoal service ls` lists the existing ones\n[1]"
    );

    let fake = FakeDaemon::start(|request| match request.path() {
        "/services/web" => ok(json!({"Name": "the service"})),
        "/plugins/san/json" => ok(json!({"Name": "the plugin"})),
        "/volumes/web" | "/volumes/san" | "/volumes/data" => ok(json!({"Name": "the volume"})),
        "/services/san" | "/services/db" => error_response(503, "The swarm does not have a leader."),
        "/services/data" | "/services/ghost" => error_response(503, "This node is not a swarm manager."),
        _ => error_response(404, "not found"),
    });
    for (command, expected) in [
        ("inspect web", "the service"),
        ("inspect --type volume web", "the volume"),
        ("inspect data", "the volume"),
        ("inspect san", "the plugin"),
        ("inspect db", "does not have a leader"),
        ("inspect --type service ghost", "not a swarm manager"),
    ] {
        let arguments: Vec<&str> = command.split(' ').collect();
        let output = transcript(&fake, &arguments);
        assert!(output.contains(expected), "{command}: {output}");
    }
    assert!(!transcript(&fake, &["inspect", "ghost"]).contains("not a swarm manager"));
}

#[test]
fn pull_shows_progress_and_fails_on_a_stream_error() {
    let fake = FakeDaemon::start(respond);
    insta::assert_snapshot!(transcript(&fake, &["pull", "reg:5000/web:1"]), @r"
    1: Pulling from web
    layer1: Downloading
    layer1: Pull complete
    Digest: sha256:ab
    reg:5000/web:1
    [0]
    ");
    assert_eq!(
        transcript(&fake, &["pull", "-q", "reg:5000/web:1"]),
        "reg:5000/web:1\n[0]"
    );
    let text = transcript(&fake, &["image", "pull", "-q", "reg:5000/broken:1"]);
    assert_eq!(text, "error: failed to pull the image: manifest unknown\n[1]");
}

#[test]
fn backup_to_stdout_contains_only_the_backup() {
    let fake = FakeDaemon::start(|_| FakeResponse::Bytes(b"\0sealed".to_vec()));
    let output = fake.shoal(&["swarm", "backup", "--unencrypted", "-o", "-"]);
    assert_eq!(
        (output.status.code(), output.stdout.as_slice()),
        (Some(0), &b"\0sealed"[..])
    );
    assert!(text(&output.stderr).starts_with("7B\n"), "{}", text(&output.stderr));
}

#[test]
fn logs_preserve_stdout_and_stderr() {
    let fake = FakeDaemon::start(respond);
    let output = fake.shoal(&["logs", "c"]);
    assert_eq!(
        (text(&output.stdout).as_str(), text(&output.stderr).as_str()),
        ("out\n", "err\n")
    );
    let output = fake.shoal(&["service", "logs", "web"]);
    assert_eq!(text(&output.stdout), "web.1.0123456789ab@host1    | first line\n");
    assert_eq!(text(&output.stderr), "web.1.0123456789ab@host1    | second\n");
}

#[test]
fn logs_that_end_within_a_frame_are_an_error() {
    let fake = FakeDaemon::start(|request| {
        if request.target.contains("/logs") {
            FakeResponse::Bytes(frame(1, "cut short\n")[..10].to_vec())
        } else {
            respond(request)
        }
    });
    for command in [&["logs", "c"][..], &["service", "logs", "web"]] {
        let output = fake.shoal(command);
        assert_eq!(output.status.code(), Some(1));
        assert!(
            text(&output.stderr).contains("in the middle of a frame"),
            "{}",
            text(&output.stderr)
        );
    }
}

#[test]
fn logs_are_refused_if_the_daemon_ignores_grep() {
    let old = FakeDaemon::start(respond);
    let new = FakeDaemon::start(|request| {
        if request.target.contains("grep=time") {
            FakeResponse::WithHeader("X-Shoal-Grep: 1".into(), frame(1, "timeout\n"))
        } else {
            respond(request)
        }
    });
    for command in [
        &["logs", "--grep", "time", "c"][..],
        &["service", "logs", "--raw", "--grep", "time", "web"],
    ] {
        assert_eq!(text(&new.shoal(command).stdout), "timeout\n");
        let output = old.shoal(command);
        assert!(!output.status.success() && output.stdout.is_empty());
        assert!(
            text(&output.stderr).contains("cannot search logs"),
            "{}",
            text(&output.stderr)
        );
    }
}

#[test]
fn shoal_host_wins_over_docker_host_and_the_flag_over_both() {
    let (one, two) = (FakeDaemon::start(respond), FakeDaemon::start(respond));
    let address = |fake: &FakeDaemon| format!("unix://{}", fake.socket().display());
    let run = |arguments: &[&str]| {
        let output = one
            .client(Path::new(SHOAL))
            .env("SHOAL_HOST", address(&two))
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success());
        (one.take().len(), two.take().len())
    };
    assert_eq!(run(&["service", "ls"]), (0, 1));
    assert_eq!(run(&["-H", &address(&one), "service", "ls"]), (1, 0));
}

#[test]
fn missing_daemon_gives_a_hint_and_version_still_prints_the_client() {
    let fake = FakeDaemon::start(respond);
    let absent = fake.socket().with_file_name("absent.sock");
    let host = format!("unix://{}", absent.display());
    let hidden = |text: String| text.replace(&host, "HOST");
    let text = hidden(transcript(&fake, &["-H", &host, "node", "ls"]));
    assert_eq!(
        text,
        "error: failed to connect to HOST: no such file or directory\nhint: is shoald running? check the address given with --host\n[1]"
    );
    let text = hidden(transcript(&fake, &["-H", &host, "version"]));
    assert!(
        text.starts_with("Client: Shoal\n Version: ") && text.ends_with("given with --host\n[1]"),
        "{text}"
    );
}

#[test]
fn invalid_arguments_send_no_changes() {
    let fake = FakeDaemon::start(respond);
    for arguments in [
        &["service", "create"][..],
        &["service", "create", "--limit-cpu", "-1", "web"],
        &["service", "create", "--mode", "some", "web"],
        &["service", "create", "--mode", "global", "--replicas", "3", "web"],
        &["service", "create", "-p", "1.2.3.4:80:80", "web"],
        &["service", "update", "--no-healthcheck", "--health-cmd", "x", "web"],
        &["service", "update", "--rollback", "--force", "web"],
        &["service", "scale", "web"],
        &["nonsense"],
    ] {
        let text = transcript(&fake, arguments);
        assert!(
            text.starts_with("error: ") && !text.ends_with("[0]"),
            "{arguments:?}: {text}"
        );
        assert!(
            fake.take().iter().all(|request| request.method == "GET"),
            "{arguments:?}"
        );
    }
}

#[test]
fn daemon_warnings_go_to_stderr() {
    let fake = FakeDaemon::start(|request| match request.path() {
        "/info" => ok(json!({"Warnings": ["WARNING: one", "WARNING: two"]})),
        _ => ok(json!([])),
    });
    for arguments in [&["info"][..], &["node", "ls"]] {
        let output = fake.shoal(arguments);
        assert_eq!(text(&output.stderr), "WARNING: one\nWARNING: two\n");
        assert!(output.status.success() && !text(&output.stdout).contains("WARNING"));
    }
    assert_eq!(text(&fake.shoal(&["info", "--format", "json"]).stderr), "");
}
