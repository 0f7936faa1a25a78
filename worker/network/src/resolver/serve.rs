//! The resolver's actor. It runs one task per container to serve that container's sockets.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwapOption;
use shoal_proto::model::NetworkId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use super::answer::{Transport, Verdict, answer, failure, is_nxdomain};
use super::limits::{
    ACCEPT_PAUSE, COMMANDS, CONNECTION_IDLE, CONNECTIONS_PER_CONTAINER, MESSAGE_BYTES, QUERIES_PER_CONTAINER,
};
use super::upstream::{Servers, Upstream, UpstreamFailures};
use super::zones::Zones;
use crate::{NetnsHandle, ResolverSockets};

/// The handle to the resolver. It is cheap to clone, and the resolver stops when the last one is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    commands: mpsc::Sender<Command>,
    shared: Arc<Shared>,
}

/// What one container is allowed to resolve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Scope {
    /// The container's networks, in lookup order.
    pub(crate) networks: Vec<NetworkId>,
    /// The container's own upstream servers. If empty, the host's are used.
    pub(crate) nameservers: Vec<IpAddr>,
    /// Whether the container has external connectivity, and may therefore resolve external names.
    pub(crate) has_egress: bool,
}

#[derive(Debug)]
enum Command {
    Attach(String, ResolverSockets, Scope),
    Detach(String),
}

#[derive(Debug)]
struct Shared {
    /// `None` until the records are known.
    zones: ArcSwapOption<Zones>,
    upstream: Upstream,
    /// Counts responses, to rotate the order of addresses.
    rotation: AtomicUsize,
}

impl Resolver {
    /// Starts the actor.
    pub(crate) fn spawn() -> Self {
        let (commands, inbox) = mpsc::channel(COMMANDS);
        let upstream = Upstream::new(PathBuf::from("/etc/resolv.conf"));
        let shared = Arc::new(Shared { zones: ArcSwapOption::empty(), upstream, rotation: AtomicUsize::new(0) });
        let server = Server { inbox, shared: Arc::clone(&shared), containers: HashMap::new(), serving: JoinSet::new() };
        tokio::spawn(server.run());
        Self { commands, shared }
    }

    /// Replaces the DNS records.
    pub(crate) fn set_zones(&self, zones: impl Into<Arc<Zones>>) {
        self.shared.zones.store(Some(zones.into()));
    }

    /// Starts serving a container, replacing any previous sockets for it.
    pub(crate) async fn attach(&self, container: &str, sockets: ResolverSockets, scope: Scope) {
        self.send_command(Command::Attach(container.to_owned(), sockets, scope)).await;
    }

    /// Stops serving a container.
    pub(crate) async fn detach(&self, container: &str) {
        self.send_command(Command::Detach(container.to_owned())).await;
    }

    async fn send_command(&self, command: Command) {
        if self.commands.send(command).await.is_err() {
            tracing::error!("the DNS resolver has stopped; containers cannot resolve names");
        }
    }
}

struct Server {
    inbox: mpsc::Receiver<Command>,
    shared: Arc<Shared>,
    containers: HashMap<String, AbortHandle>,
    serving: JoinSet<()>,
}

impl Server {
    async fn run(mut self) {
        loop {
            tokio::select! {
                command = self.inbox.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return,
                },
                Some(_finished) = self.serving.join_next() => {}
            }
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Attach(container, sockets, scope) => {
                let ResolverSockets { udp, tcp, netns, .. } = sockets;
                let opened = UdpSocket::from_std(udp).and_then(|udp| Ok((Arc::new(udp), TcpListener::from_std(tcp)?)));
                let (udp, tcp) = match opened {
                    Ok(sockets) => sockets,
                    Err(error) => {
                        tracing::error!(container, %error, "failed to serve the container's DNS sockets; it cannot resolve names");
                        return;
                    }
                };
                let lookup = Arc::new(ContainerLookup {
                    failures: UpstreamFailures::default(),
                    shared: Arc::clone(&self.shared),
                    scope,
                    netns,
                });
                let served = self.serving.spawn(Container { udp, tcp, lookup, work: JoinSet::new() }.run());
                if let Some(before) = self.containers.insert(container, served) {
                    before.abort();
                }
            }
            Command::Detach(container) => {
                if let Some(served) = self.containers.remove(&container) {
                    served.abort();
                }
            }
        }
    }
}

/// Resolves the queries of one container.
struct ContainerLookup {
    shared: Arc<Shared>,
    scope: Scope,
    /// The namespace from which the container's own servers are queried, because they may be reachable only on its
    /// networks.
    netns: NetnsHandle,
    failures: UpstreamFailures,
}

impl ContainerLookup {
    /// Answers from the local records.
    fn resolve_local(&self, query: &[u8], transport: Transport) -> Verdict {
        let shift = self.shared.rotation.fetch_add(1, Ordering::Relaxed);
        let zones = self.shared.zones.load();
        match answer(query, zones.as_deref(), &self.scope.networks, transport, shift) {
            Verdict::Forward if !self.scope.has_egress && self.scope.nameservers.is_empty() => {
                failure(query, transport)
            }
            verdict => verdict,
        }
    }

    /// If `server` is a virtual IP, returns its backends in rotating order, because virtual IPs are translated only for
    /// containers. Otherwise returns `server` itself.
    fn server_addresses(&self, server: IpAddr) -> Vec<IpAddr> {
        let zones = self.shared.zones.load();
        let mut tasks =
            zones.as_ref().map(|zones| zones.vip_backends(&self.scope.networks, server)).unwrap_or_default();
        let Some(offset) = self.shared.rotation.load(Ordering::Relaxed).checked_rem(tasks.len()) else {
            return vec![server];
        };
        tasks.rotate_left(offset);
        tasks
    }

    /// Forwards a query to the upstream servers.
    async fn forward(&self, query: &[u8], transport: Transport) -> Verdict {
        let servers = match self.scope.nameservers.as_slice() {
            [] => Servers::Host,
            own => {
                // A loopback server is the host's, and would give an isolated container a channel to the outside.
                let allowed = own.iter().filter(|server| self.scope.has_egress || !server.is_loopback());
                Servers::Own(allowed.flat_map(|server| self.server_addresses(*server)).collect(), &self.netns)
            }
        };
        // Until the records of its networks are known, an upstream NXDOMAIN may be wrong for a local name.
        let is_known = self.shared.zones.load().as_ref().is_some_and(|zones| !zones.any_pending(&self.scope.networks));
        let answered = self
            .shared
            .upstream
            .forward(query, servers, &self.failures, transport)
            .await
            .filter(|response| is_known || !is_nxdomain(response));
        answered.map_or_else(|| failure(query, transport), Verdict::Answer)
    }
}

/// The DNS server of one container.
struct Container {
    udp: Arc<UdpSocket>,
    tcp: TcpListener,
    lookup: Arc<ContainerLookup>,
    /// Forwarded queries in flight, and TCP connections.
    work: JoinSet<()>,
}

impl Container {
    async fn run(mut self) {
        let mut buffer = vec![0; MESSAGE_BYTES];
        // While accepting is paused, the time at which it resumes.
        let mut resume: Option<Instant> = None;
        loop {
            tokio::select! {
                received = self.udp.recv_from(&mut buffer) => match received {
                    Ok((length, client)) => self.handle_datagram(&buffer[..length], client).await,
                    // An ICMP error for a client port that has since closed shows up on this socket.
                    Err(error) => tracing::trace!(%error, "failed to receive a DNS query"),
                },
                accepted = self.tcp.accept(), if resume.is_none() => match accepted {
                    Ok((stream, _)) => self.connect(stream),
                    Err(error) => {
                        tracing::debug!(%error, "failed to accept a DNS connection");
                        resume = Some(Instant::now() + ACCEPT_PAUSE);
                    }
                },
                () = sleep_until(resume.unwrap_or_else(Instant::now)), if resume.is_some() => resume = None,
                Some(_done) = self.work.join_next() => {}
            }
        }
    }

    async fn handle_datagram(&mut self, query: &[u8], client: SocketAddr) {
        match self.lookup.resolve_local(query, Transport::Udp) {
            Verdict::Answer(bytes) => send(&self.udp, &bytes, client).await,
            Verdict::Drop => {}
            Verdict::Forward if self.work.len() >= QUERIES_PER_CONTAINER => {}
            Verdict::Forward => {
                let (udp, lookup, query) = (Arc::clone(&self.udp), Arc::clone(&self.lookup), query.to_vec());
                self.work.spawn(async move {
                    if let Verdict::Answer(bytes) = lookup.forward(&query, Transport::Udp).await {
                        send(&udp, &bytes, client).await;
                    }
                });
            }
        }
    }

    fn connect(&mut self, stream: TcpStream) {
        if self.work.len() >= QUERIES_PER_CONTAINER.min(CONNECTIONS_PER_CONTAINER) {
            return;
        }
        let lookup = Arc::clone(&self.lookup);
        self.work.spawn(async move {
            if let Err(error) = serve_connection(stream, &lookup).await {
                tracing::trace!(%error, "a DNS connection failed");
            }
        });
    }
}

/// Answers a connection's queries in order until it closes or times out.
async fn serve_connection(mut stream: TcpStream, lookup: &ContainerLookup) -> io::Result<()> {
    loop {
        let Ok(length) = timeout(CONNECTION_IDLE, stream.read_u16()).await else { return Ok(()) };
        let mut query = vec![0; usize::from(length?)];
        timeout(CONNECTION_IDLE, stream.read_exact(&mut query)).await??;
        let verdict = match lookup.resolve_local(&query, Transport::Tcp) {
            Verdict::Forward => lookup.forward(&query, Transport::Tcp).await,
            verdict => verdict,
        };
        let Verdict::Answer(bytes) = verdict else { return Ok(()) };
        let length = u16::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        timeout(CONNECTION_IDLE, stream.write_all(&[&length.to_be_bytes(), bytes.as_slice()].concat())).await??;
    }
}

async fn send(udp: &UdpSocket, bytes: &[u8], client: SocketAddr) {
    if let Err(error) = udp.send_to(bytes, client).await {
        tracing::trace!(%client, %error, "failed to send a DNS response");
    }
}
