//! Clients for services under test: an HTTP poller, a long-lived echo connection and a DNS lookup in a container.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use crate::{in_netns, wait_for};

/// Timeout for one response on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends HTTP requests in the background, each on a new connection.
#[derive(Debug)]
pub struct HttpPoller {
    /// Dropping this sender stops the thread.
    stop: SyncSender<()>,
    thread: JoinHandle<Vec<PollResult>>,
}

/// One request and its result.
#[derive(Debug)]
pub struct PollResult {
    /// The time just before connecting.
    pub started: Instant,
    pub to: SocketAddr,
    /// The response body.
    pub response: io::Result<String>,
}

impl HttpPoller {
    /// Polls `addresses` round-robin from a namespace, up to `per_second` times per second.
    #[must_use]
    pub fn start(namespace: PathBuf, addresses: Vec<SocketAddr>, per_second: u32) -> Self {
        let (stop, stopped) = sync_channel(0);
        let poll = move || {
            let (mut results, mut due) = (Vec::new(), Instant::now());
            for to in addresses.into_iter().cycle() {
                due += Duration::from_secs(1) / per_second;
                if stopped.recv_timeout(due.saturating_duration_since(Instant::now())) != Err(RecvTimeoutError::Timeout)
                {
                    break;
                }
                results.push(PollResult {
                    started: Instant::now(),
                    to,
                    response: http_get(to),
                });
            }
            results
        };
        Self {
            stop,
            thread: std::thread::spawn(move || in_netns(&namespace, poll)),
        }
    }

    /// Stops polling and returns all results.
    ///
    /// # Panics
    /// Panics if the namespace could not be entered.
    #[must_use]
    pub fn finish(self) -> Vec<PollResult> {
        drop(self.stop);
        self.thread.join().expect("the polling thread panicked")
    }

    /// Stops polling and returns the number of requests.
    ///
    /// # Panics
    /// Panics if there were no requests or any failed.
    #[track_caller]
    pub fn finish_ok(self) -> usize {
        let results = self.finish();
        let failed: Vec<&PollResult> = results.iter().filter(|result| result.response.is_err()).collect();
        let first = &failed[..failed.len().min(5)];
        assert!(
            failed.is_empty() && !results.is_empty(),
            "{} of {} requests failed: {first:?}",
            failed.len(),
            results.len()
        );
        results.len()
    }
}

/// Sends an HTTP GET from the calling thread's namespace and returns the response body.
///
/// # Errors
/// Fails if the response is missing, truncated or a server error.
pub fn http_get(server: SocketAddr) -> io::Result<String> {
    http_get_host(server, "test")
}

/// Like [`http_get`], with the given `Host` header.
pub fn http_get_host(server: SocketAddr, host: &str) -> io::Result<String> {
    let mut connection = connect(server)?;
    connection.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 5") {
        return Err(io::Error::other(response));
    }
    let body = response
        .split_once("\r\n\r\n")
        .and_then(|(_, body)| body.strip_suffix('\n'));
    body.map(str::to_owned)
        .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// A connection to an echo server.
#[derive(Debug)]
pub struct EchoConnection(TcpStream);

impl EchoConnection {
    /// The command that runs an echo server on port 80 in the busybox image.
    pub const SERVER: &str = "nc -ll -p 80 -e cat";

    /// Connects from a namespace, retrying until the server is reachable.
    #[must_use]
    pub fn open(namespace: &Path, server: SocketAddr) -> Self {
        let opened = || in_netns(namespace, || connect(server)).map_err(|error| error.to_string());
        let mut echo = Self(wait_for("the echo server is reachable", RESPONSE_TIMEOUT * 8, opened));
        echo.assert_alive();
        echo
    }

    /// Panics unless the server echoes a byte.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        let outcome = self.0.write_all(b"?").and_then(|()| self.0.read_exact(&mut [0]));
        assert!(outcome.is_ok(), "{self:?} is broken: {outcome:?}");
    }
}

/// Resolves a name to IPv4 addresses with the embedded DNS server of the calling thread's namespace.
///
/// # Errors
/// Fails with the DNS response code, or with the reason that there was no response.
pub fn resolve(name: &str) -> Result<BTreeSet<IpAddr>, String> {
    let exchange = || -> Result<Message, Box<dyn std::error::Error>> {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(format!("{name}."))?, RecordType::A));
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT * 2))?;
        socket.connect("127.0.0.11:53")?;
        socket.send(&query.to_vec()?)?;
        let mut response = [0; 512];
        let length = socket.recv(&mut response)?;
        Ok(Message::from_vec(&response[..length])?)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    match response.metadata.response_code {
        ResponseCode::NoError => Ok(response
            .answers
            .iter()
            .filter_map(|record| record.data.ip_addr())
            .collect()),
        code => Err(format!("{code:?}")),
    }
}

/// Waits until `name` resolves in a namespace and returns port 80 of its first address.
#[must_use]
pub fn resolve_server(namespace: &Path, name: &str) -> SocketAddr {
    let first = || {
        in_netns(namespace, || resolve(name))?
            .pop_first()
            .ok_or_else(|| "no address".to_owned())
    };
    SocketAddr::new(wait_for(&format!("{name} resolves"), RESPONSE_TIMEOUT * 8, first), 80)
}

fn connect(server: SocketAddr) -> io::Result<TcpStream> {
    let connection = TcpStream::connect_timeout(&server, RESPONSE_TIMEOUT)?;
    connection.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(connection)
}
