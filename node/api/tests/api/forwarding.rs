//! Tests the relay between two servers: a manager, and the node of the container `remote`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use shoal_api::types::{ContainerInspect, ExecInspect, IdResponse, decode};
use shoal_api::{ApiError, RemoteNode, UpgradedConnection, get_from_node};
use shoal_boxed_async::boxed_async;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::fake::{CONTAINER_ID, Fake, TestServer};
use crate::wire::{self, RawResponse};

const JSON: &str = "Content-Type: application/json";

/// Returns the manager and the other node's backend.
async fn start() -> (TestServer, Arc<Fake>) {
    let manager = TestServer::start().await;
    let other = Fake::new();
    manager.fake.set_other_node(Arc::clone(&other).into_node());
    (manager, other)
}

async fn create_exec(socket: &Path, script: &str, stdin: bool) -> String {
    let body = serde_json::json!({"AttachStdin": stdin, "AttachStdout": true, "Cmd": ["sh", "-c", script]}).to_string();
    let response = wire::send(socket, "POST /containers/remote/exec", &[JSON], body.as_bytes()).await;
    assert_eq!(response.status, "201 Created");
    decode::<IdResponse>(&response.body).unwrap().id
}

/// Upgrades a connection, sends `input` and EOF once the response has started, and reads the rest.
async fn upgrade(socket: &Path, line: &str, input: &[u8]) -> RawResponse {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    stream
        .write_all(&wire::request(line, &["Connection: Upgrade", "Upgrade: tcp"], b""))
        .await
        .unwrap();
    let mut raw = vec![stream.read_u8().await.unwrap()];
    stream.write_all(input).await.unwrap();
    stream.shutdown().await.unwrap();
    stream.read_to_end(&mut raw).await.unwrap();
    wire::parse(&raw)
}

#[tokio::test]
async fn forwarded_responses_equal_local_ones_at_each_version() {
    let (manager, other) = start().await;
    for version in ["", "/v1.24", "/v1.44"] {
        for (method, route) in [
            ("GET", "json"),
            ("GET", "logs?stdout=1&stderr=1"),
            ("GET", "archive?path=/a"),
            ("HEAD", "archive?path=/a"),
        ] {
            let send = async |name| {
                let line = format!("{method} {version}/containers/{name}/{route}");
                let mut response = wire::send(&manager.socket, &line, &[], b"").await;
                response
                    .headers
                    .retain(|(name, _)| !["date", "content-length"].contains(&name.as_str()));
                response.headers.sort();
                (response.status, response.headers, response.body)
            };
            assert_eq!(
                send("remote").await,
                send(CONTAINER_ID).await,
                "{method} {version} {route}"
            );
            assert_eq!(other.take_calls(), manager.fake.take_calls());
        }
    }
}

#[tokio::test]
async fn the_edits_of_a_volume_go_to_its_node_between_two_checks() {
    let (manager, other) = start().await;
    let line = "PUT /shoal/stacks/shop/volumes/data/files?node=remote";
    assert_eq!(
        wire::send(&manager.socket, line, &[], b"edits").await.status,
        "204 No Content"
    );
    assert_eq!(other.take_calls(), [r#"edit_files("shop", "data", "edits")"#]);
    assert_eq!(manager.fake.take_calls(), [r#"check_editable("data", "remote")"#; 2]);
}

#[tokio::test]
async fn an_upload_is_streamed_and_is_drained_after_an_error() {
    let (manager, other) = start().await;
    let archive = vec![0; 5 << 20];
    let put = async |path| {
        wire::send(
            &manager.socket,
            &format!("PUT /containers/remote/archive?path={path}"),
            &[],
            &archive,
        )
        .await
    };
    assert_eq!(put("/a").await.status, "200 OK");
    assert!(other.take_calls()[0].ends_with("5242880 bytes)"));
    assert_eq!(put("/missing").await.error().0, 404);
}

#[tokio::test]
async fn an_exec_passes_its_input_output_and_exit_code() {
    let (manager, _) = start().await;
    let id = create_exec(&manager.socket, "read line; cat; echo $line >&2; exit 7", true).await;
    let response = upgrade(&manager.socket, &format!("POST /exec/{id}/start"), b"in\n").await;
    assert_eq!(
        response.header("content-type"),
        Some("application/vnd.docker.multiplexed-stream")
    );
    assert_eq!(wire::frames(&response.body), [(2, b"in\n".to_vec())]);
    let state = wire::send(&manager.socket, &format!("GET /exec/{id}/json"), &[], b"").await;
    assert!(state.text().contains(r#""ExitCode":7"#), "{}", state.text());

    let id = create_exec(&manager.socket, "echo out", false).await;
    let without_upgrade = wire::send(&manager.socket, &format!("POST /exec/{id}/start"), &[], b"").await;
    assert_eq!(without_upgrade.header("transfer-encoding"), None);
    assert_eq!(wire::frames(&without_upgrade.body), [(1, b"out\n".to_vec())]);
}

#[tokio::test]
async fn a_port_is_forwarded_with_half_close() {
    let (manager, _) = start().await;
    for name in ["web.1", "remote"] {
        let line = |port| format!("POST /shoal/containers/{name}/forward?port={port}");
        let response = upgrade(&manager.socket, &line(7), b"hello").await;
        assert_eq!(
            (response.status.as_str(), response.text()),
            ("101 Switching Protocols", "hello")
        );
        let upgrade = ["Connection: close, Upgrade", "Upgrade: tcp"];
        for (port, headers, status) in [(8, &upgrade[..], 503), (0, &upgrade, 400), (7, &[], 400)] {
            assert_eq!(
                wire::send(&manager.socket, &line(port), headers, b"").await.error().0,
                status
            );
        }
    }
}

#[tokio::test]
async fn a_node_serves_only_listed_routes_and_the_containers_of_tasks() {
    let (manager, other) = start().await;
    let exec = create_exec(&manager.socket, "true", false).await;
    let node = Arc::clone(&other).into_node();
    other.set_other_node(Fake::new().into_node());
    let refusal = async |path: &str| {
        get_from_node::<Value>(&*node, path)
            .await
            .err()
            .map(|error| error.to_string())
    };
    let container = format!("/containers/{CONTAINER_ID}/json");
    let exec = format!("/exec/{exec}/json");
    assert_eq!([refusal(&container).await, refusal(&exec).await], [None, None]);
    for path in [
        "/secrets",
        "/containers/json",
        &format!("{container}/../export"),
        "/v1.44//swarm/unlockkey",
    ] {
        let message = refusal(path).await.unwrap();
        assert!(
            message.starts_with("node host2 ") && message.ends_with("not available to other nodes"),
            "{message}"
        );
    }
    // Only a full ID is accepted, and nothing is forwarded again.
    for path in [
        "/containers/c0ffee/json",
        "/containers/web.1/json",
        "/containers/remote/json",
    ] {
        assert!(refusal(path).await.unwrap().contains("No such container"), "{path}");
    }
    other.make_standalone();
    assert!(refusal(&container).await.unwrap().contains("No such container"));
    assert!(refusal(&exec).await.unwrap().contains("No such exec instance"));
}

/// Creates execs, and disconnects in the middle of the second frame of any stream.
#[derive(Debug)]
struct FailingNode;

#[boxed_async]
impl RemoteNode for FailingNode {
    fn name(&self) -> &str {
        "host2"
    }

    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        const FRAMES: &str = "\x01\0\0\0\0\0\0\x02a\n\x01\0\0\0\0\0\0\x09b";
        let (client, mut server) = tokio::io::duplex(4096);
        tokio::spawn(async move {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            let response = match String::from_utf8_lossy(&request) {
                text if text.contains("/start") => {
                    format!("101 Switching Protocols\r\nshoal-framed: 1\r\n\r\n{FRAMES}")
                }
                text if text.contains("/logs") => format!("200 OK\r\nshoal-framed: 1\r\n\r\n{FRAMES}"),
                _ => format!("201 Created\r\n\r\n{{\"Id\": \"{CONTAINER_ID}\"}}"),
            };
            server
                .write_all(format!("HTTP/1.1 {response}").as_bytes())
                .await
                .unwrap();
            server.shutdown().await.unwrap();
            server.read_to_end(&mut request).await.unwrap();
        });
        Ok(Box::new(client))
    }
}

#[tokio::test]
async fn an_aborted_stream_ends_with_a_whole_frame_that_names_the_node() {
    let manager = TestServer::start().await;
    manager.fake.set_other_node(Arc::new(FailingNode));
    let id = create_exec(&manager.socket, "true", false).await;
    let exec = upgrade(&manager.socket, &format!("POST /exec/{id}/start"), b"").await;
    let logs = wire::send(&manager.socket, "GET /v1.24/containers/remote/logs?stdout=1", &[], b"").await;
    for (response, stream) in [(exec, 2), (logs, 3)] {
        let frames = wire::frames(&response.body);
        assert_eq!(
            (frames.len(), &frames[0], frames[1].0),
            (2, &(1, b"a\n".to_vec()), stream)
        );
        assert!(String::from_utf8_lossy(&frames[1].1).contains("lost the connection to node host2"));
    }
    let state = wire::send(&manager.socket, &format!("GET /exec/{id}/json"), &[], b"").await;
    let state: ExecInspect = decode(&state.body).unwrap();
    assert_eq!((state.id, state.running, state.exit_code), (id, false, Some(1)));
}

#[tokio::test]
async fn a_tunnel_to_a_silent_program_closes_when_its_client_has_gone() {
    let (manager, other) = start().await;
    let mut client = UnixStream::connect(&manager.socket).await.unwrap();
    let line = "POST /shoal/containers/remote/forward?port=9";
    client
        .write_all(&wire::request(line, &["Connection: Upgrade", "Upgrade: tcp"], b""))
        .await
        .unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    drop(client);
    let mut program = other.take_silent_connection();
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    let closed = async {
        while program.write(&[]).await.is_ok() {
            poll.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), closed).await.unwrap();
}

/// Responds to every request with this status and body, or is unreachable.
#[derive(Debug)]
struct FixedNode(Option<(u16, String)>);

#[boxed_async]
impl RemoteNode for FixedNode {
    fn name(&self) -> &str {
        "host2"
    }

    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        let (status, body) = self
            .0
            .clone()
            .ok_or_else(|| ApiError::unavailable("failed to reach node host2"))?;
        let (client, mut server) = tokio::io::duplex(4096);
        tokio::spawn(async move {
            server.read_u8().await.unwrap();
            server
                .write_all(format!("HTTP/1.1 {status} OK\r\n\r\n{body}").as_bytes())
                .await
                .unwrap();
            server.shutdown().await.unwrap();
            server.read_to_end(&mut Vec::new()).await.unwrap();
        });
        Ok(Box::new(client))
    }
}

#[tokio::test]
async fn a_node_cannot_direct_a_client_to_another_object() {
    let manager = TestServer::start().await;
    let send = async |status, body: String, line| {
        manager.fake.set_other_node(Arc::new(FixedNode(Some((status, body)))));
        wire::send(&manager.socket, line, &[], b"").await
    };
    let create = "POST /containers/remote/exec";
    let expected = format!("{{\"Id\":\"{CONTAINER_ID}\"}}\n");
    for status in [200, 201, 300] {
        let path = format!(r#"{{"Id":"{:x<64}"}}"#, "../containers/db/stop?");
        assert!(
            send(status, path, create)
                .await
                .error()
                .1
                .contains("the exec ID is malformed")
        );
        let twice = format!(r#"{{"Id":"{CONTAINER_ID}","ID":"db"}}"#);
        assert_eq!(send(status, twice, create).await.text(), expected);
        let other = r#"{"Id":"db","iD":"db"}"#.to_owned();
        assert_eq!(
            send(status, other, "GET /containers/remote/json").await.text(),
            expected
        );
    }
}

#[tokio::test]
async fn inspecting_by_name_adds_the_task_or_lets_the_client_go_on_to_it() {
    let (manager, _) = start().await;
    let get = async |path: &str| wire::send(&manager.socket, &format!("GET /containers/{path}"), &[], b"").await;
    let both = get("remote.1.t1/json").await;
    assert!(
        both.text().starts_with(r#"{"ID":"t1","#) && both.text().contains(r#""Slot":1"#),
        "{}",
        both.text()
    );
    assert_eq!(
        decode::<ContainerInspect>(&both.body).unwrap(),
        decode(&get("remote/json").await.body).unwrap()
    );

    manager.fake.set_other_node(Arc::new(FixedNode(None)));
    let (status, message) = get("remote.1.t1/json").await.error();
    assert_eq!(
        (status, &*message),
        (404, "No such container: remote.1.t1: failed to reach node host2")
    );
    assert_eq!(
        [
            get("remote/json").await.error().0,
            get("remote.1.t1/top").await.error().0
        ],
        [503; 2]
    );
}
