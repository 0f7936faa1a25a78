//! Accepts streams on a node that runs no manager.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use shoal_spawn::boxed;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::limits::{ACCEPT_RETRY, HANDSHAKES_MAX, OPEN_TIMEOUT};
use crate::{PROTOCOL, Peers};

/// A listening socket. Dropping it stops new streams; open ones continue.
#[derive(Debug)]
pub struct Listener {
    address: SocketAddr,
    task: JoinSet<()>,
}

impl Listener {
    /// Listens on `address`. `tls` must verify client certificates against the swarm's root CA.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(address: SocketAddr, tls: &ServerConfig, peers: Peers) -> io::Result<Self> {
        let mut tls = tls.clone();
        tls.alpn_protocols = vec![PROTOCOL.to_vec()];
        // Disable session resumption, so that every stream presents a current certificate.
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        tls.send_tls13_tickets = 0;
        let socket = TcpListener::bind(address).await?;
        let address = socket.local_addr()?;
        let mut task = JoinSet::new();
        task.spawn(boxed(accept(socket, TlsAcceptor::from(Arc::new(tls)), peers)));
        Ok(Self { address, task })
    }

    /// Returns the address that was bound.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops listening. The port is free when this returns.
    pub async fn close(mut self) {
        self.task.shutdown().await;
    }
}

async fn accept(socket: TcpListener, acceptor: TlsAcceptor, peers: Peers) {
    let mut handshakes = JoinSet::new();
    loop {
        // Forget the finished handshakes, so that only running ones count against the limit.
        while handshakes.try_join_next().is_some() {}
        if handshakes.len() >= HANDSHAKES_MAX {
            handshakes.join_next().await;
        }
        let connection = match socket.accept().await {
            Ok((connection, _)) if connection.set_nodelay(true).is_ok() => connection,
            Ok(_) => continue,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection from another node");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let handshake = timeout(OPEN_TIMEOUT, acceptor.accept(connection));
        let peers = peers.clone();
        handshakes.spawn(boxed(async move {
            if let Ok(Ok(connection)) = handshake.await {
                peers.accept(connection);
            }
        }));
    }
}
