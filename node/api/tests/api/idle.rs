//! Idle connections cannot lock out other clients. Streams are not affected.

use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_api::types::EventMessage;
use shoal_api::{ListenAccess, ListenAddress, serve_with_idle_timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;

use crate::fake::{Fake, TestServer};
use crate::wire;

/// Sends a request on a connection that stays open, and waits for the start of the response.
async fn keep_alive(socket: &Path, request: &str) -> UnixStream {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    stream
        .write_all(&wire::request(request, &["Connection: keep-alive"], b""))
        .await
        .unwrap();
    stream.read_u8().await.unwrap();
    stream
}

async fn assert_still_streaming(mut stream: UnixStream, fake: &Fake) {
    fake.emit_event(EventMessage {
        action: "later".into(),
        ..EventMessage::default()
    });
    let mut rest = Vec::new();
    while !String::from_utf8_lossy(&rest).contains("later") {
        assert_ne!(stream.read_buf(&mut rest).await.unwrap(), 0, "the stream was cut off");
    }
}

#[tokio::test]
async fn idle_connections_time_out_but_a_silent_stream_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("api.sock");
    let listener = ListenAddress::Unix(socket.clone())
        .bind(&ListenAccess::default())
        .await
        .unwrap();
    let fake = Fake::new();
    tokio::spawn(serve_with_idle_timeout(
        vec![listener],
        fake.backend(),
        CancellationToken::new(),
        Duration::from_secs(1),
    ));
    let events = keep_alive(&socket, "GET /events").await;

    let used = keep_alive(&socket, "GET /_ping").await;
    let unused = UnixStream::connect(&socket).await.unwrap();
    let mut unfinished = UnixStream::connect(&socket).await.unwrap();
    unfinished.write_all(b"GET /_pi").await.unwrap();
    for (name, mut stream) in [("used", used), ("unused", unused), ("unfinished", unfinished)] {
        let closed = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the {name} connection stayed open");
    }
    assert_still_streaming(events, &fake).await;
}

#[tokio::test]
async fn ping_answers_behind_1100_idle_connections() {
    let (_, maximum) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, maximum, maximum).unwrap();
    for has_sent_a_request in [false, true] {
        let server = TestServer::start().await;
        let events = keep_alive(&server.socket, "GET /events").await;
        let ping = async {
            let mut idle = Vec::new();
            for _ in 0..1100 {
                idle.push(if has_sent_a_request {
                    keep_alive(&server.socket, "GET /_ping").await
                } else {
                    UnixStream::connect(&server.socket).await.unwrap()
                });
            }
            wire::send(&server.socket, "GET /_ping", &[], b"").await
        };
        // Shorter than the ordinary idle timeout, which would also make room.
        assert_eq!(
            tokio::time::timeout(Duration::from_secs(45), ping)
                .await
                .unwrap()
                .text(),
            "OK"
        );

        assert_still_streaming(events, &server.fake).await;
    }
}
