//! TLS configurations that track the node's credentials: each handshake uses the current ones.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};
use shoal_manager::tls::{ExpiredPolicy, NodeTls, SwarmVerifier};

use super::{Credentials, NodeIdentity};

/// The credentials cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The root, certificate or key is not valid PEM of the expected type.
    #[error("failed to read the node's {0}: not valid PEM of the expected type")]
    Pem(&'static str),
    /// The certificate and key do not match.
    #[error("failed to use the node's certificate and key for TLS")]
    Rustls(#[from] rustls::Error),
}

/// Builds the client and server configurations for mutual TLS.
///
/// # Errors
/// Fails if the current credentials are unusable.
pub fn node_tls(identity: &NodeIdentity) -> Result<NodeTls, TlsError> {
    Ok(NodeTls {
        client: client_config(identity, ExpiredPolicy::Reject)?,
        client_allow_expired: client_config(identity, ExpiredPolicy::Allow)?,
        server: server_config(identity)?,
        clock: identity.clock().clone(),
    })
}

/// Builds the configuration for the manager's listener. It accepts clients with a swarm certificate and, for joining
/// nodes, clients without one. Expired certificates pass the handshake, and the manager decides what they may do.
fn server_config(identity: &NodeIdentity) -> Result<Arc<ServerConfig>, TlsError> {
    // Fail now if the credentials are unusable, rather than at the first handshake.
    certified_key(&identity.current())?;
    let mut config = shoal_tls::server_builder()
        .with_client_cert_verifier(trust(identity, ExpiredPolicy::Allow)?)
        .with_cert_resolver(Arc::new(CertResolver {
            identity: identity.clone(),
        }));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Builds the configuration for calls to managers. It trusts the swarm's root and presents this node's certificate.
fn client_config(identity: &NodeIdentity, expired: ExpiredPolicy) -> Result<Arc<ClientConfig>, TlsError> {
    // Fail now if the credentials are unusable, rather than at the first handshake.
    certified_key(&identity.current())?;
    let mut config = shoal_tls::client_builder()
        .dangerous()
        .with_custom_certificate_verifier(trust(identity, expired)?)
        .with_client_cert_resolver(Arc::new(CertResolver {
            identity: identity.clone(),
        }));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Builds a trust store from one or more PEM certificates.
///
/// # Errors
/// Returns [`TlsError::Pem`] if there are none.
pub(super) fn roots(pem: &str) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.map_err(|_| TlsError::Pem("root certificate"))?)?;
    }
    if roots.is_empty() {
        Err(TlsError::Pem("root certificate"))
    } else {
        Ok(roots)
    }
}

pub(super) fn certified_key(credentials: &Credentials) -> Result<CertifiedKey, TlsError> {
    let chain = CertificateDer::pem_slice_iter(credentials.certificate_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| TlsError::Pem("certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.0.as_bytes()).map_err(|_| TlsError::Pem("key"))?;
    let provider = shoal_tls::provider();
    Ok(CertifiedKey::from_der(chain, key, &provider)?)
}

/// Builds a verifier that uses the current root for each handshake. An unusable root fails here, not at the first
/// handshake.
fn trust(identity: &NodeIdentity, expired: ExpiredPolicy) -> Result<Arc<SwarmVerifier>, TlsError> {
    roots(&identity.current().root_pem)?;
    let clock = identity.clock().clone();
    let identity = identity.clone();
    let current_roots =
        move || roots(&identity.current().root_pem).map_err(|error| rustls::Error::General(error.to_string()));
    Ok(Arc::new(SwarmVerifier::new(current_roots, &clock, expired)))
}

/// Presents the node's current certificate.
#[derive(Debug)]
struct CertResolver {
    identity: NodeIdentity,
}

impl CertResolver {
    fn current(&self) -> Option<Arc<CertifiedKey>> {
        match certified_key(&self.identity.current()) {
            Ok(key) => Some(Arc::new(key)),
            Err(error) => {
                tracing::error!(
                    error = &error as &dyn std::error::Error,
                    "failed to load the node's certificate for a TLS handshake"
                );
                None
            }
        }
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current()
    }

    fn has_certs(&self) -> bool {
        true
    }
}
