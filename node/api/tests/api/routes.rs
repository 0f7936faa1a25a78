//! Golden test of every route against the fake backend. `golden/routes.txt` holds requests (`>`), the resulting backend
//! calls (`=`) and the responses (`<` for status and headers, `|` for the body). Set `UPDATE_GOLDEN=1` to regenerate
//! it.

use std::fmt::Write as _;

use crate::fake::TestServer;
use crate::wire;

#[tokio::test]
async fn routes_match_the_golden_file() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/golden/routes.txt");
    let recorded = std::fs::read_to_string(path).unwrap();
    let server = TestServer::start().await;
    server.fake.leaving.add_permits(1);
    let mut played = Vec::new();
    for stanza in recorded.split("\n\n") {
        played.push(play(&server, stanza).await);
    }
    let played = played.join("\n\n") + "\n";
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &played).unwrap();
        return;
    }
    for (line, (played, recorded)) in played.lines().zip(recorded.lines()).enumerate() {
        assert_eq!(played, recorded, "line {} of golden/routes.txt", line + 1);
    }
    assert_eq!(played.lines().count(), recorded.lines().count());
}

async fn play(server: &TestServer, stanza: &str) -> String {
    let input_lines: Vec<&str> = stanza.lines().filter(|line| line.starts_with(['#', '>'])).collect();
    let mut transcript = input_lines.join("\n");
    let mut input = input_lines.iter().filter_map(|line| line.strip_prefix("> "));
    let Some(request) = input.next() else { return transcript };
    let (bodies, headers): (Vec<&str>, Vec<&str>) =
        input.partition(|line| !line.contains(": ") || line.starts_with('{'));
    let body = bodies.join("\n");
    let mut headers = headers;
    if !body.is_empty() && !headers.iter().any(|header| header.starts_with("Content-Type")) {
        headers.push("Content-Type: application/json");
    }

    let response = wire::send(&server.socket, request, &headers, body.as_bytes()).await;
    for (name, value) in COMMON_HEADERS {
        assert_eq!(response.header(name), Some(*value), "{request}");
    }
    for call in server.fake.take_calls() {
        write!(transcript, "\n= {call}").unwrap();
    }
    write!(transcript, "\n< {}", response.status).unwrap();
    let ignored = ["connection", "content-length", "date", "transfer-encoding"];
    let is_common = |name: &str| COMMON_HEADERS.iter().any(|(is_common, _)| *is_common == name);
    for (name, value) in response
        .headers
        .iter()
        .filter(|(name, _)| !ignored.contains(&name.as_str()) && !is_common(name))
    {
        write!(transcript, "\n< {name}: {value}").unwrap();
    }
    for line in String::from_utf8_lossy(&response.body)
        .replace('\r', "\\r")
        .replace('\0', "\\0")
        .lines()
    {
        write!(transcript, "\n| {line}").unwrap();
    }
    transcript
}

const COMMON_HEADERS: &[(&str, &str)] = &[
    ("server", "Docker/0.1.0 (linux)"),
    ("api-version", "1.55"),
    ("ostype", "linux"),
    ("docker-experimental", "false"),
];

#[tokio::test]
async fn label_filters_treat_the_build_cache_as_unlabelled() {
    let server = TestServer::start().await;
    for (key, prunes) in [("label", 0), ("label!", 1)] {
        let line = format!("POST /build/prune?filters=%7B%22{key}%22:[%22a%22,%22b=c%22]%7D");
        assert_eq!(
            wire::send(&server.socket, &line, &[], b"").await.status,
            "200 OK",
            "{key}"
        );
        assert_eq!(server.fake.take_calls().len(), prunes, "{key}");
    }
}
