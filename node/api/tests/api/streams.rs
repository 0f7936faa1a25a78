//! Tests of long-lived connections (exec, followed logs, events and uploads), including their behavior at shutdown.

use std::path::Path;
use std::time::Duration;

use crate::fake::TestServer;
use crate::wire;
use shoal_api::types::{EventActor, EventMessage, ExecCreateRequest, ExecStartRequest, IdResponse, Timestamp, decode};
use shoal_api::{LogRecord, OutputStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

const JSON: &str = "Content-Type: application/json";

async fn create_exec(socket: &Path, shell: &str) -> String {
    let request = ExecCreateRequest {
        attach_stdin: true,
        attach_stdout: true,
        attach_stderr: true,
        cmd: vec!["sh".into(), "-c".into(), shell.into()],
        ..ExecCreateRequest::default()
    };
    create_exec_with(socket, &request).await
}

async fn create_exec_with(socket: &Path, request: &ExecCreateRequest) -> String {
    let body = serde_json::to_vec(request).unwrap();
    let response = wire::send(socket, "POST /v1.51/containers/web.1/exec", &[JSON], &body).await;
    assert_eq!(response.status, "201 Created");
    decode::<IdResponse>(&response.body).unwrap().id
}

/// Starts an exec, sending the first input bytes together with the request.
async fn start_exec(socket: &Path, id: &str, start: &ExecStartRequest, input: &[u8]) -> UnixStream {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    let headers = [JSON, "Connection: Upgrade", "Upgrade: tcp"];
    let body = serde_json::to_vec(start).unwrap();
    let mut request = wire::request(&format!("POST /v1.51/exec/{id}/start"), &headers, &body);
    request.extend_from_slice(input);
    stream.write_all(&request).await.unwrap();
    stream
}

#[tokio::test]
async fn exec_streams_both_directions_and_sets_exit_code_before_eof() {
    let server = TestServer::start().await;
    let id = create_exec(&server.socket, "cat; echo oops >&2; exit 7").await;
    let input: Vec<u8> = (0..300_000_u32).map(|n| n.to_le_bytes()[0]).collect();
    let stream = start_exec(&server.socket, &id, &ExecStartRequest::default(), &input[..1000]).await;

    let (mut reading, mut writing) = stream.into_split();
    let rest = input[1000..].to_vec();
    let sender = tokio::spawn(async move {
        writing.write_all(&rest).await.unwrap();
        writing.shutdown().await.unwrap();
        writing
    });
    let mut raw = Vec::new();
    reading.read_to_end(&mut raw).await.unwrap();
    assert_eq!(server.fake.exec(&id).unwrap().exit_code, Some(7));
    drop(sender.await.unwrap());

    let response = wire::parse(&raw);
    assert_eq!(response.status, "101 Switching Protocols");
    assert_eq!(response.header("upgrade"), Some("tcp"));
    assert_eq!(
        response.header("content-type"),
        Some("application/vnd.docker.multiplexed-stream")
    );
    let collect_stream = |stream: u8| {
        wire::frames(&response.body)
            .into_iter()
            .filter(|(id, _)| *id == stream)
            .flat_map(|(_, payload)| payload)
            .collect()
    };
    let (stdout, stderr): (Vec<u8>, Vec<u8>) = (collect_stream(1), collect_stream(2));
    assert!(stdout == input, "{} of {} bytes came back", stdout.len(), input.len());
    assert_eq!(stderr, b"oops\n");
}

#[tokio::test]
async fn exec_output_is_complete_when_it_exits_before_its_input_ends() {
    let server = TestServer::start().await;
    let id = create_exec(&server.socket, "echo done").await;
    let stream = start_exec(&server.socket, &id, &ExecStartRequest::default(), &[b'x'; 200_000]).await;
    let (mut reading, mut writing) = stream.into_split();
    let sender = tokio::spawn(async move { while writing.write_all(&[b'x'; 4096]).await.is_ok() {} });
    let mut raw = Vec::new();
    reading.read_to_end(&mut raw).await.unwrap();
    assert_eq!(wire::frames(&wire::parse(&raw).body), [(1, b"done\n".to_vec())]);
    drop(reading);
    sender.await.unwrap();
}

#[tokio::test]
async fn exec_without_stdin_ignores_input() {
    let server = TestServer::start().await;
    let request = ExecCreateRequest {
        attach_stdout: true,
        cmd: vec!["sh".into(), "-c".into(), "cat; echo end".into()],
        ..ExecCreateRequest::default()
    };
    let id = create_exec_with(&server.socket, &request).await;
    let mut stream = start_exec(&server.socket, &id, &ExecStartRequest::default(), b"ignored").await;
    stream.shutdown().await.unwrap();
    let mut raw = Vec::new();
    stream.read_to_end(&mut raw).await.unwrap();
    assert_eq!(wire::frames(&wire::parse(&raw).body), [(1, b"end\n".to_vec())]);
}

#[tokio::test]
async fn exec_start_failure_is_reported_in_the_stream() {
    let server = TestServer::start().await;
    let request = ExecCreateRequest {
        cmd: vec!["/no/such/command".into()],
        ..ExecCreateRequest::default()
    };
    let id = create_exec_with(&server.socket, &request).await;
    let mut stream = start_exec(&server.socket, &id, &ExecStartRequest::default(), b"").await;
    stream.shutdown().await.unwrap();
    let mut raw = Vec::new();
    stream.read_to_end(&mut raw).await.unwrap();
    let frames = wire::frames(&wire::parse(&raw).body);
    assert_eq!(frames.len(), 1);
    assert!(String::from_utf8_lossy(&frames[0].1).contains("/no/such/command"));
    assert_eq!(server.fake.exec(&id).unwrap().exit_code, Some(127));

    let headers = [JSON, "Connection: close, Upgrade", "Upgrade: tcp"];
    let again = wire::send(&server.socket, &format!("POST /exec/{id}/start"), &headers, b"{}").await;
    assert_eq!(again.error(), (409, format!("exec {id} has already run")));
}

#[tokio::test]
async fn output_waits_until_the_client_has_read_the_headers() {
    let server = TestServer::start().await;
    let upgrade = [JSON, "Connection: Upgrade", "Upgrade: tcp"];
    for (headers, status) in [
        (&upgrade[..], "101 Switching Protocols"),
        (&[JSON, "Connection: keep-alive"], "200 OK"),
    ] {
        let cmd = vec!["echo".into(), "early".into()];
        let request = ExecCreateRequest {
            attach_stdout: true,
            cmd,
            ..ExecCreateRequest::default()
        };
        let id = create_exec_with(&server.socket, &request).await;
        let exec = format!("POST /exec/{id}/start");
        for (line, output) in [
            (exec.as_str(), "early\n"),
            ("POST /containers/db/attach?stdout=1", "said\n"),
        ] {
            let mut stream = UnixStream::connect(&server.socket).await.unwrap();
            stream.write_all(&wire::request(line, headers, b"{}")).await.unwrap();
            // A slow client: the headers and the output are both ready some round trips before it reads.
            stream.readable().await.unwrap();
            while server.fake.exec(&id).unwrap().exit_code.is_none() {
                tokio::task::yield_now().await;
            }
            for _ in 0..3 {
                wire::send(&server.socket, "GET /_ping", &[], b"").await;
            }
            let mut first_read = Vec::with_capacity(8192);
            stream.read_buf(&mut first_read).await.unwrap();
            let response = wire::parse(&first_read);
            assert_eq!((response.status.as_str(), response.body.len()), (status, 0), "{line}");
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.unwrap();
            assert_eq!(wire::frames(&rest), [(1, output.as_bytes().to_vec())], "{line}");
        }
    }
}

#[tokio::test]
async fn an_exec_with_stdin_needs_an_upgrade() {
    let server = TestServer::start().await;
    let id = create_exec(&server.socket, "cat").await;
    let response = wire::send(&server.socket, &format!("POST /exec/{id}/start"), &[JSON], b"{}").await;
    assert_eq!(response.error().0, 400);
    assert!(!server.fake.exec(&id).unwrap().running);
}

fn event(kind: &str, action: &str, seconds: i64) -> EventMessage {
    EventMessage {
        kind: kind.into(),
        action: action.into(),
        actor: EventActor {
            id: "abc".into(),
            ..EventActor::default()
        },
        scope: "local".into(),
        time: seconds,
        time_nano: seconds * 1_000_000_000,
        ..EventMessage::default()
    }
}

/// Reads until the data contains `expected`.
async fn read_until(stream: &mut UnixStream, read: &mut Vec<u8>, expected: &str) {
    while !String::from_utf8_lossy(read).contains(expected) {
        assert_ne!(
            stream.read_buf(read).await.unwrap(),
            0,
            "ended without {expected:?}: {}",
            String::from_utf8_lossy(read)
        );
    }
}

#[tokio::test]
async fn events_stream_live_until_shutdown() {
    let server = TestServer::start().await;
    server.fake.emit_event(event("container", "before", 5));
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    let filters = "%7B%22type%22:[%22container%22]%7D";
    stream
        .write_all(&wire::request(&format!("GET /events?filters={filters}"), &[], b""))
        .await
        .unwrap();
    let mut read = Vec::new();
    read_until(&mut stream, &mut read, "\r\n\r\n").await;
    server.fake.emit_event(event("image", "pull", 6));
    server.fake.emit_event(event("container", "start", 7));
    read_until(&mut stream, &mut read, "\"start\"").await;

    server.shutdown.cancel();
    tokio::time::timeout(Duration::from_secs(1), stream.read_to_end(&mut read))
        .await
        .expect("the stream should end immediately")
        .unwrap();
    tokio::time::timeout(Duration::from_secs(1), server.ended)
        .await
        .expect("the server should stop immediately")
        .unwrap();
    assert!(!read.ends_with(b"0\r\n\r\n"), "the stream must not look complete");
    let response = wire::parse(&read);
    assert_eq!(response.header("content-type"), Some("application/json"));
    let lines: Vec<EventMessage> = response
        .text()
        .lines()
        .map(|line| decode(line.as_bytes()).unwrap())
        .collect();
    assert_eq!(lines.len(), 1);
    assert_eq!(
        (lines[0].action.as_str(), lines[0].status.as_str(), lines[0].id.as_str()),
        ("start", "start", "abc")
    );
}

#[tokio::test]
async fn past_events_are_replayed_between_two_times() {
    let server = TestServer::start().await;
    for (action, seconds) in [("early", 5), ("first", 10), ("last", 20), ("late", 21)] {
        server.fake.emit_event(event("container", action, seconds));
    }
    let response = wire::send(&server.socket, "GET /events?since=10&until=20.000000000", &[], b"").await;
    let actions: Vec<String> = response
        .text()
        .lines()
        .map(|line| decode::<EventMessage>(line.as_bytes()).unwrap().action)
        .collect();
    assert_eq!(actions, ["first", "last"]);
    let response = wire::send(&server.socket, "GET /events?until=20", &[], b"").await;
    assert_eq!(
        response.text().lines().count(),
        3,
        "`until` without `since` returns all earlier events"
    );
}

#[tokio::test]
async fn followed_logs_stream_new_lines() {
    let server = TestServer::start().await;
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    let line = "GET /containers/web.1/logs?stdout=1&stderr=1&follow=1";
    stream.write_all(&wire::request(line, &[], b"")).await.unwrap();
    let mut read = Vec::new();
    read_until(&mut stream, &mut read, "to stderr").await;
    let record = LogRecord {
        stream: OutputStream::Stdout,
        time: Timestamp::ZERO,
        details: std::collections::BTreeMap::new(),
        line: "later\n".into(),
    };
    server.fake.log_lines.send(record).unwrap();
    read_until(&mut stream, &mut read, "later").await;
    server.shutdown.cancel();
    stream.read_to_end(&mut read).await.unwrap();
    let expected = [
        (1, b"to stdout\n".to_vec()),
        (2, b"to stderr\n".to_vec()),
        (1, b"later\n".to_vec()),
        (3, b"Error grabbing logs: the daemon is stopping\n".to_vec()),
    ];
    assert_eq!(wire::frames(&wire::parse(&read).body), expected);
}

#[tokio::test]
async fn client_disconnect_cancels_a_log_stream() {
    let server = TestServer::start().await;
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    let line = "GET /containers/web.1/logs?stdout=1&stderr=1&follow=1";
    stream.write_all(&wire::request(line, &[], b"")).await.unwrap();
    read_until(&mut stream, &mut Vec::new(), "to stderr").await;
    assert_eq!(server.fake.log_lines.receiver_count(), 1);
    drop(stream);
    let all_gone = server.fake.log_lines.closed();
    tokio::time::timeout(Duration::from_secs(5), all_gone)
        .await
        .expect("the feed is dropped");
}

#[tokio::test]
async fn client_disconnect_does_not_cancel_a_mutation() {
    let server = TestServer::start().await;
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    stream
        .write_all(&wire::request("POST /swarm/leave", &[], b""))
        .await
        .unwrap();
    assert_eq!(server.fake.next_calls().await, ["leave_swarm(false)"]);
    drop(stream);
    // After one more round trip, the server has noticed the disconnect.
    wire::send(&server.socket, "GET /_ping", &[], b"").await;
    server.shutdown.cancel();
    server.fake.leaving.add_permits(1);
    server.ended.await.unwrap();
    assert_eq!(server.fake.take_calls(), ["left the swarm"]);
}

#[tokio::test]
async fn uploads_stream_and_a_rejected_upload_gets_a_response() {
    let server = TestServer::start().await;
    let archive = vec![7; 9 << 20];
    let response = wire::send(
        &server.socket,
        "POST /images/load?quiet=1",
        &["Content-Type: application/x-tar"],
        &archive,
    );
    assert_eq!(response.await.text(), "{\"stream\":\"Loaded image: web:1\\n\"}\r\n");
    assert!(server.fake.loaded() == archive);

    let mut garbage = b"garbage".to_vec();
    garbage.resize(9 << 20, 0);
    let response = wire::send(
        &server.socket,
        "POST /images/load",
        &["Content-Type: application/x-tar"],
        &garbage,
    )
    .await;
    assert!(response.text().contains(r#""error":"the archive is not a tar file""#));

    let response = wire::send(
        &server.socket,
        "POST /plugins/create?name=a",
        &["Content-Type: application/x-tar"],
        &garbage,
    )
    .await;
    assert_eq!(response.status, "204 No Content");
    assert_eq!(
        server.fake.take_calls().last().unwrap(),
        "create_plugin(a, 9437184 bytes)"
    );

    let response = wire::send(
        &server.socket,
        "POST /containers/a/checkpoints",
        &["Content-Type: application/x-tar"],
        &garbage,
    )
    .await;
    assert_eq!(response.error().0, 501);
}

#[tokio::test]
async fn backups_stream_both_ways_and_the_passphrase_stays_out_of_the_url() {
    let server = TestServer::start().await;
    let request = br#"{"Passphrase": "open sesame"}"#;
    let response = wire::send(&server.socket, "POST /shoal/swarm/backup", &[JSON], request).await;
    assert_eq!(response.header("content-type"), Some("application/octet-stream"));
    assert_eq!(response.body.len(), 600_000);
    let file = vec![9; 9 << 20];
    let line = "POST /shoal/swarm/restore?dry-run=1&advertise-addr=10.0.0.9";
    let response = wire::send(&server.socket, line, &["X-Shoal-Passphrase: b3BlbiBzZXNhbWU="], &file).await;
    assert!(response.text().contains("\"Services\":3"), "{}", response.text());
    let calls = server.fake.take_calls();
    assert!(!calls[0].contains("sesame"), "{calls:?}");
    assert!(
        calls[1].contains("9437184 bytes, \"open sesame\"") && calls[1].contains("10.0.0.9"),
        "{calls:?}"
    );
    let response = wire::send(&server.socket, line, &["X-Shoal-Passphrase: !"], &file).await;
    assert_eq!(response.error().0, 400);
}

#[tokio::test]
async fn oversized_body_is_rejected() {
    let server = TestServer::start().await;
    let body = format!("{{\"Name\": \"{}\"}}", "x".repeat(5 << 20));
    let response = wire::send(&server.socket, "POST /services/create", &[JSON], body.as_bytes()).await;
    let (code, message) = response.error();
    assert_eq!(code, 400);
    assert!(message.contains("the limit of 4 MiB"), "{message}");
    assert!(server.fake.take_calls().is_empty());
}

#[tokio::test]
async fn exec_is_aborted_at_the_shutdown_deadline() {
    let server = TestServer::start().await;
    let id = create_exec(&server.socket, "cat").await;
    let mut stream = start_exec(&server.socket, &id, &ExecStartRequest::default(), b"echo").await;
    let mut read = Vec::new();
    read_until(&mut stream, &mut read, "echo").await;
    server.shutdown.cancel();
    tokio::time::timeout(Duration::from_secs(10), server.ended)
        .await
        .expect("the drain has a deadline")
        .unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    assert_eq!(
        wire::frames(&rest),
        [(3, b"the output is incomplete: the daemon is stopping\n".to_vec())]
    );
}
