//! Forwards queries to upstream servers. A container's own servers are queried from its namespace, and the host's from
//! the host.
//!
//! A container gives the resolver only as much time as the host gives one server, so the servers cannot be tried one
//! timeout after the other. The next one is queried after a fraction of the timeout, while the earlier ones may still
//! respond.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_spawn::boxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::answer::{HEADER, Transport, is_answer_to, is_nxdomain, is_server_failure};
use super::limits::{
    MESSAGE_BYTES, NEGATIVE_AGE, NEGATIVES, RESOLV_CONF_AGE, UPSTREAM_DEMOTION, UPSTREAM_FAILURES_MAX,
    UPSTREAM_STAGGER, UPSTREAMS,
};
use super::resolv_conf::{Options, PORT, ResolvConf};
use super::sockets::ResolverSockets;

/// The forwarding state that all containers share.
#[derive(Debug)]
pub(super) struct Upstream {
    resolv_conf: PathBuf,
    /// The daemon's servers, which replace those in `resolv_conf`.
    configured: Vec<SocketAddr>,
    /// The contents of `resolv_conf`, and when they were read.
    host: Mutex<Option<(Instant, ResolvConf)>>,
    /// Recent NXDOMAIN responses.
    negative_cache: Mutex<NegativeCache>,
    /// Counts queries, for the `rotate` option.
    rotation: AtomicUsize,
}

/// The servers that have timed out for one container.
#[derive(Debug, Clone, Default)]
pub(super) struct UpstreamFailures(Arc<Mutex<HashMap<SocketAddr, Timeouts>>>);

/// The consecutive timeouts of one server.
#[derive(Debug)]
struct Timeouts {
    count: u32,
    last_at: Instant,
}

/// The upstream servers to use for a container.
#[derive(Debug)]
pub(super) enum Servers {
    Host,
    /// The container's own servers, and its sockets, in whose namespace the servers are queried.
    Own(Vec<IpAddr>, Arc<ResolverSockets>),
}

/// NXDOMAIN responses with their time, keyed by server and question, because another server may know the name.
type NegativeCache = HashMap<(SocketAddr, Vec<u8>), (Instant, Vec<u8>)>;

/// The NXDOMAIN response of the most preferred server so far.
struct Nxdomain {
    /// The server's position in the order of preference. Zero is the most preferred.
    rank: usize,
    response: Vec<u8>,
}

/// One query to one server.
#[derive(Debug)]
struct Exchange {
    server: SocketAddr,
    /// `None` for the host's namespace.
    container: Option<Arc<ResolverSockets>>,
    query: Vec<u8>,
    transport: Transport,
    options: Options,
    failures: UpstreamFailures,
}

impl Upstream {
    /// Containers without servers of their own use `configured` or, if it is empty, those in `resolv_conf`.
    pub(super) fn new(resolv_conf: PathBuf, configured: Vec<SocketAddr>) -> Self {
        Self {
            resolv_conf,
            configured,
            host: Mutex::default(),
            negative_cache: Mutex::default(),
            rotation: AtomicUsize::default(),
        }
    }

    /// Returns the best response, or `None` if no server replied. It may be too large for `transport`.
    pub(super) async fn forward(
        &self,
        query: &[u8],
        servers: Servers,
        failures: &UpstreamFailures,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let ResolvConf {
            servers: host_servers,
            options,
        } = self.host_configuration();
        let (mut servers, container) = match servers {
            Servers::Host if self.configured.is_empty() => (host_servers, None),
            Servers::Host => (self.configured.clone(), None),
            Servers::Own(addresses, sockets) => (
                addresses.into_iter().map(|ip| SocketAddr::new(ip, PORT)).collect(),
                Some(sockets),
            ),
        };
        servers.truncate(UPSTREAMS);
        if options.rotate {
            let query_number = self.rotation.fetch_add(1, Ordering::Relaxed);
            if servers.is_empty() {
                return None;
            }
            let first = query_number % servers.len();
            servers.rotate_left(first);
        }
        let exchange = |server: SocketAddr| Exchange {
            server,
            // A loopback server is always the host's, even if the container configured it.
            container: if server.ip().is_loopback() {
                None
            } else {
                container.clone()
            },
            query: query.to_vec(),
            transport: if options.tcp_only { Transport::Tcp } else { transport },
            options,
            failures: failures.clone(),
        };
        let exchanges = failures.ordered(servers).into_iter().map(exchange).collect();
        self.race(exchanges, options).await
    }

    /// Queries the servers in order, each a little after the previous one, and returns the first response that has the
    /// name.
    ///
    /// NXDOMAIN is returned only when all earlier servers have failed or the client is about to give up, because an
    /// earlier server may know private names. SERVFAIL and REFUSED are returned only if no server does better.
    async fn race(&self, exchanges: Vec<Exchange>, options: Options) -> Option<Vec<u8>> {
        let stagger = options.timeout / UPSTREAM_STAGGER;
        let mut next_at = Instant::now();
        // Stop waiting for something better than NXDOMAIN shortly before the client's own timeout.
        let gives_up_at = Instant::now() + options.timeout - stagger;
        // A server's rank is its position in the order of preference.
        let mut queued = exchanges.into_iter().enumerate();
        let mut running = JoinSet::new();
        let mut unanswered = BTreeSet::new();
        let mut nxdomain: Option<Nxdomain> = None;
        let mut failure = None;
        let response = loop {
            if let Some(best) = &nxdomain {
                let awaits_earlier_server = unanswered.range(..best.rank).next().is_some();
                if !awaits_earlier_server || Instant::now() >= gives_up_at {
                    break nxdomain.map(|best| best.response);
                }
            }
            let may_start = nxdomain.is_none() && queued.len() > 0;
            let is_next_due = unanswered.is_empty() || Instant::now() >= next_at;
            if may_start
                && is_next_due
                && let Some((rank, exchange)) = queued.next()
            {
                match self.cached_nxdomain(exchange.server, &exchange.query) {
                    Some(response) => nxdomain = Some(Nxdomain { rank, response }),
                    None => {
                        unanswered.insert(rank);
                        running.spawn(boxed(async move { (rank, exchange.run().await, exchange) }));
                    }
                }
                next_at = Instant::now() + stagger;
                continue;
            }
            let wake_at = if may_start { next_at } else { gives_up_at };
            let finished = tokio::select! {
                finished = running.join_next() => finished,
                () = sleep_until(wake_at), if may_start || nxdomain.is_some() => continue,
            };
            // No exchange is left, so the best that remains is a failure response.
            let Some(Ok((rank, response, exchange))) = finished else {
                break failure;
            };
            unanswered.remove(&rank);
            match response {
                Some(response) if is_nxdomain(&response) => {
                    self.cache_nxdomain(exchange.server, &exchange.query, &response);
                    if nxdomain.as_ref().is_none_or(|best| rank < best.rank) {
                        nxdomain = Some(Nxdomain { rank, response });
                    }
                }
                Some(response) if is_server_failure(&response) => failure = Some(response),
                Some(response) => break Some(response),
                None => {}
            }
        };
        // The slower exchanges run until they time out, so that a dead server is noticed.
        running.detach_all();
        response
    }

    /// Returns the host's resolv.conf. The file is reread periodically, because it changes on laptops and routers.
    fn host_configuration(&self) -> ResolvConf {
        let mut host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((read, known)) = &*host
            && read.elapsed() < RESOLV_CONF_AGE
        {
            return known.clone();
        }
        let bytes = std::fs::read(&self.resolv_conf).unwrap_or_else(|error| {
            tracing::debug!(path = %self.resolv_conf.display(), %error, "failed to read the host's DNS servers");
            Vec::new()
        });
        let parsed = ResolvConf::parse(&String::from_utf8_lossy(&bytes));
        *host = Some((Instant::now(), parsed.clone()));
        parsed
    }

    fn cached_nxdomain(&self, server: SocketAddr, query: &[u8]) -> Option<Vec<u8>> {
        let cache = self.negative_cache.lock().unwrap_or_else(PoisonError::into_inner);
        let question = query.get(HEADER..)?;
        let (at, answer) = cache.get(&(server, question.to_vec()))?;
        let mut answer = answer.clone();
        // The first two bytes are the query's ID.
        answer.get_mut(..2)?.copy_from_slice(query.get(..2)?);
        (at.elapsed() < NEGATIVE_AGE).then_some(answer)
    }

    fn cache_nxdomain(&self, server: SocketAddr, query: &[u8], answer: &[u8]) {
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
    /// Returns the servers in their given order, with recently failing ones last, because each would delay every query.
    fn ordered(&self, mut servers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let timeouts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let is_dead = |seen: &Timeouts| seen.count >= UPSTREAM_FAILURES_MAX && now - seen.last_at < UPSTREAM_DEMOTION;
        servers.sort_by_key(|server| timeouts.get(server).is_some_and(is_dead));
        servers
    }

    fn record_timeout(&self, server: SocketAddr) {
        tracing::debug!(%server, "a DNS server timed out");
        let mut timeouts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        timeouts.retain(|other, seen| *other == server || seen.last_at.elapsed() < UPSTREAM_DEMOTION);
        let count = timeouts.get(&server).map_or(1, |seen| seen.count.saturating_add(1));
        let last_at = Instant::now();
        timeouts.insert(server, Timeouts { count, last_at });
    }

    fn clear(&self, server: SocketAddr) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
    }
}

impl Exchange {
    async fn run(&self) -> Option<Vec<u8>> {
        let outcome = match self.transport {
            Transport::Udp => self.over_udp().await,
            Transport::Tcp => match timeout(self.options.timeout * self.options.attempts, self.over_tcp()).await {
                Ok(outcome) => outcome,
                Err(elapsed) => {
                    self.failures.record_timeout(self.server);
                    Err(elapsed.into())
                }
            },
        };
        match &outcome {
            Ok(_) => self.failures.clear(self.server),
            Err(error) => tracing::debug!(server = %self.server, %error, "failed to query a DNS server"),
        }
        outcome.ok()
    }

    /// All attempts use one socket, so a late response to an earlier attempt still counts.
    async fn over_udp(&self) -> io::Result<Vec<u8>> {
        let any: IpAddr = if self.server.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        // A fresh source port for each query makes spoofed responses unlikely (RFC 5452).
        let socket = self.open(move || std::net::UdpSocket::bind((any, 0))).await?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(self.server).await?;
        for _ in 0..self.options.attempts {
            socket.send(&self.query).await?;
            match timeout(self.options.timeout, self.receive(&socket)).await {
                Ok(response) => return response,
                Err(_) => self.failures.record_timeout(self.server),
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    async fn receive(&self, socket: &UdpSocket) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; MESSAGE_BYTES];
        loop {
            let length = socket.recv(&mut buffer).await?;
            if is_answer_to(&self.query, &buffer[..length]) {
                return Ok(buffer[..length].to_vec());
            }
        }
    }

    async fn over_tcp(&self) -> io::Result<Vec<u8>> {
        let socket = match self.server {
            SocketAddr::V4(_) => self.open(TcpSocket::new_v4).await?,
            SocketAddr::V6(_) => self.open(TcpSocket::new_v6).await?,
        };
        let mut stream = socket.connect(self.server).await?;
        let length = u16::try_from(self.query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        stream
            .write_all(&[&length.to_be_bytes(), self.query.as_slice()].concat())
            .await?;
        let mut answer = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut answer).await?;
        if is_answer_to(&self.query, &answer) {
            Ok(answer)
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }

    /// Opens a socket in the namespace from which the server is queried.
    async fn open<T: Send + 'static>(&self, open: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        match self.container.clone() {
            Some(container) => container.within(open).await,
            None => open(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use hickory_proto::rr::RecordType;

    use super::super::answer::tests::query;
    use super::*;

    /// A name server that responds only when the test triggers it.
    pub(crate) struct NameServer(UdpSocket);

    /// A query that a [`NameServer`] has received, and its sender.
    pub(crate) struct Received(pub(crate) Vec<u8>, SocketAddr);

    impl NameServer {
        pub(crate) async fn start() -> Self {
            Self(UdpSocket::bind("127.0.0.1:0").await.unwrap())
        }

        pub(crate) fn address(&self) -> SocketAddr {
            self.0.local_addr().unwrap()
        }

        pub(crate) async fn receive(&self) -> Received {
            let mut buffer = [0; 512];
            let received = timeout(Duration::from_secs(20), self.0.recv_from(&mut buffer)).await;
            let (length, client) = received.expect("a query within 20 s").unwrap();
            Received(buffer[..length].to_vec(), client)
        }

        /// Responds with the query's question and this RCODE.
        pub(crate) async fn respond(&self, Received(mut message, client): Received, code: u8) {
            (message[2], message[3]) = (message[2] | 0x80, code);
            self.0.send_to(&message, client).await.unwrap();
        }
    }

    /// Forwards one query to the servers, and returns the response's RCODE.
    async fn forward(options: &str, servers: &[&NameServer]) -> Option<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("options {options}\n")).unwrap();
        let upstream = Upstream::new(
            file.path().to_owned(),
            servers.iter().map(|one| one.address()).collect(),
        );
        let query = query("example.test.", RecordType::A);
        let failures = UpstreamFailures::default();
        Some(
            upstream
                .forward(&query, Servers::Host, &failures, Transport::Udp)
                .await?[3],
        )
    }

    #[tokio::test]
    async fn a_response_that_arrives_after_the_first_timeout_counts() {
        let slow = NameServer::start().await;
        let serve = async {
            let first = slow.receive().await;
            let _repeated = slow.receive().await;
            slow.respond(first, 0).await;
        };
        let servers = [&slow];
        assert_eq!(
            tokio::join!(forward("timeout:1 attempts:5", &servers), serve).0,
            Some(0)
        );
    }

    #[tokio::test]
    async fn a_slow_first_server_overrules_the_second_ones_nxdomain() {
        let slow = NameServer::start().await;
        let public = NameServer::start().await;
        let serve = async {
            let first = slow.receive().await;
            public.respond(public.receive().await, 3).await;
            tokio::task::yield_now().await;
            slow.respond(first, 0).await;
        };
        let servers = [&slow, &public];
        assert_eq!(tokio::join!(forward("", &servers), serve).0, Some(0));
    }

    #[tokio::test]
    async fn silent_and_failing_servers_are_passed_over() {
        for code in [0, 3] {
            let [silent, failing, working] = [
                NameServer::start().await,
                NameServer::start().await,
                NameServer::start().await,
            ];
            let serve = async {
                failing.respond(failing.receive().await, 2).await;
                working.respond(working.receive().await, code).await;
            };
            let servers = [&silent, &failing, &working];
            assert_eq!(
                tokio::join!(forward("timeout:1 attempts:5", &servers), serve).0,
                Some(code)
            );
        }
    }

    #[test]
    fn a_failing_server_is_tried_last() {
        let failures = UpstreamFailures::default();
        let [first, second] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], PORT)));
        failures.record_timeout(first);
        assert_eq!(
            failures.ordered(vec![first, second]),
            [first, second],
            "one datagram may be lost"
        );
        (1..UPSTREAM_FAILURES_MAX).for_each(|_| failures.record_timeout(first));
        assert_eq!(failures.ordered(vec![first, second]), [second, first]);
    }

    #[test]
    fn nxdomain_is_cached_per_server_and_question() {
        let upstream = Upstream::new(PathBuf::from("/nonexistent"), Vec::new());
        let query = [&[0, 1][..], &[0; 10], b"question"].concat();
        let [server, other] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], PORT)));
        upstream.cache_nxdomain(server, &query, b"\0\x01answer");
        let again = [&[9, 9][..], &[0; 10], b"question"].concat();
        assert_eq!(
            upstream.cached_nxdomain(server, &again).as_deref(),
            Some(&b"\x09\x09answer"[..])
        );
        assert_eq!(
            upstream.cached_nxdomain(other, &again),
            None,
            "another server may know the name"
        );
        assert_eq!(upstream.cached_nxdomain(server, b"short"), None);
    }
}
