//! Accepts peer streams, the direct connections over which other nodes fetch images and data from this one.
//!
//! They arrive at the node's swarm listen address. On a worker, this module binds that address. On a manager, the
//! manager's listener has bound it, and passes the streams on.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use shoal_manager::ca::{Identity, Validity};
use shoal_manager::tls::{NodeTls, OtherProtocol};
use shoal_peer::{CertificateHolder, Credentials, Listener, Peers};
use shoal_proto::model::ClusterId;

use super::state::SwarmState;

/// A member's use of [`Peers`]. Dropping it withdraws the credentials and the address.
#[derive(Debug)]
pub(super) struct PeerPort {
    peers: Peers,
    /// A worker's listener, and the address that it was asked to bind.
    listener: Option<(SocketAddr, Listener)>,
    /// The last attempt to bind failed and was logged.
    has_failed: bool,
}

impl PeerPort {
    pub(super) fn new(peers: Peers, cluster: ClusterId, tls: &NodeTls) -> Self {
        peers.set_credentials(Some(Arc::new(SwarmCredentials {
            cluster,
            tls: tls.clone(),
        })));
        Self {
            peers,
            listener: None,
            has_failed: false,
        }
    }

    /// Listens as a worker. A port that is in use is not fatal, because the node can still run tasks.
    pub(super) async fn listen(&mut self, state: &SwarmState, tls: &NodeTls) {
        let is_listening = self
            .listener
            .as_ref()
            .is_some_and(|(address, _)| *address == state.listen);
        if !is_listening {
            self.release().await;
            match Listener::bind(state.listen, &tls.server, self.peers.clone()).await {
                Ok(listener) => self.listener = Some((state.listen, listener)),
                Err(_) if self.has_failed => {}
                Err(error) => tracing::warn!(
                    address = %state.listen, %error,
                    "failed to listen for other nodes, so they cannot fetch images or move data from this one; free the port, or join again with another --listen-addr"
                ),
            }
            self.has_failed = self.listener.is_none();
        }
        let bound = self.listener.as_ref().map(|(_, listener)| listener.address());
        self.advertise(state, bound);
    }

    /// Frees the port for a manager.
    pub(super) async fn release(&mut self) {
        if let Some((_, listener)) = self.listener.take() {
            listener.close().await;
        }
    }

    /// Returns the hook through which a manager's listener passes streams on.
    pub(super) fn protocol(&self) -> OtherProtocol {
        let peers = self.peers.clone();
        OtherProtocol {
            alpn: shoal_peer::PROTOCOL,
            accept: Arc::new(move |connection| peers.accept(connection)),
        }
    }

    /// Publishes the node's address, given the address on which it listens, if any.
    pub(super) fn advertise(&self, state: &SwarmState, bound: Option<SocketAddr>) {
        let address = bound.map(|bound| match state.advertise.port() {
            // Port 0 let the kernel choose, so advertise the port that it chose.
            0 => SocketAddr::new(state.advertise.ip(), bound.port()),
            _ => state.advertise,
        });
        self.peers.set_address(address.map(|address| address.to_string()));
    }
}

impl Drop for PeerPort {
    fn drop(&mut self) {
        self.peers.set_credentials(None);
        self.peers.set_address(None);
    }
}

/// This node's TLS identity for streams between nodes. It accepts only unexpired certificates of the same swarm.
struct SwarmCredentials {
    cluster: ClusterId,
    tls: NodeTls,
}

impl Credentials for SwarmCredentials {
    fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.tls.client)
    }

    fn identify(&self, certificate: &[u8]) -> Option<CertificateHolder> {
        let holder = Identity::from_der(certificate).ok()?;
        let validity = Validity::from_der(certificate).ok()?;
        let is_valid = holder.cluster == self.cluster && self.tls.clock.now() <= validity.not_after;
        is_valid.then_some(CertificateHolder {
            node: holder.node,
            role: holder.role,
        })
    }
}
