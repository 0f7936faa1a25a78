//! Tests of `shoal service port-forward`, through real connections to the ports that it prints.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::{Child, ChildStderr, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, error_response, ok, text};
use crate::tasks::{swarm, task};

/// A running `port-forward` to ports 80 and 81 of `web`.
struct Forwarder {
    child: Child,
    addresses: Vec<String>,
    errors: Lines<BufReader<ChildStderr>>,
}

impl Forwarder {
    fn start(fake: &FakeDaemon) -> Self {
        let mut command = fake.client(SHOAL.as_ref());
        command
            .args(["service", "port-forward", "web", ":80", "0:81"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let errors = BufReader::new(child.stderr.take().unwrap()).lines();
        let mut forwarder = Self {
            child,
            addresses: Vec::new(),
            errors,
        };
        for (port, line) in [80, 81].into_iter().zip(lines) {
            let line = line.unwrap();
            let address = line.split(' ').nth(1).unwrap();
            assert!(address.starts_with("127.0.0.1:"), "{line}");
            assert_eq!(
                line,
                format!("Forwarding {address} to port {port} of task web.1 on node host1")
            );
            forwarder.addresses.push(address.to_owned());
        }
        forwarder
    }

    fn connect(&self, port: usize) -> TcpStream {
        TcpStream::connect(&self.addresses[port - 80]).unwrap()
    }

    fn next_error(&mut self) -> String {
        self.errors.next().unwrap().unwrap()
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

/// Returns a task's port that answers only after the client has half-closed.
fn echo() -> FakeResponse {
    FakeResponse::Hijacked(Box::new(|mut stream: UnixStream| {
        let mut input = Vec::new();
        stream.read_to_end(&mut input).unwrap();
        stream.write_all(&input).unwrap();
    }))
}

fn exchange(mut stream: TcpStream, request: &[u8]) -> Vec<u8> {
    stream.write_all(request).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    read_all(stream)
}

fn read_all(mut stream: TcpStream) -> Vec<u8> {
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

fn one_task(request: &RecordedRequest) -> FakeResponse {
    match request.target.as_str() {
        "/shoal/containers/c1/forward?port=80" => echo(),
        "/shoal/containers/c1/forward?port=81" => error_response(503, "connection refused"),
        "/containers/c1/json" => ok(json!({"State": {"Running": true}})),
        _ => swarm(request, &[task(1, 1)]),
    }
}

#[test]
fn connections_are_concurrent_and_a_refused_one_does_not_end_the_command() {
    let fake = FakeDaemon::start(one_task);
    let mut forwarder = Forwarder::start(&fake);
    let idle: Vec<_> = (0..10).map(|_| forwarder.connect(80)).collect();
    assert_eq!(read_all(forwarder.connect(81)), b"");
    let refused = "error: cannot connect to port 81 of task web.1 on node host1: connection refused";
    assert_eq!(forwarder.next_error(), refused);

    let large: Vec<u8> = (0..300_000u32).flat_map(u32::to_le_bytes).collect();
    assert!(exchange(forwarder.connect(80), &large) == large);
    for (number, stream) in (0u8..).zip(idle) {
        assert_eq!(exchange(stream, &[number]), [number]);
    }
    kill_process(Pid::from_child(&forwarder.child), Signal::INT).unwrap();
    assert_eq!(forwarder.child.wait().unwrap().code(), Some(0));
    assert!(forwarder.errors.next().is_none());
}

#[test]
fn a_lost_node_is_named_and_the_next_connection_reaches_the_replacement() {
    let is_lost = Arc::new(AtomicBool::new(false));
    let fake = FakeDaemon::start(move |request| match (request.path(), is_lost.load(Ordering::SeqCst)) {
        ("/shoal/containers/c1/forward", false) => {
            is_lost.store(true, Ordering::SeqCst);
            FakeResponse::Hijacked(Box::new(|mut stream: UnixStream| stream.write_all(b"partial").unwrap()))
        }
        ("/shoal/containers/c1/forward" | "/containers/c1/json", true) => error_response(503, "no route to host"),
        ("/shoal/containers/c2/forward", _) => echo(),
        (_, false) => swarm(request, &[task(1, 1)]),
        (_, true) => swarm(request, &[task(2, 1)]),
    });
    let mut forwarder = Forwarder::start(&fake);
    assert_eq!(read_all(forwarder.connect(80)), b"partial");
    assert_eq!(
        forwarder.next_error(),
        "error: lost the connection to task web.1 on node host1: no route to host"
    );
    assert_eq!(exchange(forwarder.connect(80), b"again"), b"again");
    assert_eq!(forwarder.next_error(), "Now forwarding to task web.1 on node host2");
}

#[test]
fn a_daemon_without_the_route_ends_the_command() {
    let fake = FakeDaemon::start(|request| swarm(request, &[task(1, 1)]));
    let mut forwarder = Forwarder::start(&fake);
    let _connection = forwarder.connect(80);
    assert_eq!(
        forwarder.next_error(),
        "error: failed to forward the port: the daemon does not support this command"
    );
    assert_eq!(forwarder.child.wait().unwrap().code(), Some(1));
}

#[test]
fn nothing_is_forwarded_unless_every_port_is_usable() {
    let fake = FakeDaemon::start(one_task);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    for (mapping, message) in [
        (
            format!("{address}:80"),
            format!("failed to listen on {address}: address already in use"),
        ),
        ("53/udp".to_owned(), "invalid remote port \"53/udp\"".to_owned()),
    ] {
        let output = fake.shoal(&["service", "port-forward", "web", ":80", &mapping]);
        assert!(
            output.status.code() == Some(1) && text(&output.stderr).contains(&message),
            "{output:?}"
        );
        assert_eq!(text(&output.stdout), "");
    }
}
