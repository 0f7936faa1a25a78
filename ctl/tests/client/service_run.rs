//! Tests of `shoal service run`, whose attach code `shoal compose run` shares.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};

/// Keeps the connection open until the client closes it.
fn hold_open(mut stream: UnixStream) {
    drop(io::copy(&mut stream, &mut io::sink()));
}

/// Ends the output, as the daemon does when it reads the detach keys.
fn detach(stream: UnixStream) {
    drop(stream.shutdown(Shutdown::Write));
    hold_open(stream);
}

#[test]
fn a_detach_warns_that_it_ends_the_job() {
    let fake = FakeDaemon::start(|request: &RecordedRequest| match request.path() {
        "/shoal/services/web/run" => FakeResponse::Bytes(b"{\"ID\":\"job\"}\n".to_vec()),
        "/tasks" => ok(json!([{"ID": "t", "Status": {"State": "ready", "ContainerStatus": {"ContainerID": "c"}}}])),
        "/tasks/t" => error_response(404, "task t not found"),
        "/shoal/containers/c/attach" => FakeResponse::Hijacked(Box::new(detach)),
        "/shoal/containers/c/wait" => FakeResponse::Streamed(Box::new(hold_open)),
        "/containers/c/json" => ok(json!({"State": {"Running": true}})),
        _ => ok(Value::Null),
    });
    let mut script = fake.client(Path::new("script"));
    script.args(["-qec", &format!("'{SHOAL}' service run -it web sh"), "/dev/null"]);
    let output = script.output().unwrap();
    let shown = text(&output.stdout);
    assert!(output.status.success(), "{shown}");
    assert!(shown.contains("detaching ends the one-off job"), "{shown}");
    let requests = fake.take();
    let mut from_removal = requests
        .iter()
        .skip_while(|request| !request.is("DELETE", "/services/job"));
    assert!(from_removal.any(|request| request.is("GET", "/tasks/t")));
}
