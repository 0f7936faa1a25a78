//! Opens streams to other nodes, and passes accepted streams to the services that they name.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use shoal_proto::model::{NodeId, Role};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::server::TlsStream;

use crate::caller::FoundManagers;
use crate::limits::{OPEN_TIMEOUT, STREAMS_MAX};
use crate::{Caller, Managers, Stream};

/// The ALPN protocol that distinguishes a stream from a gRPC connection on the same port.
pub const PROTOCOL: &[u8] = b"shoal-peer/1";

/// A node according to its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateHolder {
    pub node: NodeId,
    pub role: Role,
}

/// A service that other nodes can call.
#[shoal_boxed_async::boxed_async]
pub trait Handler: Send + Sync + 'static {
    /// Authorizes the caller and serves its stream.
    async fn handle(&self, caller: Caller, stream: Stream);
}

/// This node's credentials in its swarm.
pub trait Credentials: Send + Sync + 'static {
    /// Returns a configuration that presents this node's certificate and trusts the swarm's root CA.
    fn client(&self) -> Arc<ClientConfig>;

    /// Returns the holder of a verified DER certificate, or `None` if it has expired or is not a node of this swarm.
    fn identify(&self, certificate: &[u8]) -> Option<CertificateHolder>;
}

/// A stream could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("this node is not in a swarm")]
    NotInSwarm,
    /// The connection failed, or another node has the address.
    #[error("failed to reach node {node} at {address}; check that firewalls allow this TCP port between all nodes")]
    Unreachable {
        node: NodeId,
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("node {node} refused the connection: {}", reason.escape_debug())]
    Refused { node: NodeId, reason: String },
}

/// A cloneable handle to this daemon's connections with other nodes. It exists before the node joins a swarm.
#[derive(Clone)]
pub struct Peers(Arc<PeersInner>);

struct PeersInner {
    state: Mutex<State>,
    address: watch::Sender<Option<String>>,
    streams: Arc<Semaphore>,
}

#[derive(Default)]
pub(crate) struct State {
    managers: Option<Arc<dyn Fn() -> Managers + Send + Sync>>,
    pub(crate) found: FoundManagers,
    credentials: Option<Arc<dyn Credentials>>,
    services: HashMap<&'static str, Arc<dyn Handler>>,
}

/// The reply to the name of a service: the reason for a refusal, if any.
type Refusal = Option<String>;

impl Default for Peers {
    fn default() -> Self {
        let streams = Arc::new(Semaphore::new(STREAMS_MAX));
        Self(Arc::new(PeersInner {
            state: Mutex::default(),
            address: watch::Sender::new(None),
            streams,
        }))
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Peers")
    }
}

impl Peers {
    /// Registers the handler of a service, replacing any earlier one.
    pub fn serve(&self, service: &'static str, handler: Arc<dyn Handler>) {
        self.state().services.insert(service, handler);
    }

    /// Sets the credentials for new streams. `None` means that this node is not in a swarm.
    pub fn set_credentials(&self, credentials: Option<Arc<dyn Credentials>>) {
        self.state().credentials = credentials;
    }

    /// Sets the source of the swarm's current managers. Without one, no caller counts as a manager.
    pub fn follow_managers(&self, managers: impl Fn() -> Managers + Send + Sync + 'static) {
        self.state().managers = Some(Arc::new(managers));
    }

    pub(crate) fn managers(&self) -> Option<Managers> {
        let managers = self.state().managers.clone()?;
        Some(managers())
    }

    /// Watches the host:port at which other nodes reach this one. It is `None` while the node does not listen.
    #[must_use]
    pub fn address(&self) -> watch::Receiver<Option<String>> {
        self.0.address.subscribe()
    }

    /// Publishes a new value of [`Peers::address`].
    pub fn set_address(&self, address: Option<String>) {
        self.0.address.send_if_modified(|current| {
            let has_changed = *current != address;
            *current = address;
            has_changed
        });
    }

    /// Opens a stream to a service of `node`, at `address` (host:port).
    ///
    /// # Errors
    /// Fails within four seconds if the address is unreachable or belongs to another node, or the node refuses.
    pub async fn connect(&self, node: NodeId, address: &str, service: &str) -> Result<Stream, PeerError> {
        let credentials = self.state().credentials.clone().ok_or(PeerError::NotInSwarm)?;
        match open(&*credentials, Some(node), address, service).await {
            Ok((stream, None)) => Ok(stream),
            Ok((_, Some(reason))) => Err(PeerError::Refused { node, reason }),
            Err(source) => Err(PeerError::Unreachable {
                node,
                address: address.to_owned(),
                source,
            }),
        }
    }

    /// Like [`Self::connect`], to whichever manager is at `address`.
    ///
    /// # Errors
    /// Fails in the same cases.
    pub async fn connect_to_manager(&self, address: &str, service: &str) -> io::Result<Stream> {
        let credentials = self
            .state()
            .credentials
            .clone()
            .ok_or_else(|| io::Error::other(PeerError::NotInSwarm))?;
        let (stream, refusal) = open(&*credentials, None, address, service).await?;
        match refusal {
            Some(reason) => Err(io::Error::other(reason)),
            None => Ok(stream),
        }
    }

    /// Returns, within four seconds, whether `node` is listening at `address` (host:port).
    pub(crate) async fn is_at(&self, node: NodeId, address: &str) -> bool {
        let Some(credentials) = self.state().credentials.clone() else {
            return false;
        };
        let dialled = timeout(OPEN_TIMEOUT, dial(&*credentials, Some(node), address)).await;
        dialled.is_ok_and(|stream| stream.is_ok())
    }

    /// Serves, in a new task, a connection whose handshake selected [`PROTOCOL`]. A caller that is not a node of this
    /// swarm, or that exceeds the limit on streams, is disconnected.
    pub fn accept(&self, connection: TlsStream<TcpStream>) {
        let Some(credentials) = self.state().credentials.clone() else {
            return;
        };
        let Ok(mut stream) = Stream::new(connection) else {
            return;
        };
        let Some(holder) = stream.certificate().and_then(|der| credentials.identify(der)) else {
            return;
        };
        let Ok(source) = stream.peer_address() else { return };
        let Ok(permit) = Arc::clone(&self.0.streams).try_acquire_owned() else {
            return;
        };
        let peers = self.clone();
        shoal_spawn::spawn(async move {
            if let Some(handler) = peers.select_service(&mut stream).await {
                let caller = Caller {
                    holder,
                    source: source.ip(),
                    peers,
                };
                handler.handle(caller, stream).await;
            }
            drop(permit);
        });
    }

    /// Reads the name of a service, and answers whether this node has it. Returns `None` if it does not, or if the
    /// stream fails or is too slow.
    async fn select_service(&self, stream: &mut Stream) -> Option<Arc<dyn Handler>> {
        let exchange = async {
            let service: String = stream.receive().await.ok()?;
            let handler = self.state().services.get(service.as_str()).cloned();
            let refusal: Refusal = match handler {
                Some(_) => None,
                None => Some("its version of shoald lacks this feature".to_owned()),
            };
            stream.send(&refusal).await.ok()?;
            handler
        };
        timeout(OPEN_TIMEOUT, exchange).await.ok()?
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects like [`dial`] and asks for a service. Returns the stream with the other node's answer.
async fn open(
    credentials: &dyn Credentials,
    node: Option<NodeId>,
    address: &str,
    service: &str,
) -> io::Result<(Stream, Refusal)> {
    let opening = async {
        let mut stream = dial(credentials, node, address).await?;
        stream.send(service).await?;
        let refusal = stream.receive().await?;
        Ok((stream, refusal))
    };
    timeout(OPEN_TIMEOUT, opening).await?
}

/// Connects to `address`, and checks that `node` is there. Without a node, any manager is accepted.
async fn dial(credentials: &dyn Credentials, node: Option<NodeId>, address: &str) -> io::Result<Stream> {
    let mut tls = ClientConfig::clone(&credentials.client());
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    // A resumed session would keep its original certificate, whose role may be stale.
    tls.resumption = Resumption::disabled();
    // Every node certificate has the node's ID and its role as DNS names.
    let expected_name = match node {
        Some(node) => node.to_string(),
        None => "swarm-manager".to_owned(),
    };
    let name = ServerName::try_from(expected_name).map_err(io::Error::other)?;
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let stream = Stream::new(TlsConnector::from(Arc::new(tls)).connect(name, socket).await?)?;
    let holder = stream.certificate().and_then(|der| credentials.identify(der));
    let is_expected = holder.is_some_and(|holder| match node {
        Some(node) => holder.node == node,
        None => holder.role == Role::Manager,
    });
    if !is_expected {
        return Err(io::Error::other("the address belongs to another node or swarm"));
    }
    Ok(stream)
}
