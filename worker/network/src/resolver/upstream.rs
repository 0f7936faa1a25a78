//! Forwards queries to upstream servers, one after the other. A container's own servers are queried from its namespace,
//! and the host's from the host.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use super::answer::{Transport, is_answer_to, is_nxdomain, is_server_failure};
use super::limits::{
    MESSAGE_BYTES, NEGATIVE_AGE, NEGATIVES, RESOLV_CONF_AGE, UPSTREAM_DEMOTION, UPSTREAM_FAILURES_MAX,
    UPSTREAM_TIMEOUT, UPSTREAMS,
};
use crate::NetnsHandle;

/// The forwarding state that all containers share.
#[derive(Debug)]
pub(super) struct Upstream {
    resolv_conf: PathBuf,
    host: Mutex<Option<(Instant, Vec<IpAddr>)>>,
    /// Recent NXDOMAIN responses.
    negative_cache: Mutex<NegativeCache>,
}

/// For one container: each server's last timeout and its number of consecutive timeouts.
#[derive(Debug, Default)]
pub(super) struct UpstreamFailures(Mutex<HashMap<IpAddr, (Instant, u32)>>);

/// The upstream servers to use for a container.
#[derive(Debug)]
pub(super) enum Servers<'a> {
    Host,
    /// The container's own servers, and the namespace from which to query them.
    Own(Vec<IpAddr>, &'a NetnsHandle),
}

/// NXDOMAIN responses with their time, keyed by server and question, because another server may know the name.
type NegativeCache = HashMap<(IpAddr, Vec<u8>), (Instant, Vec<u8>)>;

/// The size of the DNS header, which precedes the question.
const HEADER: usize = 12;
const PORT: u16 = 53;

impl Upstream {
    /// Creates the state. `resolv_conf` lists the servers for containers that have none of their own.
    pub(super) fn new(resolv_conf: PathBuf) -> Self {
        Self { resolv_conf, host: Mutex::default(), negative_cache: Mutex::default() }
    }

    /// Returns the first response that is not SERVFAIL or REFUSED, or else the last response. Returns `None` if no
    /// server replied.
    pub(super) async fn forward(
        &self,
        query: &[u8],
        servers: Servers<'_>,
        failures: &UpstreamFailures,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let (servers, netns) = match servers {
            Servers::Host => (self.host_servers(), None),
            Servers::Own(servers, netns) => (servers, Some(netns)),
        };
        let mut last = None;
        for server in failures.ordered(servers) {
            if let Some(known) = self.cached_nxdomain(server, query) {
                return Some(known);
            }
            // A loopback server is always the host's, even if the container configured it.
            let netns = netns.filter(|_| !server.is_loopback());
            let result = match transport {
                Transport::Udp => timeout(UPSTREAM_TIMEOUT, query_udp(server, netns, query)).await,
                Transport::Tcp => timeout(UPSTREAM_TIMEOUT, query_tcp(server, netns, query)).await,
            };
            match result {
                Ok(Ok(answer)) if is_server_failure(&answer) => last = Some(answer),
                Ok(Ok(answer)) => {
                    failures.clear(server);
                    if is_nxdomain(&answer) {
                        self.cache_nxdomain(server, query, &answer);
                    }
                    return Some(answer);
                }
                Ok(Err(error)) => tracing::debug!(%server, %error, "failed to reach a DNS server"),
                Err(_) => failures.record_timeout(server),
            }
        }
        last
    }

    /// Returns the host's servers. The file is reread periodically, because it changes on laptops and routers.
    fn host_servers(&self) -> Vec<IpAddr> {
        let mut host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((read, servers)) = &*host
            && read.elapsed() < RESOLV_CONF_AGE
        {
            return servers.clone();
        }
        let text = std::fs::read_to_string(&self.resolv_conf).unwrap_or_else(|error| {
            tracing::debug!(path = %self.resolv_conf.display(), %error, "failed to read the host's DNS servers");
            String::new()
        });
        let servers = servers_in(&text);
        *host = Some((Instant::now(), servers.clone()));
        servers
    }

    fn cached_nxdomain(&self, server: IpAddr, query: &[u8]) -> Option<Vec<u8>> {
        let cache = self.negative_cache.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, answer) = cache.get(&(server, query.get(HEADER..)?.to_vec()))?;
        let mut answer = answer.clone();
        answer.get_mut(..2)?.copy_from_slice(query.get(..2)?);
        (at.elapsed() < NEGATIVE_AGE).then_some(answer)
    }

    fn cache_nxdomain(&self, server: IpAddr, query: &[u8], answer: &[u8]) {
        let Some(question) = query.get(HEADER..) else { return };
        let mut cache = self.negative_cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= NEGATIVES {
            cache.retain(|_, (at, _)| at.elapsed() < NEGATIVE_AGE);
        }
        if cache.len() < NEGATIVES {
            cache.insert((server, question.to_vec()), (Instant::now(), answer.to_vec()));
        }
    }
}

impl UpstreamFailures {
    /// Returns the servers in their configured order, with recently failing ones last, because each would delay every
    /// query by its timeout.
    fn ordered(&self, mut servers: Vec<IpAddr>) -> Vec<IpAddr> {
        let timeouts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        servers.truncate(UPSTREAMS);
        let is_dead = |(at, times): &(Instant, u32)| *times >= UPSTREAM_FAILURES_MAX && now - *at < UPSTREAM_DEMOTION;
        servers.sort_by_key(|server| timeouts.get(server).is_some_and(is_dead));
        servers
    }

    fn record_timeout(&self, server: IpAddr) {
        tracing::debug!(%server, "a DNS server timed out");
        let mut timeouts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        timeouts.retain(|other, (at, _)| *other == server || at.elapsed() < UPSTREAM_DEMOTION);
        let times = timeouts.get(&server).map_or(1, |(_, times)| times.saturating_add(1));
        timeouts.insert(server, (Instant::now(), times));
    }

    fn clear(&self, server: IpAddr) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
    }
}

async fn query_udp(server: IpAddr, netns: Option<&NetnsHandle>, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = match server {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    // A fresh source port for each query makes spoofed responses unlikely (RFC 5452).
    let open = move || {
        let socket = std::net::UdpSocket::bind(any)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    let socket = UdpSocket::from_std(open_in(netns, open).await?)?;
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

/// Opens a socket in `netns`, or on the host if it is `None`.
async fn open_in<T: Send + 'static>(
    netns: Option<&NetnsHandle>,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match netns {
        Some(netns) => netns.within(open).await,
        None => open(),
    }
}

async fn query_tcp(server: IpAddr, netns: Option<&NetnsHandle>, query: &[u8]) -> io::Result<Vec<u8>> {
    let open = move || if server.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let mut stream = open_in(netns, open).await?.connect((server, PORT).into()).await?;
    let length = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    if is_answer_to(query, &answer) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Parses the name servers from a resolv.conf(5). Addresses with a zone ID are skipped.
fn servers_in(text: &str) -> Vec<IpAddr> {
    let parse_line = |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse().ok();
    text.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nameserver_lines() {
        let text = "# nameserver 1.1.1.1\nnameserver 127.0.0.53\n nameserver\t::1\nnameserver fe80::1%eth0\nsearch a\n";
        let expected: Vec<IpAddr> = vec!["127.0.0.53".parse().unwrap(), "::1".parse().unwrap()];
        assert_eq!(servers_in(text), expected);
    }

    #[test]
    fn a_failing_server_is_tried_last() {
        let failures = UpstreamFailures::default();
        let [first, second] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        failures.record_timeout(first);
        assert_eq!(failures.ordered(vec![first, second]), [first, second], "one datagram may be lost");
        (1..UPSTREAM_FAILURES_MAX).for_each(|_| failures.record_timeout(first));
        assert_eq!(failures.ordered(vec![first, second]), [second, first]);
    }

    #[test]
    fn nxdomain_is_cached_per_server_and_question() {
        let upstream = Upstream::new(PathBuf::from("/nonexistent"));
        let query = [&[0, 1][..], &[0; 10], b"question"].concat();
        let [server, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        upstream.cache_nxdomain(server, &query, b"\0\x01answer");
        let again = [&[9, 9][..], &[0; 10], b"question"].concat();
        assert_eq!(upstream.cached_nxdomain(server, &again).as_deref(), Some(&b"\x09\x09answer"[..]));
        assert_eq!(upstream.cached_nxdomain(other, &again), None, "another server may know the name");
        assert_eq!(upstream.cached_nxdomain(server, b"short"), None);
    }
}
