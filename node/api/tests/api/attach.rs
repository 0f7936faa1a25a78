//! Tests of attaching to a container: earlier output, detach keys and WebSockets.

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::fake::TestServer;
use crate::wire;

/// Returns a hijacked connection whose response headers have been read.
async fn attach(server: &TestServer, container: &str, query: &str) -> UnixStream {
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    let line = format!("POST /containers/{container}/attach?{query}");
    stream
        .write_all(&wire::request(&line, &["Connection: Upgrade", "Upgrade: tcp"], b""))
        .await
        .unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    assert_eq!(wire::parse(&head).status, "101 Switching Protocols");
    stream
}

async fn open_websocket(server: &TestServer, target: &str, origin: &str) -> Result<WebSocketStream<UnixStream>, Error> {
    let mut request = format!("ws://daemon:2375/containers/{target}")
        .into_client_request()
        .unwrap();
    request.headers_mut().insert("Origin", origin.parse().unwrap());
    let stream = UnixStream::connect(&server.socket).await.unwrap();
    client_async(request, stream).await.map(|(socket, _)| socket)
}

#[tokio::test]
async fn the_log_precedes_the_stream_and_either_can_be_left_out() {
    let server = TestServer::start().await;
    let log = [(1, b"to stdout\n".to_vec()), (2, b"to stderr\n".to_vec())];
    let both = [&log[..], &[(1, b"said\n".to_vec())]].concat();
    for (query, expected) in [
        ("logs=1&stream=0", &log[..]),
        ("logs=1&stream=1", &both[..]),
        ("stream=0", &[]),
    ] {
        let mut output = Vec::new();
        attach(&server, "web.1", &format!("stdout=1&{query}"))
            .await
            .read_to_end(&mut output)
            .await
            .unwrap();
        assert_eq!(wire::frames(&output), expected, "{query}");
    }
}

#[tokio::test]
async fn detach_keys_end_the_session() {
    let server = TestServer::start().await;
    for (query, keys) in [("", &b"\x10\x11"[..]), ("&detachKeys=ctrl-x,q", b"\x18q")] {
        let mut stream = attach(&server, "echo", &format!("stream=1&stdin=1&stdout=1{query}")).await;
        let typed = [keys[0], b'a'];
        let mut echoed = [0; 2];
        stream.write_all(&typed).await.unwrap();
        stream.read_exact(&mut echoed).await.unwrap();
        assert_eq!(echoed, typed);
        stream.write_all(keys).await.unwrap();
        assert_eq!(stream.read(&mut echoed).await.unwrap(), 0);
        assert_eq!(
            server.fake.take_calls().last().unwrap(),
            r#"report_detach(Container("echo"))"#
        );
    }
}

#[tokio::test]
async fn a_websocket_carries_both_directions_without_frames() {
    let server = TestServer::start().await;
    let origin = "http://daemon:2375";
    let mut socket = open_websocket(&server, "echo/attach/ws?stream=1&stdin=1&stdout=1", origin)
        .await
        .unwrap();
    for message in [Message::text("ls"), Message::binary(&b"ls"[..])] {
        socket.send(message).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(&b"ls"[..]));
    }

    let mut socket = open_websocket(&server, "db/attach/ws?stream=1&stderr=1", origin)
        .await
        .unwrap();
    assert_eq!(
        socket.next().await.unwrap().unwrap(),
        Message::binary(&b"complained\n"[..])
    );
    assert!(socket.next().await.unwrap().unwrap().is_close());
}

#[tokio::test]
async fn a_websocket_from_another_origin_is_refused() {
    let server = TestServer::start().await;
    for origin in ["http://other:2375", "http://daemon:8080", "http://daemon", "null"] {
        match open_websocket(&server, "echo/attach/ws?stream=1&stdin=1", origin).await {
            Err(Error::Http(response)) => assert_eq!(response.status(), 403, "{origin}"),
            other => panic!("{origin}: {other:?}"),
        }
    }
    assert!(server.fake.take_calls().is_empty());
    for (container, status) in [("web.1", 400), ("missing", 404)] {
        let plain = wire::send(
            &server.socket,
            &format!("GET /containers/{container}/attach/ws"),
            &[],
            b"",
        )
        .await;
        assert_eq!(plain.error().0, status);
    }
}
