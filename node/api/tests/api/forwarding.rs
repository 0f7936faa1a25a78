//! Tests the relay between two servers: a manager, and the node of the container `remote`.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;
use shoal_api::types::{IdResponse, decode};
use shoal_api::{ApiError, RemoteNode, UpgradedConnection, get_from_node};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::fake::{CONTAINER_ID, Fake, TestServer};
use crate::wire::{self, RawResponse};

const JSON: &str = "Content-Type: application/json";

/// Returns the manager and the other node's backend.
async fn start() -> (TestServer, Arc<Fake>) {
    let (manager, other) = (TestServer::start().await, Fake::new());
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
    stream.write_all(&wire::request(line, &["Connection: Upgrade", "Upgrade: tcp"], b"")).await.unwrap();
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
                response.headers.retain(|(name, _)| !["date", "content-length"].contains(&name.as_str()));
                response.headers.sort();
                (response.status, response.headers, response.body)
            };
            assert_eq!(send("remote").await, send(CONTAINER_ID).await, "{method} {version} {route}");
            assert_eq!(other.take_calls(), manager.fake.take_calls());
        }
    }
}

#[tokio::test]
async fn an_upload_is_streamed_and_is_drained_after_an_error() {
    let (manager, other) = start().await;
    let archive = vec![0; 5 << 20];
    let put = async |path| {
        wire::send(&manager.socket, &format!("PUT /containers/remote/archive?path={path}"), &[], &archive).await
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
    assert_eq!(response.header("content-type"), Some("application/vnd.docker.multiplexed-stream"));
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
        assert_eq!((response.status.as_str(), response.text()), ("101 Switching Protocols", "hello"));
        let upgrade = ["Connection: close, Upgrade", "Upgrade: tcp"];
        for (port, headers, status) in [(8, &upgrade[..], 503), (0, &upgrade, 400), (7, &[], 400)] {
            assert_eq!(wire::send(&manager.socket, &line(port), headers, b"").await.error().0, status);
        }
    }
}

#[tokio::test]
async fn a_node_serves_only_listed_routes_and_the_containers_of_tasks() {
    let (manager, other) = start().await;
    let exec = create_exec(&manager.socket, "true", false).await;
    let node = Arc::clone(&other).into_node();
    other.set_other_node(Fake::new().into_node());
    let refusal = async |path: &str| get_from_node::<Value>(&*node, path).await.err().map(|error| error.message);
    let (container, exec) = (format!("/containers/{CONTAINER_ID}/json"), format!("/exec/{exec}/json"));
    assert_eq!([refusal(&container).await, refusal(&exec).await], [None, None]);
    for path in ["/secrets", "/containers/json", &format!("{container}/../export"), "/v1.44//swarm/unlockkey"] {
        let message = refusal(path).await.unwrap();
        assert!(message.starts_with("node host2 ") && message.ends_with("not available to other nodes"), "{message}");
    }
    // Only a full ID is accepted, and nothing is forwarded again.
    for path in ["/containers/c0ffee/json", "/containers/web.1/json", "/containers/remote/json"] {
        assert!(refusal(path).await.unwrap().contains("No such container"), "{path}");
    }
    other.make_standalone();
    assert!(refusal(&container).await.unwrap().contains("No such container"));
    assert!(refusal(&exec).await.unwrap().contains("No such exec instance"));
}

/// Creates execs, and disconnects in the middle of the second frame of any stream.
#[derive(Debug)]
struct FailingNode;

#[async_trait]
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
            server.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
            server.shutdown().await.unwrap();
            server.read_to_end(&mut request).await.unwrap();
        });
        Ok(Box::new(client))
    }
}

#[tokio::test]
async fn a_broken_stream_ends_with_a_whole_frame_that_names_the_node() {
    let manager = TestServer::start().await;
    manager.fake.set_other_node(Arc::new(FailingNode));
    let id = create_exec(&manager.socket, "true", false).await;
    let exec = upgrade(&manager.socket, &format!("POST /exec/{id}/start"), b"").await;
    let logs = wire::send(&manager.socket, "GET /v1.24/containers/remote/logs?stdout=1", &[], b"").await;
    for (response, stream) in [(exec, 2), (logs, 3)] {
        let frames = wire::frames(&response.body);
        assert_eq!((frames.len(), &frames[0], frames[1].0), (2, &(1, b"a\n".to_vec()), stream));
        assert!(String::from_utf8_lossy(&frames[1].1).contains("lost the connection to node host2"));
    }
    let (status, message) = wire::send(&manager.socket, &format!("GET /exec/{id}/json"), &[], b"").await.error();
    assert!(status == 503 && message.contains("host2"), "{message}");
}
