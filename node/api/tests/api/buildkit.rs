//! Tests of the connection upgrades that BuildKit's protocol starts with.

use crate::fake::TestServer;
use crate::wire;

#[tokio::test]
async fn upgraded_connections_reach_the_backend() {
    let server = TestServer::start().await;
    let headers = [
        "Connection: Upgrade",
        "Upgrade: h2c",
        "X-Docker-Expose-Session-Uuid: one",
        "X-Docker-Expose-Session-Sharedkey: café:1",
    ];
    for (request, expected) in [("POST /grpc", "grpc"), ("POST /v1.51/session", "session one café:1")] {
        let response = wire::send(&server.socket, request, &headers, b"").await;
        assert_eq!(response.status, "101 Switching Protocols");
        assert_eq!(response.header("upgrade"), Some("h2c"));
        assert_eq!(response.text(), expected);
    }
}

#[tokio::test]
async fn other_requests_are_refused() {
    let server = TestServer::start().await;
    for (request, headers, expected) in [
        ("POST /grpc", &[][..], "no upgrade proto in request"),
        ("POST /session", &["Upgrade: tcp"], "protocol tcp not supported"),
        ("POST /session", &["Upgrade: h2c"], "the session has no ID"),
    ] {
        let (status, message) = wire::send(&server.socket, request, headers, b"").await.error();
        assert_eq!(status, 400);
        assert!(message.starts_with(expected), "{message}");
    }
}
