//! Runs the containers' embedded DNS server. An actor starts one Tokio task per container, which reads queries from
//! that container's sockets. `answer` resolves the names of services and containers, and `upstream` forwards the rest.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use shoal_proto::model::NetworkId;
use shoal_spawn::boxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use super::answer::{Asker, Transport, Verdict, answer, failure, is_nxdomain, relay, search_queries, search_result};
use super::limits::{
    ACCEPT_PAUSE, COMMANDS, CONNECTION_IDLE, CONNECTIONS_PER_CONTAINER, QUERIES_PER_CONTAINER, QUERY_BYTES,
    RECORDS_WAIT,
};
use super::resolv_conf::PORT;
use super::sockets::ResolverSockets;
use super::upstream::{Servers, Upstream, UpstreamFailures};
use super::zones::{AskingTask, LinkAlias, LocalNames, Zones};

/// The handle to the resolver. It is cheap to clone, and the resolver stops when the last one is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    commands: mpsc::Sender<Command>,
    state: Arc<ResolverState>,
}

/// What one container is allowed to resolve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Scope {
    /// The container's networks, in lookup order.
    pub(crate) networks: Vec<NetworkId>,
    /// The aliases of the container's legacy links, which take precedence over the networks' names.
    pub(crate) links: Vec<LinkAlias>,
    /// `None` for a standalone container.
    pub(crate) task: Option<AskingTask>,
    /// The container's own upstream servers. If empty, the host's are used.
    pub(crate) nameservers: Vec<IpAddr>,
    /// Whether the container has external connectivity, and may therefore resolve external names.
    pub(crate) has_egress: bool,
}

#[derive(Debug)]
enum Command {
    Attach(String, Arc<ResolverSockets>, Box<Scope>),
    Detach(String),
}

/// What the handle and all containers' lookups share.
#[derive(Debug)]
struct ResolverState {
    zones: watch::Sender<Zones>,
    upstream: Upstream,
    /// Counts responses, to rotate the order of addresses.
    rotation: AtomicUsize,
}

impl Resolver {
    /// Starts the actor. `nameservers`, unless it is empty, replaces the servers in the host's resolv.conf.
    pub(crate) fn spawn(nameservers: Vec<IpAddr>) -> Self {
        let configured = nameservers
            .into_iter()
            .map(|server| SocketAddr::new(server, PORT))
            .collect();
        Self::with_upstream(Upstream::new(PathBuf::from("/etc/resolv.conf"), configured))
    }

    fn with_upstream(upstream: Upstream) -> Self {
        let (commands, inbox) = mpsc::channel(COMMANDS);
        let mut zones = Zones::default();
        zones.set_swarm(None);
        let state = Arc::new(ResolverState {
            zones: watch::Sender::new(zones),
            upstream,
            rotation: AtomicUsize::new(0),
        });
        let actor = ResolverActor {
            inbox,
            state: Arc::clone(&state),
            containers: HashMap::new(),
            serving: JoinSet::new(),
        };
        shoal_spawn::spawn(actor.run());
        Self { commands, state }
    }

    /// Replaces the records of the swarm's networks. `None` means that they are not known yet.
    pub(crate) fn set_swarm_zones(&self, swarm: Option<Zones>) {
        self.state.zones.send_modify(|zones| zones.set_swarm(swarm));
    }

    /// Replaces a standalone container's records on local networks.
    pub(crate) fn set_local_names(&self, container: &str, names: Vec<LocalNames>) {
        self.state.zones.send_modify(|zones| zones.set_local(container, names));
    }

    /// Starts serving a container, replacing its previous scope.
    pub(crate) async fn attach(&self, container: &str, sockets: Arc<ResolverSockets>, scope: Scope) {
        self.send_command(Command::Attach(container.to_owned(), sockets, Box::new(scope)))
            .await;
    }

    /// Records that a task's container has a health check, until it is detached.
    pub(crate) fn note_health_check(&self, container: &str) {
        self.state.zones.send_modify(|zones| zones.note_health_check(container));
    }

    /// Stops serving a container.
    pub(crate) async fn detach(&self, container: &str) {
        self.state
            .zones
            .send_if_modified(|zones| zones.forget_health_check(container));
        self.send_command(Command::Detach(container.to_owned())).await;
    }

    async fn send_command(&self, command: Command) {
        if self.commands.send(command).await.is_err() {
            tracing::error!("the DNS resolver has stopped; containers cannot resolve names");
        }
    }
}

struct ResolverActor {
    inbox: mpsc::Receiver<Command>,
    state: Arc<ResolverState>,
    containers: HashMap<String, AbortHandle>,
    serving: JoinSet<()>,
}

impl ResolverActor {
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
                let (udp, tcp) = match async_sockets(&sockets) {
                    Ok(sockets) => sockets,
                    Err(error) => {
                        tracing::error!(container, %error, "failed to serve the container's DNS sockets; it cannot resolve names");
                        return;
                    }
                };
                let lookup = Arc::new(ContainerLookup {
                    failures: UpstreamFailures::default(),
                    state: Arc::clone(&self.state),
                    scope: *scope,
                    sockets,
                });
                let server = ContainerServer {
                    udp,
                    tcp,
                    lookup,
                    queries: JoinSet::new(),
                    connections: JoinSet::new(),
                };
                let served = self.serving.spawn(boxed(server.run()));
                if let Some(replaced) = self.containers.insert(container, served) {
                    replaced.abort();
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

/// Duplicates a container's sockets, and registers the copies with Tokio.
fn async_sockets(sockets: &ResolverSockets) -> io::Result<(Arc<UdpSocket>, TcpListener)> {
    let udp = UdpSocket::from_std(sockets.udp.try_clone()?)?;
    let tcp = TcpListener::from_std(sockets.tcp.try_clone()?)?;
    Ok((Arc::new(udp), tcp))
}

/// Resolves the queries of one container.
struct ContainerLookup {
    state: Arc<ResolverState>,
    scope: Scope,
    /// The container's own servers are queried from the sockets' namespace, because they may be reachable only on its
    /// networks.
    sockets: Arc<ResolverSockets>,
    failures: UpstreamFailures,
}

impl ContainerLookup {
    /// Answers from the local records.
    fn resolve_local(&self, query: &[u8], transport: Transport) -> Verdict {
        let shift = self.state.rotation.fetch_add(1, Ordering::Relaxed);
        let zones = self.state.zones.borrow();
        let asker = Asker {
            networks: &self.scope.networks,
            links: &self.scope.links,
            task: self.scope.task.as_ref(),
        };
        match answer(query, &zones, asker, transport, shift) {
            // A container without external connectivity may not use the host's servers.
            Verdict::Forward if !self.scope.has_egress && self.scope.nameservers.is_empty() => {
                failure(query, transport)
            }
            verdict => verdict,
        }
    }

    /// If `server` is a virtual IP, returns its backends in rotating order, because virtual IPs are translated only for
    /// containers. Otherwise returns `server` itself.
    fn server_addresses(&self, server: IpAddr) -> Vec<IpAddr> {
        let mut tasks = self.state.zones.borrow().vip_backends(&self.scope.networks, server);
        if tasks.is_empty() {
            return vec![server];
        }
        let offset = self.state.rotation.load(Ordering::Relaxed) % tasks.len();
        tasks.rotate_left(offset);
        tasks
    }

    /// Resolves a name that no container has. Like the host, it tries a name without a dot in the search domains first.
    async fn forward(&self, query: &[u8], transport: Transport) -> Verdict {
        // Until the records of its networks are known, an upstream NXDOMAIN may be wrong for a local name.
        let has_all_records = !self.state.zones.borrow().any_pending(&self.scope.networks);
        for searched in search_queries(query, &self.sockets.search_domains()) {
            let Some(response) = self.query_upstream(&searched, transport).await else {
                return failure(query, transport);
            };
            if let Some(found) = search_result(query, &response, transport) {
                return found;
            }
        }
        match self.query_upstream(query, transport).await {
            Some(response) if has_all_records || !is_nxdomain(&response) => relay(query, response, transport),
            _ => failure(query, transport),
        }
    }

    async fn query_upstream(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let servers = match self.scope.nameservers.as_slice() {
            [] => Servers::Host,
            nameservers => {
                // A loopback server is the host's, and would give an isolated container a channel to the outside.
                let allowed = nameservers
                    .iter()
                    .filter(|server| self.scope.has_egress || !server.is_loopback());
                Servers::Own(
                    allowed.flat_map(|server| self.server_addresses(*server)).collect(),
                    Arc::clone(&self.sockets),
                )
            }
        };
        self.state
            .upstream
            .forward(query, servers, &self.failures, transport)
            .await
    }

    /// Waits until the records of the container's networks have arrived, or for [`RECORDS_WAIT`].
    async fn await_records(&self) {
        let mut zones = self.state.zones.subscribe();
        let arrival = zones.wait_for(|zones| !zones.any_pending(&self.scope.networks));
        drop(timeout(RECORDS_WAIT, arrival).await);
    }
}

/// The DNS server of one container.
struct ContainerServer {
    udp: Arc<UdpSocket>,
    tcp: TcpListener,
    lookup: Arc<ContainerLookup>,
    /// Forwarded UDP queries in flight.
    queries: JoinSet<()>,
    connections: JoinSet<()>,
}

impl ContainerServer {
    async fn run(mut self) {
        self.lookup.await_records().await;
        let mut buffer = vec![0; QUERY_BYTES];
        // While accepting is paused, the time at which it resumes.
        let mut resume_at: Option<Instant> = None;
        loop {
            // Further connections wait in the listener's backlog.
            let accepts = resume_at.is_none() && self.connections.len() < CONNECTIONS_PER_CONTAINER;
            tokio::select! {
                received = self.udp.recv_from(&mut buffer) => match received {
                    Ok((length, client)) => self.handle_datagram(&buffer[..length], client).await,
                    // An ICMP error for a client port that has since closed shows up on this socket.
                    Err(error) => tracing::trace!(%error, "failed to receive a DNS query"),
                },
                accepted = self.tcp.accept(), if accepts => match accepted {
                    Ok((stream, _)) => self.spawn_connection(stream),
                    Err(error) => {
                        tracing::debug!(%error, "failed to accept a DNS connection");
                        resume_at = Some(Instant::now() + ACCEPT_PAUSE);
                    }
                },
                () = sleep_until(resume_at.unwrap_or_else(Instant::now)), if resume_at.is_some() => resume_at = None,
                Some(_done) = self.queries.join_next() => {}
                Some(_done) = self.connections.join_next() => {}
            }
        }
    }

    async fn handle_datagram(&mut self, query: &[u8], client: SocketAddr) {
        match self.lookup.resolve_local(query, Transport::Udp) {
            Verdict::Answer(bytes) => send(&self.udp, &bytes, client).await,
            Verdict::Drop => {}
            // Over the limit, the query is dropped and the client sends it again.
            Verdict::Forward if self.queries.len() >= QUERIES_PER_CONTAINER => {}
            Verdict::Forward => {
                let udp = Arc::clone(&self.udp);
                let lookup = Arc::clone(&self.lookup);
                let query = query.to_vec();
                self.queries.spawn(boxed(async move {
                    if let Verdict::Answer(bytes) = lookup.forward(&query, Transport::Udp).await {
                        send(&udp, &bytes, client).await;
                    }
                }));
            }
        }
    }

    fn spawn_connection(&mut self, stream: TcpStream) {
        let lookup = Arc::clone(&self.lookup);
        self.connections.spawn(boxed(async move {
            if let Err(error) = serve_connection(stream, &lookup).await {
                tracing::trace!(%error, "a DNS connection failed");
            }
        }));
    }
}

/// Answers a connection's queries in order until it closes or times out.
async fn serve_connection(mut stream: TcpStream, lookup: &ContainerLookup) -> io::Result<()> {
    loop {
        let Ok(length) = timeout(CONNECTION_IDLE, stream.read_u16()).await else {
            return Ok(());
        };
        let mut query = vec![0; usize::from(length?)];
        timeout(CONNECTION_IDLE, stream.read_exact(&mut query)).await??;
        let verdict = match lookup.resolve_local(&query, Transport::Tcp) {
            Verdict::Forward => lookup.forward(&query, Transport::Tcp).await,
            verdict => verdict,
        };
        let Verdict::Answer(bytes) = verdict else { return Ok(()) };
        let length = u16::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let framed = [&length.to_be_bytes(), bytes.as_slice()].concat();
        timeout(CONNECTION_IDLE, stream.write_all(&framed)).await??;
    }
}

async fn send(udp: &UdpSocket, bytes: &[u8], client: SocketAddr) {
    if let Err(error) = udp.send_to(bytes, client).await {
        tracing::trace!(%client, %error, "failed to send a DNS response");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use hickory_proto::op::{Message, ResponseCode};
    use hickory_proto::rr::RecordType;

    use super::super::answer::tests::query;
    use super::super::sockets::DnsSockets;
    use super::super::upstream::tests::NameServer;
    use super::super::zones::tests::{network, zones};
    use super::*;

    /// A resolver that serves one container's sockets, which are on the loopback interface, and a client of them.
    struct Fixture {
        resolver: Resolver,
        upstream: NameServer,
        sockets: Arc<ResolverSockets>,
        client: UdpSocket,
    }

    impl Fixture {
        async fn new() -> Self {
            let any = "127.0.0.1:0";
            let table = DnsSockets::default();
            let namespace = Path::new("/proc/self/ns/net");
            let (udp, tcp) = (
                std::net::UdpSocket::bind(any).unwrap(),
                std::net::TcpListener::bind(any).unwrap(),
            );
            let client = UdpSocket::bind(any).await.unwrap();
            client.connect(udp.local_addr().unwrap()).await.unwrap();
            table.inherit("c", namespace, udp.into(), tcp.into()).unwrap();
            let sockets = table.open("c", namespace).unwrap();
            let upstream = NameServer::start().await;
            let resolver = Resolver::with_upstream(Upstream::new("/nonexistent".into(), vec![upstream.address()]));
            let scope = Scope {
                networks: vec![network(1)],
                links: Vec::new(),
                task: None,
                nameservers: Vec::new(),
                has_egress: true,
            };
            resolver.attach("c", Arc::clone(&sockets), scope).await;
            Self {
                resolver,
                upstream,
                sockets,
                client,
            }
        }

        async fn ask(&self, name: &str) {
            self.client.send(&query(name, RecordType::A)).await.unwrap();
        }

        async fn response(&self) -> Message {
            let mut buffer = [0; 512];
            let received = timeout(Duration::from_secs(20), self.client.recv(&mut buffer)).await;
            Message::from_vec(&buffer[..received.expect("a response within 20 s").unwrap()]).unwrap()
        }
    }

    #[tokio::test]
    async fn a_query_waits_for_the_records() {
        let fixture = Fixture::new().await;
        fixture.ask("web.").await;
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        fixture.resolver.set_swarm_zones(Some(zones()));
        assert_eq!(fixture.response().await.answers[0].data.to_string(), "10.0.1.2");
    }

    #[tokio::test]
    async fn pending_udp_queries_do_not_block_tcp() {
        let fixture = Fixture::new().await;
        fixture.resolver.set_swarm_zones(Some(zones()));
        for number in 0..=CONNECTIONS_PER_CONTAINER {
            fixture.ask(&format!("{number}.example.test.")).await;
            fixture.upstream.receive().await;
        }
        let mut stream = TcpStream::connect(fixture.sockets.tcp.local_addr().unwrap())
            .await
            .unwrap();
        let request = query("web.", RecordType::A);
        stream.write_u16(request.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&request).await.unwrap();
        assert!(usize::from(stream.read_u16().await.unwrap()) > request.len());
    }

    #[tokio::test]
    async fn an_unknown_name_without_a_dot_is_tried_in_the_search_domains() {
        let fixture = Fixture::new().await;
        fixture.resolver.set_swarm_zones(Some(zones()));
        fixture
            .sockets
            .set_search_domains(vec!["a.test".into(), "b.test".into()]);
        fixture.ask("printer.").await;
        for (name, code) in [("printer.a.test.", 3), ("printer.b.test.", 0)] {
            let received = fixture.upstream.receive().await;
            assert_eq!(received.0, query(name, RecordType::A));
            fixture.upstream.respond(received, code).await;
        }
        let response = fixture.response().await;
        assert_eq!(response.metadata.response_code, ResponseCode::NoError);
        assert_eq!(response.queries[0].name().to_ascii(), "printer.");
        assert_eq!(response.answers[0].data.to_string(), "printer.b.test.");
    }
}
