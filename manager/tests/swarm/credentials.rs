//! Certificates and TLS configurations for the nodes of a test swarm.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use shoal_manager::ca::{IssueParams, KeyAndRequest, RootSigner};
use shoal_manager::tls::{ExpiredPolicy, NodeTls, SwarmClock, SwarmVerifier, wall_clock};
use shoal_proto::model::{ClusterId, Id, NodeId, Role, Timestamp};

/// A test swarm's CA.
#[derive(Debug)]
pub(crate) struct Authority {
    pub(crate) root: RootSigner,
    pub(crate) cluster: ClusterId,
}

impl Authority {
    pub(crate) fn new() -> Self {
        Self {
            root: RootSigner::generate(wall_clock()).unwrap(),
            cluster: ClusterId::from_random(rand::random()),
        }
    }

    /// Returns a TLS configuration with a valid certificate for `node`.
    pub(crate) fn tls(&self, node: NodeId, role: Role) -> NodeTls {
        self.tls_signed_at(node, role, wall_clock())
    }

    /// Returns a TLS configuration whose certificate expired about a day ago.
    pub(crate) fn expired_tls(&self, node: NodeId, role: Role) -> NodeTls {
        self.tls_signed_at(node, role, Timestamp(wall_clock().0 - 24 * 3600 * 1_000_000_000))
    }

    fn tls_signed_at(&self, node: NodeId, role: Role, signed: Timestamp) -> NodeTls {
        let request = KeyAndRequest::generate().unwrap();
        let issuance = IssueParams {
            node,
            role,
            cluster: self.cluster,
            expiry: Duration::from_secs(3600),
        };
        let pem = self.root.sign(&request.request_pem, &issuance, signed).unwrap();
        node_tls(self.root.certificate_pem(), &pem, &request.key_pem.0)
    }

    /// Returns a client configuration that trusts the root CA and has no certificate.
    pub(crate) fn anonymous(&self) -> Arc<ClientConfig> {
        anonymous_tls(self.root.certificate_pem())
    }
}

/// Returns a client configuration that trusts the given root CA and has no certificate.
pub(crate) fn anonymous_tls(root_pem: &str) -> Arc<ClientConfig> {
    Arc::new(client_builder(verifier(root_pem, ExpiredPolicy::Reject)).with_no_client_auth())
}

pub(crate) fn node_tls(root_pem: &str, certificate_pem: &str, key_pem: &str) -> NodeTls {
    let provider = Arc::new(shoal_tls::provider());
    let chain = vec![CertificateDer::from_pem_slice(certificate_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).unwrap();
    let server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier(root_pem, ExpiredPolicy::Allow))
        .with_single_cert(chain.clone(), key.clone_key())
        .unwrap();
    let client = |expired| {
        let builder = client_builder(verifier(root_pem, expired));
        Arc::new(builder.with_client_auth_cert(chain.clone(), key.clone_key()).unwrap())
    };
    let (client, client_allow_expired) = (client(ExpiredPolicy::Reject), client(ExpiredPolicy::Allow));
    NodeTls {
        client,
        client_allow_expired,
        server: Arc::new(server),
        clock: SwarmClock::default(),
    }
}

fn verifier(root_pem: &str, expired: ExpiredPolicy) -> Arc<SwarmVerifier> {
    let roots = roots(root_pem);
    Arc::new(SwarmVerifier::new(
        move || Ok(roots.clone()),
        &SwarmClock::default(),
        expired,
    ))
}

fn client_builder(
    verifier: Arc<SwarmVerifier>,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
}

fn roots(pem: &str) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap())
        .unwrap();
    roots
}
