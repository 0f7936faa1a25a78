//! Servers outside: the container's own, asked from its network, else the host's, from the host's; one after the other.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use super::answer::{Way, denies, gives_up, is_answer_to};
use super::limits::{
    MESSAGE_BYTES, NEGATIVE_AGE, NEGATIVES, RESOLV_CONF_AGE, SILENCE_AGE, SILENCES, UPSTREAM_TIMEOUT, UPSTREAMS,
};
use crate::NamespaceDoor;

/// All that is shared between containers when others are asked.
#[derive(Debug)]
pub(super) struct Upstream {
    resolv_conf: PathBuf,
    host: Mutex<Option<(Instant, Vec<IpAddr>)>>,
    /// Questions that a server denied lately, with its answer.
    denied: Mutex<Denials>,
}

/// When servers last failed to answer one container, and how often in a row.
#[derive(Debug, Default)]
pub(super) struct Silences(Mutex<HashMap<IpAddr, (Instant, u32)>>);

/// Whom a container asks.
#[derive(Debug)]
pub(super) enum Servers<'a> {
    OfHost,
    /// Its own, and the way to where they are asked from.
    Own(Vec<IpAddr>, &'a NamespaceDoor),
}

/// When a server denied a question, and how: another may know what it does not.
type Denials = HashMap<(IpAddr, Vec<u8>), (Instant, Vec<u8>)>;

/// Number and flags stand before the question.
const HEADER: usize = 12;
const PORT: u16 = 53;

impl Upstream {
    /// Asks those that this file names when a container has none of its own.
    pub(super) fn new(resolv_conf: PathBuf) -> Self {
        Self { resolv_conf, host: Mutex::default(), denied: Mutex::default() }
    }

    /// What the first server says that does not give up; the last word of those who do when all do.
    pub(super) async fn ask(
        &self,
        query: &[u8],
        servers: Servers<'_>,
        silences: &Silences,
        way: Way,
    ) -> Option<Vec<u8>> {
        let (servers, door) = match servers {
            Servers::OfHost => (self.host_servers(), None),
            Servers::Own(servers, door) => (servers, Some(door)),
        };
        let mut last = None;
        for server in silences.in_turn(servers) {
            if let Some(known) = self.denied_lately(server, query) {
                return Some(known);
            }
            // A server on loopback is the host's, whoever names it.
            let door = door.filter(|_| !server.is_loopback());
            let asked = match way {
                Way::Datagram => timeout(UPSTREAM_TIMEOUT, by_datagram(server, door, query)).await,
                Way::Connection => timeout(UPSTREAM_TIMEOUT, by_connection(server, door, query)).await,
            };
            match asked {
                Ok(Ok(answer)) if gives_up(&answer) => last = Some(answer),
                Ok(Ok(answer)) => {
                    silences.end(server);
                    if denies(&answer) {
                        self.note_denied(server, query, &answer);
                    }
                    return Some(answer);
                }
                Ok(Err(error)) => tracing::debug!(%server, %error, "a name server was not reached"),
                Err(_) => silences.note(server),
            }
        }
        last
    }

    /// The host's servers, read again now and then: networks of laptops and routers change them.
    fn host_servers(&self) -> Vec<IpAddr> {
        let mut host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((read, servers)) = &*host
            && read.elapsed() < RESOLV_CONF_AGE
        {
            return servers.clone();
        }
        let text = std::fs::read_to_string(&self.resolv_conf).unwrap_or_else(|error| {
            tracing::debug!(path = %self.resolv_conf.display(), %error, "the host names no name servers");
            String::new()
        });
        let servers = servers_in(&text);
        *host = Some((Instant::now(), servers.clone()));
        servers
    }

    fn denied_lately(&self, server: IpAddr, query: &[u8]) -> Option<Vec<u8>> {
        let denied = self.denied.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, answer) = denied.get(&(server, query.get(HEADER..)?.to_vec()))?;
        let mut answer = answer.clone();
        answer.get_mut(..2)?.copy_from_slice(query.get(..2)?);
        (at.elapsed() < NEGATIVE_AGE).then_some(answer)
    }

    fn note_denied(&self, server: IpAddr, query: &[u8], answer: &[u8]) {
        let Some(question) = query.get(HEADER..) else { return };
        let mut denied = self.denied.lock().unwrap_or_else(PoisonError::into_inner);
        if denied.len() >= NEGATIVES {
            denied.retain(|_, (at, _)| at.elapsed() < NEGATIVE_AGE);
        }
        if denied.len() < NEGATIVES {
            denied.insert((server, question.to_vec()), (Instant::now(), answer.to_vec()));
        }
    }
}

impl Silences {
    /// In their order, but those last that were silent of late: each would cost every question its time limit.
    fn in_turn(&self, mut servers: Vec<IpAddr>) -> Vec<IpAddr> {
        let silent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        servers.truncate(UPSTREAMS);
        let is_dead = |(at, times): &(Instant, u32)| *times >= SILENCES && now - *at < SILENCE_AGE;
        servers.sort_by_key(|server| silent.get(server).is_some_and(is_dead));
        servers
    }

    fn note(&self, server: IpAddr) {
        tracing::debug!(%server, "a name server did not answer in time");
        let mut silent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        silent.retain(|other, (at, _)| *other == server || at.elapsed() < SILENCE_AGE);
        let times = silent.get(&server).map_or(1, |(_, times)| times.saturating_add(1));
        silent.insert(server, (Instant::now(), times));
    }

    fn end(&self, server: IpAddr) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
    }
}

async fn by_datagram(server: IpAddr, door: Option<&NamespaceDoor>, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = match server {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    // A port of its own for each query makes forged answers unlikely (RFC 5452).
    let open = move || {
        let socket = std::net::UdpSocket::bind(any)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    let socket = UdpSocket::from_std(open_by(door, open).await?)?;
    socket.connect((server, PORT)).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; MESSAGE_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if is_answer_to(query, &buffer[..length]) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

/// Opens a socket behind a door, or on the host.
async fn open_by<T: Send + 'static>(
    door: Option<&NamespaceDoor>,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match door {
        Some(door) => door.within(open).await,
        None => open(),
    }
}

async fn by_connection(server: IpAddr, door: Option<&NamespaceDoor>, query: &[u8]) -> io::Result<Vec<u8>> {
    let open = move || if server.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let mut stream = open_by(door, open).await?.connect((server, PORT).into()).await?;
    let length = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    if is_answer_to(query, &answer) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// The name servers that a resolv.conf(5) names; zones of addresses are left out.
fn servers_in(text: &str) -> Vec<IpAddr> {
    let of_line = |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse().ok();
    text.lines().filter_map(of_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_from_their_lines() {
        let text = "# nameserver 1.1.1.1\nnameserver 127.0.0.53\n nameserver\t::1\nnameserver fe80::1%eth0\nsearch a\n";
        let expected: Vec<IpAddr> = vec!["127.0.0.53".parse().unwrap(), "::1".parse().unwrap()];
        assert_eq!(servers_in(text), expected);
    }

    #[test]
    fn a_silent_server_is_asked_last() {
        let silences = Silences::default();
        let [first, second] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        silences.note(first);
        assert_eq!(silences.in_turn(vec![first, second]), [first, second], "one datagram may be lost");
        (1..SILENCES).for_each(|_| silences.note(first));
        assert_eq!(silences.in_turn(vec![first, second]), [second, first]);
    }

    #[test]
    fn a_denial_is_remembered_for_the_same_question() {
        let upstream = Upstream::new(PathBuf::from("/nonexistent"));
        let query = [&[0, 1][..], &[0; 10], b"question"].concat();
        let [server, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        upstream.note_denied(server, &query, b"\0\x01answer");
        let again = [&[9, 9][..], &[0; 10], b"question"].concat();
        assert_eq!(upstream.denied_lately(server, &again).as_deref(), Some(&b"\x09\x09answer"[..]));
        assert_eq!(upstream.denied_lately(other, &again), None, "it may know");
        assert_eq!(upstream.denied_lately(server, b"short"), None);
    }
}
