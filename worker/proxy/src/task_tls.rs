//! Opens HTTPS connections from the proxy to tasks, and verifies their certificates as the route says.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use shoal_proto::model::{RouteSpec, ServiceRecord, TaskTls};
use shoal_tls::{Trusted, Verifier};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What a task's certificate must show. Routes share connections only if they agree on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    /// Any certificate is accepted.
    Any,
    /// The certificate must be for `name`, and be trusted by the PEM certificates in `roots`. If the swarm config that
    /// holds them is missing, `roots` is empty and no task is trusted.
    Named { name: String, roots: String },
}

impl Trust {
    /// Returns `None` if the tasks speak plain HTTP.
    pub(crate) fn of(spec: &RouteSpec, service: &ServiceRecord) -> Option<Arc<Self>> {
        Some(Arc::new(match spec.middleware.as_ref()?.task_tls.as_ref()? {
            TaskTls::Unverified => Self::Any,
            TaskTls::Verified { name, ca } => Self::Named {
                name: name.clone(),
                roots: service.configs.get(ca).cloned().unwrap_or_default(),
            },
        }))
    }

    /// Performs the TLS handshake with a task. Connections are pooled and handshakes are rare, so the TLS settings are
    /// built for each one instead of being kept in memory.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        is_http2: bool,
    ) -> io::Result<Box<TlsStream<TcpStream>>> {
        let (name, verifier) = match self {
            Self::Any => (ServerName::from(address.ip()), Verifier::insecure()),
            Self::Named { name, roots } => {
                let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
                (name, Verifier::trusting(trusted(roots)))
            }
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![if is_http2 { "h2" } else { "http/1.1" }.into()];
        config.resumption = rustls::client::Resumption::disabled();
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .map(Box::new)
    }
}

/// Trusts the certificates in a PEM text. A task may present one of them itself, whatever its dates.
fn trusted(pem: &str) -> Trusted {
    let listed: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(listed.iter().cloned());
    Trusted {
        roots,
        listed,
        check_listed: |_, _| Ok(()),
    }
}
