//! The TLS settings. A certificate is chosen at each handshake, so a renewal touches no connection.

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::{Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::state::ProxyState;

/// The TLS acceptors for the two kinds of clients.
#[derive(Clone)]
pub(crate) struct Acceptors {
    /// For ordinary clients. The handshake fails if there is no certificate for the name that they ask for.
    pub(crate) public: Handshaker,
    /// For trusted load balancers, which often send no name and check no certificate. They get a default certificate if
    /// none matches. Ordinary clients do not, because it would reveal a site's name to strangers.
    pub(crate) trusted: Handshaker,
}

impl Acceptors {
    pub(crate) fn new(proxy: &Arc<ProxyState>) -> Result<Self, rustls::Error> {
        let public = Resolver {
            proxy: Arc::clone(proxy),
            has_default: false,
        };
        let trusted = Resolver {
            proxy: Arc::clone(proxy),
            has_default: true,
        };
        Ok(Self {
            public: Handshaker::new(public)?,
            trusted: Handshaker::new(trusted)?,
        })
    }
}

/// Performs the handshakes of one kind of client.
///
/// rustls chooses P-384 whenever both sides support it. Browsers list that group but send no key share for it, so each
/// handshake would take another round trip, and much more CPU time. Only a client that prefers it gets it.
#[derive(Clone)]
pub(crate) struct Handshaker {
    fast_groups: Arc<ServerConfig>,
    all_groups: Arc<ServerConfig>,
}

const FAST_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

impl Handshaker {
    fn new(resolver: Resolver) -> Result<Self, rustls::Error> {
        let resolver = Arc::new(resolver);
        let mut fast = shoal_tls::provider();
        fast.kx_groups.retain(|group| FAST_GROUPS.contains(&group.name()));
        Ok(Self {
            fast_groups: config(fast, Arc::clone(&resolver))?,
            all_groups: config(shoal_tls::provider(), resolver)?,
        })
    }

    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let offered = handshake.client_hello().named_groups().unwrap_or_default();
        let supported = &self.all_groups.crypto_provider().kx_groups;
        let is_supported = |name: &&NamedGroup| supported.iter().any(|group| group.name() == **name);
        let preferred = offered.iter().find(is_supported);
        let config = if preferred.is_some_and(|name| FAST_GROUPS.contains(name)) {
            &self.fast_groups
        } else {
            &self.all_groups
        };
        handshake.into_stream(Arc::clone(config)).await
    }
}

fn config(provider: CryptoProvider, resolver: Arc<Resolver>) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
    config.ignore_client_order = true;
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct Resolver {
    proxy: Arc<ProxyState>,
    has_default: bool,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.proxy.table.load();
        // Without a name, only the catch-all host matches.
        let name = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let key = table.host(name).and_then(|host| host.key.clone());
        if key.is_none() && self.has_default {
            table.default_key.clone()
        } else {
            key
        }
    }
}
