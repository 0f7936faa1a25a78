//! Idle connections cannot lock out other clients. Streams are not affected.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::fake::TestServer;
use crate::wire;

/// Sends a request on a connection that stays open, and waits for the start of the response.
async fn keep_alive(server: &TestServer, request: &str) -> UnixStream {
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    stream.write_all(&wire::request(request, &["Connection: keep-alive"], b"")).await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

#[tokio::test]
async fn ping_answers_behind_1100_idle_connections() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    for has_sent_a_request in [false, true] {
        let server = TestServer::start().await;
        let mut events = keep_alive(&server, "GET /events").await;
        let ping = async {
            let mut idle = Vec::new();
            for _ in 0..1100 {
                idle.push(if has_sent_a_request {
                    keep_alive(&server, "GET /_ping").await
                } else {
                    UnixStream::connect(&server.socket).await.unwrap()
                });
            }
            wire::send(&server.socket, "GET /_ping", &[], b"").await
        };
        // Shorter than the ordinary idle timeout, which would also make room.
        assert_eq!(tokio::time::timeout(Duration::from_secs(45), ping).await.unwrap().text(), "OK");

        // Only a stream that was not cut off ends with its last chunk.
        server.shutdown.cancel();
        let mut rest = Vec::new();
        events.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"\r\n0\r\n\r\n"), "{}", String::from_utf8_lossy(&rest));
    }
}
