//! The routes for a container's files, on the wire.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_api::types::PathStat;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::fake::TestServer;
use crate::wire;

#[tokio::test]
async fn head_and_get_describe_the_path_in_a_header() {
    let server = TestServer::start().await;
    for (method, call, body) in [("HEAD", "stat_path", ""), ("GET", "read_archive", "archive")] {
        let line = format!("{method} /containers/web/archive?path=%2Fetc");
        let response = wire::send(&server.socket, &line, &[], b"").await;
        assert_eq!(server.fake.take_calls(), [format!("{call}(web, /etc)")]);
        assert_eq!(response.text(), body);
        let header = response.header(PathStat::HEADER).unwrap();
        let json = r#"{"name":"etc","size":5,"mode":2147484141,"mtime":"1970-01-01T00:00:01Z","linkTarget":""}"#;
        assert_eq!(STANDARD.decode(header).unwrap(), json.as_bytes());
        assert!(PathStat::from_header(header).unwrap().is_dir());
    }
    let response = wire::send(&server.socket, "GET /containers/web/archive", &[], b"").await;
    assert_eq!(
        response.error(),
        (400, "bad parameter: path cannot be empty".to_owned())
    );
}

#[tokio::test]
async fn a_failed_archive_lacks_the_final_chunk() {
    let server = TestServer::start().await;
    for (path, is_complete) in [("/etc", true), ("/broken", false)] {
        let mut stream = UnixStream::connect(&server.socket).await.unwrap();
        stream
            .write_all(&wire::request(
                &format!("GET /containers/web/archive?path={path}"),
                &[],
                b"",
            ))
            .await
            .unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        assert_eq!(response.ends_with(b"\r\n0\r\n\r\n"), is_complete, "{path}");
    }
}

#[tokio::test]
async fn an_upload_is_streamed_and_drained_if_it_is_refused() {
    let server = TestServer::start().await;
    let archive = vec![7; 40 << 20];
    let keep_alive = ["Connection: keep-alive"];
    let line = "PUT /containers/web/archive?path=/tmp&noOverwriteDirNonDir=true&copyUIDGID=1";
    let mut stream = UnixStream::connect(&server.socket).await.unwrap();
    stream
        .write_all(&wire::request(
            "PUT /containers/web/archive?path=/missing",
            &keep_alive,
            &archive,
        ))
        .await
        .unwrap();
    assert_eq!(wire::send(&server.socket, line, &[], &archive).await.status, "200 OK");
    let query = r#"ExtractQuery { path: "/tmp", no_overwrite_dir_non_dir: true, copy_uid_gid: true }"#;
    assert_eq!(
        server.fake.take_calls(),
        [format!("extract_archive(web, {query}, {} bytes)", archive.len())]
    );
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 404");
}

#[tokio::test]
async fn changes_export_and_commit_reach_the_backend() {
    let server = TestServer::start().await;
    let commit = "POST /commit?container=web&repo=app&tag=1&author=me&comment=why&pause=0&changes=A&changes=B";
    let default_commit = "commit_container(web, :, , , pause: true, user: , [])";
    let id = r#"{"Id":"sha256:abc"}"#;
    for (line, body, call, answer) in [
        (
            "GET /containers/web/changes",
            "",
            "container_changes(web)",
            r#"[{"Path":"/new","Kind":1}]"#,
        ),
        (
            "GET /containers/stopped/changes",
            "",
            "container_changes(stopped)",
            "null",
        ),
        ("GET /containers/web/export", "", "export_container(web)", "root"),
        ("POST /commit?container=web", "", default_commit, id),
        ("POST /commit?container=web", "null\n", default_commit, id),
        (
            commit,
            r#"{"User":"7"}"#,
            r#"commit_container(web, app:1, me, why, pause: false, user: 7, ["A", "B"])"#,
            id,
        ),
    ] {
        let response = wire::send(
            &server.socket,
            line,
            &["Content-Type: application/json"],
            body.as_bytes(),
        )
        .await;
        assert_eq!(response.text().trim(), answer, "{line}");
        assert_eq!(server.fake.take_calls(), [call]);
    }
}
