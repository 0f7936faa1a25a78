//! Runs the stock Docker CLI against the fake backend, and checks both its output and the backend calls.

use std::fs::File;
use std::io::Read as _;
use std::process::{Output, Stdio};
use std::time::Duration;

use crate::fake::{CONTAINER_ID, NODE_ID, TestServer};
use shoal_api::types::{EventActor, EventMessage};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

/// A Docker CLI with its own configuration directory, and the server that it talks to.
struct Client {
    server: TestServer,
}

impl Client {
    async fn start() -> Self {
        Self {
            server: TestServer::start().await,
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("docker");
        command
            .args(arguments)
            .env("DOCKER_HOST", format!("unix://{}", self.server.socket.display()))
            .env("DOCKER_CONFIG", self.server.directory.path())
            .env("HOME", self.server.directory.path())
            .env_remove("DOCKER_API_VERSION")
            .env_remove("DOCKER_CONTEXT")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    async fn run(&self, arguments: &[&str]) -> Output {
        let output = self.command(arguments).output();
        tokio::time::timeout(Duration::from_secs(60), output)
            .await
            .expect("docker timed out")
            .unwrap()
    }

    /// Runs a command that must succeed, and returns its stdout.
    async fn run_ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        assert!(
            output.status.success(),
            "docker {arguments:?}: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that must fail, and returns its stderr.
    async fn run_err(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        assert!(!output.status.success(), "docker {arguments:?} succeeded");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[track_caller]
fn assert_contains(text: &str, expected: &[&str]) {
    for expected in expected {
        assert!(text.contains(expected), "{expected:?} is not in {text}");
    }
}

#[tokio::test]
async fn version_and_info() {
    let client = Client::start().await;
    let version = client.run_ok(&["version"]).await;
    assert_contains(
        &version,
        &[
            "Server:",
            "Engine:",
            "0.1.0",
            "1.55 (minimum version 1.24)",
            "linux/amd64",
        ],
    );
    let info = client.run_ok(&["info"]).await;
    assert_contains(
        &info,
        &[
            "Swarm: active",
            &format!("NodeID: {NODE_ID}"),
            "Is Manager: true",
            "Storage Driver: overlay2",
        ],
    );
    assert_contains(&info, &["10.0.0.1:2377", "Default Runtime: shoal", "Cgroup Version: 1"]);
    assert_contains(&client.run_ok(&["system", "df"]).await, &["Images"]);
}

#[tokio::test]
async fn swarm_and_nodes() {
    let client = Client::start().await;
    let joined = client.run_ok(&["swarm", "init", "--advertise-addr", "10.0.0.1"]).await;
    assert_contains(
        &joined,
        &[&format!("current node ({NODE_ID}) is now a manager"), "SWMTKN-1-w"],
    );
    assert_eq!(
        client.run_ok(&["swarm", "join-token", "-q", "manager"]).await,
        "SWMTKN-1-m\n"
    );
    client
        .run_ok(&["swarm", "join-token", "-q", "--rotate", "worker"])
        .await;
    assert_contains(
        &client.server.fake.take_calls().join("\n"),
        &["worker_token: true, manager_token: false"],
    );
    assert_contains(
        &client.run_err(&["swarm", "join", "--token", "x", "10.0.0.1"]).await,
        &["already part of a swarm"],
    );

    let nodes = client.run_ok(&["node", "ls"]).await;
    assert_contains(
        &nodes,
        &[&format!("{NODE_ID} *"), "host-1", "Ready", "Active", "Leader"],
    );
    client
        .run_ok(&[
            "node",
            "update",
            "--availability",
            "drain",
            "--label-add",
            "a=b",
            "host-1",
        ])
        .await;
    client.run_ok(&["node", "demote", "host-1"]).await;
    let calls = client.server.fake.take_calls().join("\n");
    assert_contains(
        &calls,
        &[
            "labels: {\"a\": \"b\"}, role: Manager, availability: Drain",
            "role: Worker",
        ],
    );
    assert_contains(
        &client.run_ok(&["node", "inspect", "self", "--pretty"]).await,
        &["host-1", "Raft Status:\t\tReachable"],
    );
    client.run_ok(&["node", "rm", "--force", "host-1"]).await;
    client.run_ok(&["swarm", "leave", "--force"]).await;
}

#[tokio::test]
async fn service_lifecycle_from_create_to_rm() {
    let client = Client::start().await;
    let create = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "2",
        "--publish",
        "8080:80",
        "--env",
        "A=b",
    ];
    let created = client
        .run_ok(
            &[
                &create[..],
                &["--update-monitor", "100ms", "--limit-memory", "64M", "web:1"],
            ]
            .concat(),
        )
        .await;
    assert_contains(
        &created,
        &[
            "overall progress: 2 out of 2 tasks",
            "Service service000000000000000001 converged",
        ],
    );

    assert_contains(
        &client.run_ok(&["service", "ls"]).await,
        &["web", "replicated", "2/2", "web:1", "*:8080->80/tcp"],
    );
    let tasks = client.run_ok(&["service", "ps", "web"]).await;
    assert_contains(&tasks, &["web.1", "web.2", "host-1", "Running"]);
    let inspected = client.run_ok(&["service", "inspect", "web"]).await;
    assert_contains(
        &inspected,
        &[
            "\"A=b\"",
            "\"PublishedPort\": 8080",
            "\"MemoryBytes\": 67108864",
            "@sha256:ab",
        ],
    );
    assert_contains(
        &client.run_ok(&["service", "inspect", "--pretty", "web"]).await,
        &["Replicas:\t2", "PublishMode = ingress"],
    );

    let scaled = client.run_ok(&["service", "scale", "web=3"]).await;
    assert_contains(
        &scaled,
        &["web scaled to 3", "overall progress: 3 out of 3 tasks", "converged"],
    );
    let updated = client
        .run_ok(&["service", "update", "--env-add", "C=d", "--image", "web:2", "web"])
        .await;
    assert_contains(&updated, &["converged"]);
    assert_contains(
        &client.run_ok(&["service", "inspect", "web"]).await,
        &["\"A=b\"", "\"C=d\"", "web:2"],
    );
    client.run_ok(&["service", "rollback", "--detach", "web"]).await;
    assert_contains(
        &client.server.fake.take_calls().join("\n"),
        &["rollback: true", "list_tasks({\"_up-to-date\""],
    );

    assert_contains(
        &client.run_err(&[&create[..], &["--detach", "web:1"]].concat()).await,
        &["service web already exists"],
    );
    let logs = client.run_ok(&["service", "logs", "--tail", "2", "web"]).await;
    assert_contains(&logs, &["web.1.task1of", "@host-1    | two", "| three"]);
    client.run_ok(&["service", "logs", "-t", "--raw", "web"]).await;
    assert_eq!(client.run_ok(&["service", "rm", "web"]).await, "web\n");
    assert_eq!(client.run_ok(&["service", "ls", "-q"]).await, "");
}

#[tokio::test]
async fn creates_a_global_service() {
    let client = Client::start().await;
    client
        .run_ok(&[
            "service",
            "create",
            "--detach",
            "--mode",
            "global",
            "--constraint",
            "node.role==manager",
            "web:1",
        ])
        .await;
    let inspected = client
        .run_ok(&["service", "inspect", "service000000000000000001"])
        .await;
    assert_contains(&inspected, &["\"Global\": {}", "node.role==manager"]);
}

#[tokio::test]
async fn containers_and_images() {
    let client = Client::start().await;
    assert_contains(
        &client.run_ok(&["ps"]).await,
        &["c0ffee000000", "web:1", "\"serve\"", "Up 5 minutes", "80/tcp", "web.1"],
    );
    assert_eq!(
        client
            .run_ok(&["ps", "-aq", "--no-trunc", "--filter", "name=web"])
            .await,
        format!("{CONTAINER_ID}\n")
    );
    assert_contains(
        &client.run_ok(&["inspect", "web.1"]).await,
        &["\"Status\": \"running\""],
    );
    let logs = client.run(&["logs", "web.1"]).await;
    assert_eq!(
        (&logs.stdout[..], &logs.stderr[..]),
        (&b"to stdout\n"[..], &b"to stderr\n"[..])
    );
    let logs = client
        .run_ok(&["logs", "--timestamps", "--since", "2006-01-02T15:04:05", "web.1"])
        .await;
    assert_eq!(logs, "1970-01-01T00:00:05.000000000Z to stdout\n");

    assert_contains(&client.run_ok(&["images"]).await, &["web", "ab0000000000", "7MB"]);
    let pulled = client.run_ok(&["pull", "10.0.0.1:5000/library/web:1"]).await;
    assert_contains(&pulled, &["0a1b2c3d4e5f: Pull complete", "Digest: sha256:ab"]);
    assert_contains(
        &client.run_err(&["pull", "missing:1"]).await,
        &["pull access denied for"],
    );
    assert_contains(
        &client.run_err(&["pull", "broken:1"]).await,
        &["the registry went away"],
    );
    assert_contains(&client.run_ok(&["image", "inspect", "web:1"]).await, &["\"serve\""]);
    assert_eq!(client.run_ok(&["rmi", "web:1"]).await, "Untagged: web:1\n");
    let archive = client.server.directory.path().join("web.tar");
    std::fs::write(&archive, vec![1; 100_000]).unwrap();
    assert_eq!(
        client.run_ok(&["load", "-i", archive.to_str().unwrap()]).await,
        "Loaded image: web:1\n"
    );
    assert_eq!(client.server.fake.loaded().len(), 100_000);
}

#[tokio::test]
async fn container_lifecycle_from_run_to_rm() {
    let client = Client::start().await;
    let flags = [
        "--network",
        "net",
        "--name",
        "db",
        "-p",
        "127.0.0.1:8080:80",
        "-p",
        "8000-8010:81",
    ];
    let ran = client.run(&[&["run"], &flags[..], &["web:1"]].concat()).await;
    assert_eq!(ran.status.code(), Some(7), "{ran:?}");
    assert_eq!(
        (ran.stdout.as_slice(), ran.stderr.as_slice()),
        (&b"said\n"[..], &b"complained\n"[..])
    );
    let calls = client.server.fake.take_calls().join("\n");
    assert_contains(
        &calls,
        &["create_container(db, web:1, net, 127.0.0.1:8080:80/tcp :8000-8010:81/tcp)"],
    );
    assert_contains(
        &calls,
        &[
            "attach_container(",
            "wait_container(",
            ", NextExit)",
            "start_container(",
        ],
    );
    let waits = calls.find("wait_container(").unwrap();
    assert!(
        waits < calls.find("start_container(").unwrap(),
        "wait must precede start, so that a quick exit is not missed: {calls}"
    );
    client.run_ok(&["stop", "-t", "3", "db"]).await;
    client.run_ok(&["stop", "stopped"]).await;
    client.run_ok(&["kill", "-s", "HUP", "db"]).await;
    client.run_ok(&["restart", "db"]).await;
    client.run_ok(&["rename", "db", "base"]).await;
    assert_eq!(
        client.run_ok(&["volume", "create", "--label", "a=b", "data"]).await,
        "data\n"
    );
    client.run_ok(&["volume", "rm", "-f", "data"]).await;
    assert_eq!(client.run_ok(&["wait", "db"]).await, "7\n");
    client.run_ok(&["rm", "-f", "-v", "db"]).await;
    client
        .run_ok(&["network", "connect", "--alias", "sql", "--ip", "10.9.0.5", "net", "db"])
        .await;
    assert_contains(
        &client.run_err(&["network", "connect", "none", "db"]).await,
        &["private"],
    );
    client.run_ok(&["network", "disconnect", "-f", "net", "db"]).await;
    let calls = client.server.fake.take_calls().join("\n");
    assert_contains(
        &calls,
        &[
            "stop_container(db, Some(3s))",
            "kill_container(db, HUP)",
            "restart_container(db, ",
        ],
    );
    assert_contains(
        &calls,
        &[
            "rename_container(db, base)",
            "create_volume(data, {\"a\": \"b\"})",
            "remove_volume(data, true)",
        ],
    );
    assert_contains(
        &calls,
        &[
            "NotRunning)",
            "remove_container(db, ContainerRemoveQuery { force: true, volumes: true })",
        ],
    );
    assert_contains(
        &calls,
        &[
            "connect(net, db, Some([\"sql\"]), 10.9.0.5)",
            "disconnect(net, db, true)",
        ],
    );
}

#[tokio::test]
async fn missing_objects_are_named_in_errors() {
    let client = Client::start().await;
    assert_contains(
        &client.run_err(&["inspect", "nothing"]).await,
        &["No such object: nothing"],
    );
}

#[tokio::test]
async fn stats_top_history_and_prune() {
    let client = Client::start().await;
    let stats = client.run_ok(&["stats", "--no-stream", "web.1"]).await;
    assert_contains(&stats, &["web.1", "50.00%", "3MiB / 12MiB"]);
    assert_eq!(
        client.run_ok(&["top", "web.1"]).await,
        "PID                 CMD\n42                  serve 80\n"
    );
    client.run_ok(&["tag", "web:1", "10.0.0.1:5000/web:2"]).await;
    assert_contains(&client.run_ok(&["history", "web:1"]).await, &["COPY web /"]);
    assert_contains(
        &client.run_ok(&["system", "prune", "--volumes", "-f"]).await,
        &["Deleted Volumes:\nold", "12B"],
    );
    let calls = client.server.fake.take_calls().join("\n");
    assert_contains(
        &calls,
        &["tag_image(web:1, 10.0.0.1:5000/web, 2)", "prune_volumes(None, "],
    );
    assert_contains(
        &calls,
        &[
            "prune_images(None, {\"dangling\":{\"true\":true}})",
            "list_processes(web.1, )",
        ],
    );
}

#[tokio::test]
async fn exec_with_input_and_exit_code() {
    let client = Client::start().await;
    let shell = "cat; echo oops >&2; exit 7";
    let mut child = client
        .command(&["exec", "-i", "web.1", "sh", "-c", shell])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let input: Vec<u8> = (0..300_000_u32).map(|n| n.to_le_bytes()[0]).collect();
    let mut stdin = child.stdin.take().unwrap();
    let sent = input.clone();
    let sender = tokio::spawn(async move { stdin.write_all(&sent).await.unwrap() });
    let output = tokio::time::timeout(Duration::from_secs(60), child.wait_with_output())
        .await
        .unwrap()
        .unwrap();
    sender.await.unwrap();
    assert_eq!(output.status.code(), Some(7));
    assert!(
        output.stdout == input,
        "{} of {} bytes came back",
        output.stdout.len(),
        input.len()
    );
    assert_eq!(output.stderr, b"oops\n");

    assert_eq!(client.run_ok(&["exec", "web.1", "echo", "hi"]).await, "hi\n");
    assert_eq!(
        client.run(&["exec", "web.1", "/no/such/command"]).await.status.code(),
        Some(127)
    );
    assert_eq!(client.run_ok(&["exec", "-d", "web.1", "true"]).await, "");
    assert_contains(
        &client.run_err(&["exec", "nothing", "true"]).await,
        &["No such container: nothing"],
    );
}

#[tokio::test]
async fn exec_terminal_has_the_clients_size() {
    let client = Client::start().await;
    let size = nix::pty::Winsize {
        ws_row: 33,
        ws_col: 101,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let pty = nix::pty::openpty(Some(&size), None).unwrap();
    let end = || Stdio::from(pty.slave.try_clone().unwrap());
    let shell = "until stty size | grep -q 33; do :; done; echo size $(stty size); read line; echo got $line; exit 3";
    let mut command = client.command(&["exec", "-it", "web.1", "sh", "-c", shell]);
    let mut child = command.stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
    drop(command);
    drop(pty.slave);
    let mut writer = File::from(pty.master.try_clone().unwrap());
    let mut reader = File::from(pty.master);
    let screen = tokio::task::spawn_blocking(move || {
        let mut screen = Vec::new();
        let mut chunk = [0; 1024];
        let mut answered = false;
        while let Ok(length @ 1..) = reader.read(&mut chunk) {
            screen.extend_from_slice(&chunk[..length]);
            if !answered && String::from_utf8_lossy(&screen).contains("size 33 101") {
                std::io::Write::write_all(&mut writer, b"hello\r").unwrap();
                answered = true;
            }
        }
        String::from_utf8(screen).unwrap()
    });
    let status = tokio::time::timeout(Duration::from_secs(60), child.wait())
        .await
        .expect("docker timed out")
        .unwrap();
    let screen = screen.await.unwrap();
    assert_eq!(status.code(), Some(3), "{screen}");
    assert_contains(&screen, &["size 33 101\r\n", "got hello\r\n"]);
}

#[tokio::test]
async fn events_and_followed_logs() {
    let client = Client::start().await;
    let mut child = client
        .command(&["events", "--filter", "type=container"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(client.server.fake.next_calls().await, ["events()"]);
    client.server.fake.emit_event(EventMessage {
        kind: "container".into(),
        action: "start".into(),
        actor: EventActor {
            id: CONTAINER_ID.into(),
            attributes: [("name".into(), "web.1".into()), ("image".into(), "web:1".into())].into(),
        },
        scope: "local".into(),
        time: 5,
        time_nano: 5_000_000_000,
        ..EventMessage::default()
    });
    let line = tokio::time::timeout(Duration::from_secs(60), lines.next_line())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_contains(
        &line,
        &[&format!("container start {CONTAINER_ID} (image=web:1, name=web.1)")],
    );
    child.kill().await.unwrap();

    let replay = client.run_ok(&["events", "--since", "1", "--until", "9"]).await;
    assert_eq!(replay.lines().count(), 1, "{replay}");

    let mut child = client
        .command(&["logs", "-f", "web.1"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = tokio::time::timeout(Duration::from_secs(60), lines.next_line())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(line.as_deref(), Some("to stdout"));
    client.server.shutdown.cancel();
    let ended = tokio::time::timeout(Duration::from_secs(60), child.wait())
        .await
        .expect("shutdown did not end the log stream");
    assert_eq!(ended.unwrap().code(), Some(1));
}
