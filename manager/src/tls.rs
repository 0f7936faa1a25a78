//! Mutual TLS: the configuration that the node supplies ([`NodeTls`]) and gRPC channels to managers
//! ([`ManagerConnector`]).
//!
//! The node owns the keys and certificates. Its resolvers and verifiers always use the current ones, so nothing here is
//! rebuilt when a certificate is renewed. A manager is verified by its role name, not by its address.

mod clock;
mod verifier;

use std::fmt;
use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use shoal_proto::model::{NodeId, Timestamp};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use crate::ca::{CaError, Identity, Validity};
use crate::limits::{CONNECT_TIMEOUT, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT};

pub use clock::{SwarmClock, wall_clock};
pub use verifier::{ExpiredPolicy, SwarmVerifier};

/// The name that managers' certificates carry and clients verify.
pub const MANAGER_SERVER_NAME: &str = "swarm-manager";

/// A node's client and server TLS configurations.
#[derive(Clone)]
pub struct NodeTls {
    /// Presents the node's certificate and trusts the swarm's root CA.
    pub client: Arc<ClientConfig>,
    /// Like `client`, but also accepts managers with expired certificates. Used for certificate renewal and between
    /// Raft peers.
    pub client_allow_expired: Arc<ClientConfig>,
    /// Presents the node's certificate, and verifies a client certificate against the swarm's root CA **only if one is
    /// presented**. Joining nodes have none yet, and all other methods reject such callers. Expired certificates pass
    /// the handshake, for the two calls that accept them.
    pub server: Arc<ServerConfig>,
    /// The clock that decides whether a certificate has expired.
    pub clock: SwarmClock,
}

/// The identity that a Raft peer must present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpectedPeer {
    pub(crate) node: NodeId,
    /// The `not_before` time of the peer's latest known certificate. An older certificate is rejected once it has
    /// expired.
    pub(crate) since: Timestamp,
    pub(crate) now: Timestamp,
}

/// A second protocol on a manager's port, besides gRPC.
#[derive(Clone)]
pub struct OtherProtocol {
    /// The name that clients offer through ALPN.
    pub alpn: &'static [u8],
    /// Takes over a connection after the handshake. It must identify the caller and must not block.
    pub accept: Arc<dyn Fn(tokio_rustls::server::TlsStream<TcpStream>) + Send + Sync>,
}

impl fmt::Debug for OtherProtocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "OtherProtocol({})", self.alpn.escape_ascii())
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("NodeTls")
    }
}

/// Creates gRPC channels to managers over TLS, verifying the server name `swarm-manager`.
#[derive(Clone)]
pub struct ManagerConnector {
    tls: TlsConnector,
}

/// A manager address is not in host:port form.
#[derive(Debug, thiserror::Error)]
#[error("invalid manager address '{address}': expected host:port, such as 192.0.2.1:2377")]
pub struct AddressError {
    pub address: String,
}

/// A manager could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The connection failed, or the peer is not the expected manager.
    #[error("failed to reach the manager at {address}")]
    Unreachable {
        /// host:port.
        address: String,
        #[source]
        source: tonic::transport::Error,
    },
    /// The TCP connection or the handshake failed.
    #[error("failed to reach the manager at {address}")]
    Handshake {
        /// host:port.
        address: String,
        #[source]
        source: io::Error,
    },
    /// The peer did not present a node certificate.
    #[error("failed to identify the node at {address}")]
    NotANode {
        /// host:port.
        address: String,
        #[source]
        source: CaError,
    },
}

impl ManagerConnector {
    /// Creates a connector from one of the client configurations in [`NodeTls`]. It sets ALPN and disables resumption,
    /// because a resumed session would keep its original certificate, whose role may be stale.
    #[must_use]
    pub fn new(tls: &Arc<ClientConfig>) -> Self {
        let mut tls = ClientConfig::clone(tls);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        tls.resumption = Resumption::disabled();
        Self {
            tls: TlsConnector::from(Arc::new(tls)),
        }
    }

    /// Returns the resolver for this node's client certificate.
    pub(crate) fn client_cert_resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.tls.config().client_auth_cert_resolver)
    }

    /// Returns a lazy channel to `address` (host:port), which connects on the first call and reconnects after each
    /// failure. Keep-alives detect dead peers.
    pub fn channel(&self, address: &str) -> Result<Channel, AddressError> {
        let endpoint = endpoint(address)?;
        Ok(endpoint.connect_with_connector_lazy(self.service()))
    }

    /// Connects to `address` (host:port) and returns the channel.
    ///
    /// # Errors
    /// Fails if the address is invalid or unreachable, or the peer is not a manager of this swarm.
    pub async fn connect(&self, address: &str) -> Result<Channel, ConnectError> {
        let endpoint = endpoint(address)?;
        let connected = endpoint.connect_with_connector(self.service()).await;
        connected.map_err(|source| ConnectError::Unreachable {
            address: address.to_owned(),
            source,
        })
    }

    /// Connects to a specific Raft member. The node ID is verified, because the swarm's secrets are sent over this
    /// channel.
    pub(crate) async fn connect_member(&self, address: &str, expected: ExpectedPeer) -> Result<Channel, ConnectError> {
        let tls = self.tls.clone();
        let service = tower::service_fn(move |uri: Uri| {
            let connecting = connect(tls.clone(), uri);
            async move {
                let stream = connecting.await?;
                expected.check(peer_certificate(stream.inner()))?;
                Ok::<_, io::Error>(stream)
            }
        });
        let connected = endpoint(address)?.connect_with_connector(service).await;
        connected.map_err(|source| ConnectError::Unreachable {
            address: address.to_owned(),
            source,
        })
    }

    /// Returns the identity in the certificate of the node at `address` (host:port).
    pub(crate) async fn identify(&self, address: &str) -> Result<Identity, ConnectError> {
        let failed = |source| ConnectError::Handshake {
            address: address.to_owned(),
            source,
        };
        let (host, port) = parse(address)?;
        let stream = open(&self.tls, &host, port).await.map_err(failed)?;
        let identity = Identity::from_der(peer_certificate(&stream));
        identity.map_err(|source| ConnectError::NotANode {
            address: address.to_owned(),
            source,
        })
    }

    fn service(
        &self,
    ) -> impl tower::Service<Uri, Response = TokioIo<TlsStream<TcpStream>>, Error = io::Error, Future: Send> + Send + use<>
    {
        let tls = self.tls.clone();
        tower::service_fn(move |uri: Uri| connect(tls.clone(), uri))
    }
}

impl ExpectedPeer {
    fn check(self, certificate: &[u8]) -> io::Result<()> {
        let holder = Identity::from_der(certificate).map_err(io::Error::other)?;
        let validity = Validity::from_der(certificate).map_err(io::Error::other)?;
        if holder.node != self.node {
            return Err(io::Error::other(format!(
                "the address belongs to node {}, not node {}",
                holder.node, self.node
            )));
        }
        let is_expired = self.now > validity.not_after;
        let is_superseded = validity.not_before < self.since;
        if is_expired && is_superseded {
            let text = format!(
                "the certificate of node {} has expired, and the node has since presented a newer one",
                self.node
            );
            return Err(io::Error::other(text));
        }
        Ok(())
    }
}

/// Returns the peer's DER certificate.
fn peer_certificate(stream: &TlsStream<TcpStream>) -> &[u8] {
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    certificates.first().map(AsRef::as_ref).unwrap_or_default()
}

fn endpoint(address: &str) -> Result<Endpoint, AddressError> {
    let endpoint = Endpoint::from(uri(address)?)
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    Ok(endpoint)
}

/// Uses the http scheme for tonic, because the connector adds TLS itself.
fn uri(address: &str) -> Result<Uri, AddressError> {
    let invalid = || AddressError {
        address: address.to_owned(),
    };
    let uri: Uri = format!("http://{address}").parse().map_err(|_| invalid())?;
    if uri.port().is_none() || uri.path() != "/" {
        Err(invalid())
    } else {
        Ok(uri)
    }
}

/// Splits host:port. An IPv6 host loses its brackets.
fn parse(address: &str) -> Result<(String, u16), AddressError> {
    let uri = uri(address)?;
    Ok((
        host_without_brackets(&uri).to_owned(),
        uri.port_u16().unwrap_or_default(),
    ))
}

fn host_without_brackets(uri: &Uri) -> &str {
    let host = uri.host().unwrap_or_default();
    host.trim_start_matches('[').trim_end_matches(']')
}

impl fmt::Debug for ManagerConnector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ManagerConnector")
    }
}

async fn connect(tls: TlsConnector, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let port = uri.port_u16().unwrap_or_default();
    let stream = open(&tls, host_without_brackets(&uri), port).await?;
    Ok(TokioIo::new(stream))
}

async fn open(tls: &TlsConnector, host: &str, port: u16) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(MANAGER_SERVER_NAME).map_err(io::Error::other)?;
    tls.connect(name, stream).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejects_invalid_addresses() {
        let provider = Arc::new(shoal_tls::provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let connector = ManagerConnector::new(&Arc::new(tls));
        for bad in ["", "host", "host:port", "1.2.3.4:2377/x", "a b:2377"] {
            assert_eq!(connector.channel(bad).unwrap_err().address, bad);
        }
        for good in ["192.0.2.1:2377", "[2001:db8::1]:2377", "manager.example:2377"] {
            connector.channel(good).unwrap();
        }
    }
}
