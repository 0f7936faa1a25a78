//! This node's identity: its private key, its certificate and the root CA that it trusts, both on disk and as TLS
//! configuration.
//!
//! The key is generated here and never leaves the host. Everything that uses TLS shares one [`NodeIdentity`]. Renewal
//! replaces its content atomically, and later connections use the new certificate. [`Keystore`] stores it on disk.
//! Invariant: either the key, certificate and root all exist and match, or none exists.

mod enroll;
mod files;
mod keystore;
mod tls;

use std::sync::Arc;

use arc_swap::ArcSwap;
use shoal_manager::ca::{CaError, Identity, Validity, fingerprint, issuer_fingerprint};
use shoal_manager::keys::UnlockKey;
use shoal_manager::tls::SwarmClock;
use shoal_proto::model::{NodeCertificate, Sensitive, Timestamp};

pub use enroll::{EnrollError, TransportError, enroll, renew};
pub use files::{CertificateFiles, FilesError};
pub use keystore::{Keystore, is_locked};
pub use tls::{TlsError, node_tls};

/// A matching private key, certificate and root CA certificate.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// PEM, leaf first.
    pub certificate_pem: String,
    /// PEM, PKCS#8.
    pub key_pem: Sensitive,
    /// PEM.
    pub root_pem: String,
    /// The node, role and cluster named in the certificate.
    pub holder: Identity,
    pub validity: Validity,
    /// The fingerprints of the issuer and of the trusted root.
    pub certificate: NodeCertificate,
}

/// The CA's response to an enrollment or renewal.
#[derive(Debug, Clone)]
pub struct Enrolled {
    pub credentials: Credentials,
    /// The autolock key. Sent only to managers.
    pub unlock_key: Option<UnlockKey>,
    /// The manager's time when it responded.
    pub time: Timestamp,
}

impl Credentials {
    /// Parses the certificate and builds the credentials.
    ///
    /// # Errors
    /// Fails if the certificate is not a swarm node certificate.
    pub fn new(certificate_pem: String, key_pem: Sensitive, root_pem: String) -> Result<Self, CaError> {
        let holder = Identity::from_pem(&certificate_pem)?;
        let validity = Validity::from_pem(&certificate_pem)?;
        let issuer = issuer_fingerprint(&certificate_pem, &root_pem)?;
        let certificate = NodeCertificate {
            issuer,
            trusted: fingerprint(&root_pem)?,
            since: validity.not_before,
        };
        Ok(Self {
            certificate_pem,
            key_pem,
            root_pem,
            holder,
            validity,
            certificate,
        })
    }
}

/// A shared handle to the node's current credentials.
#[derive(Debug, Clone)]
pub struct NodeIdentity {
    current: Arc<ArcSwap<Credentials>>,
    clock: SwarmClock,
}

impl NodeIdentity {
    #[must_use]
    pub fn new(credentials: Credentials) -> Self {
        Self {
            current: Arc::new(ArcSwap::from_pointee(credentials)),
            clock: SwarmClock::default(),
        }
    }

    #[must_use]
    pub fn current(&self) -> Arc<Credentials> {
        self.current.load_full()
    }

    /// Returns the clock against which certificate validity is checked.
    #[must_use]
    pub fn clock(&self) -> &SwarmClock {
        &self.clock
    }

    /// Returns whether the certificate has expired. Managers then accept it only for renewal.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.clock.now() > self.current().validity.not_after
    }

    /// Replaces the credentials. New connections use the new ones.
    pub fn replace(&self, enrolled: Enrolled) {
        self.clock.set(enrolled.time);
        self.current.store(Arc::new(enrolled.credentials));
    }
}
