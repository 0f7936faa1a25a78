//! Clients of services: one who calls again and again, a connection that stands, a question to a container's resolver.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use crate::{wait_for, within};

/// For one answer, on a machine that has much else to do.
const PATIENCE: Duration = Duration::from_secs(5);

/// Somebody who asks web servers, each time by a new connection.
#[derive(Debug)]
pub struct Caller {
    /// It calls until this is dropped.
    going: SyncSender<()>,
    calling: JoinHandle<Vec<Call>>,
}

/// One request.
#[derive(Debug)]
pub struct Call {
    /// Before its connection was opened.
    pub began: Instant,
    /// Who was asked.
    pub to: SocketAddr,
    /// The body.
    pub answer: io::Result<String>,
}

impl Caller {
    /// Calls one address after the other from a namespace, so often a second where the answers let it.
    #[must_use]
    pub fn start(namespace: PathBuf, addresses: Vec<SocketAddr>, a_second: u32) -> Self {
        let (going, ended) = sync_channel(0);
        let call = move || {
            let (mut calls, mut due) = (Vec::new(), Instant::now());
            for to in addresses.into_iter().cycle() {
                due += Duration::from_secs(1) / a_second;
                if ended.recv_timeout(due.saturating_duration_since(Instant::now())) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                calls.push(Call { began: Instant::now(), to, answer: answer_of(to) });
            }
            calls
        };
        Self { going, calling: std::thread::spawn(move || within(&namespace, call)) }
    }

    /// All calls.
    ///
    /// # Panics
    /// When its namespace could not be entered.
    #[must_use]
    pub fn finish(self) -> Vec<Call> {
        drop(self.going);
        self.calling.join().expect("the caller has called")
    }

    /// How many calls there were.
    ///
    /// # Panics
    /// When there was none, or one failed.
    #[track_caller]
    pub fn finish_well(self) -> usize {
        let calls = self.finish();
        let failed: Vec<&Call> = calls.iter().filter(|call| call.answer.is_err()).collect();
        let first = &failed[..failed.len().min(5)];
        assert!(failed.is_empty() && !calls.is_empty(), "{} of {} calls failed: {first:?}", failed.len(), calls.len());
        calls.len()
    }
}

/// The body of a web server's answer, asked from the calling thread's namespace.
///
/// # Errors
/// When there is none, or half of one.
pub fn answer_of(server: SocketAddr) -> io::Result<String> {
    let mut connection = connect(server)?;
    connection.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    let body = answer.split_once("\r\n\r\n").and_then(|(_, body)| body.strip_suffix('\n'));
    body.map(str::to_owned).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// A connection to a server that sends back what comes.
#[derive(Debug)]
pub struct Echo(TcpStream);

impl Echo {
    /// The command of such a server at port 80, in the image with a shell.
    pub const SERVER: &str = "nc -ll -p 80 -e cat";

    /// Opens it from a namespace, once the server is there.
    #[must_use]
    pub fn open(namespace: &Path, server: SocketAddr) -> Self {
        let opened = || within(namespace, || connect(server)).map_err(|error| error.to_string());
        let mut echo = Self(wait_for("the server is reached", PATIENCE * 8, opened));
        echo.assert_stands();
        echo
    }

    /// # Panics
    /// When a byte does not come back.
    #[track_caller]
    pub fn assert_stands(&mut self) {
        let outcome = self.0.write_all(b"?").and_then(|()| self.0.read_exact(&mut [0]));
        assert!(outcome.is_ok(), "{self:?} is cut: {outcome:?}");
    }
}

/// The IPv4 addresses of a name, by the resolver of the calling thread's namespace.
///
/// # Errors
/// The answer's code, or why there was none.
pub fn resolve(name: &str) -> Result<BTreeSet<IpAddr>, String> {
    let ask = || -> Result<Message, Box<dyn std::error::Error>> {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(format!("{name}."))?, RecordType::A));
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(PATIENCE * 2))?;
        socket.connect("127.0.0.11:53")?;
        socket.send(&query.to_vec()?)?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer)?;
        Ok(Message::from_vec(&answer[..length])?)
    };
    let answer = ask().map_err(|error| error.to_string())?;
    match answer.metadata.response_code {
        ResponseCode::NoError => Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect()),
        code => Err(format!("{code:?}")),
    }
}

/// Port 80 of what a name leads to in a namespace, once it is known there.
#[must_use]
pub fn server_named(namespace: &Path, name: &str) -> SocketAddr {
    let first = || within(namespace, || resolve(name))?.pop_first().ok_or_else(|| "no address".to_owned());
    SocketAddr::new(wait_for(&format!("{name} is known"), PATIENCE * 8, first), 80)
}

fn connect(server: SocketAddr) -> io::Result<TcpStream> {
    let connection = TcpStream::connect_timeout(&server, PATIENCE)?;
    connection.set_read_timeout(Some(PATIENCE))?;
    Ok(connection)
}
