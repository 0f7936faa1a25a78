//! The TLS settings. A certificate is chosen at each handshake, so a renewal touches no connection.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::state::ProxyState;

/// The TLS acceptors for the two kinds of clients.
#[derive(Clone)]
pub(crate) struct Acceptors {
    /// For ordinary clients. The handshake fails if there is no certificate for the name that they ask for.
    pub(crate) public: TlsAcceptor,
    /// For trusted load balancers, which often send no name and check no certificate. They get a default certificate if
    /// none matches. Ordinary clients do not, because it would reveal a site's name to strangers.
    pub(crate) trusted: TlsAcceptor,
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
            public: acceptor(public)?,
            trusted: acceptor(trusted)?,
        })
    }
}

fn acceptor(resolver: Resolver) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
    config.ignore_client_order = true;
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config).into())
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
