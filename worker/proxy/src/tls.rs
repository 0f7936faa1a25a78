//! The TLS settings. A certificate is chosen at each handshake, so a renewal touches no connection.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::ring::{Ticketer, default_provider};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::state::Shared;

#[derive(Clone)]
pub(crate) struct Acceptors {
    pub(crate) public: TlsAcceptor,
    /// Load balancers often send no name, and check no certificate. Strangers must not learn a site's name that way.
    pub(crate) trusted: TlsAcceptor,
}

impl Acceptors {
    pub(crate) fn new(shared: &Arc<Shared>) -> Result<Self, rustls::Error> {
        let [public, trusted] = [false, true].map(|has_default| {
            acceptor(Resolver {
                shared: Arc::clone(shared),
                has_default,
            })
        });
        Ok(Self {
            public: public?,
            trusted: trusted?,
        })
    }
}

fn acceptor(resolver: Resolver) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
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
    shared: Arc<Shared>,
    has_default: bool,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.shared.table.load();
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
