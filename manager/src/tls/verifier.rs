//! Verifies peer certificates against the swarm's current root CA and their expiry time.
//!
//! The signature and possession of the key are always verified. A certificate that is not yet valid is accepted: the CA
//! never postdates certificates, so the signer's clock is ahead of this one, and the certificate is newer than any that
//! could have leaked. An expired certificate is rejected unless the [`SwarmVerifier`] allows it. Code that uses such a
//! verifier must limit the peer to rejoining: renewing its certificate and, among managers, electing a leader that can
//! sign it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::SwarmClock;
use crate::ca::Validity;

/// How expired certificates are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiredPolicy {
    /// The handshake fails.
    Reject,
    /// The handshake succeeds if nothing else is wrong.
    Allow,
}

/// A certificate verifier for both sides of a handshake. Clients without a certificate are accepted.
pub struct SwarmVerifier {
    roots: Box<dyn Fn() -> Result<RootCertStore, rustls::Error> + Send + Sync>,
    clock: SwarmClock,
    expired: ExpiredPolicy,
    provider: Arc<CryptoProvider>,
}

impl SwarmVerifier {
    /// Creates a verifier that calls `roots` on every handshake.
    pub fn new(
        roots: impl Fn() -> Result<RootCertStore, rustls::Error> + Send + Sync + 'static,
        clock: &SwarmClock,
        expired: ExpiredPolicy,
    ) -> Self {
        let provider = Arc::new(shoal_tls::provider());
        Self {
            roots: Box::new(roots),
            clock: clock.clone(),
            expired,
            provider,
        }
    }

    /// Checks expiry, and returns the time to pass to webpki, which would otherwise reject a certificate that is not
    /// yet valid or whose expiry is allowed. That time is the last moment at which the certificate and its cross-signed
    /// root are both valid. An intermediate that has already expired is ignored here, and fails any chain that needs
    /// it.
    fn validation_time(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<UnixTime, rustls::Error> {
        let validity = Validity::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let not_before = unix_time(validity.not_before.0);
        let not_after = unix_time(validity.not_after.0);
        let time = unix_time(self.clock.now().0);
        if self.expired == ExpiredPolicy::Reject && time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after }.into());
        }
        // The moment in the certificate's validity period that is closest to the current time.
        let closest_valid_time = time.min(not_after).max(not_before);
        let intermediate_expiries = intermediates
            .iter()
            .filter_map(|der| Validity::from_der(der).ok())
            .map(|intermediate| unix_time(intermediate.not_after.0))
            .filter(|expiry| *expiry >= closest_valid_time);
        Ok(intermediate_expiries.fold(not_after, Ord::min))
    }

    fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.provider.signature_verification_algorithms
    }
}

impl fmt::Debug for SwarmVerifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SwarmVerifier")
            .field("expired", &self.expired)
            .finish_non_exhaustive()
    }
}

/// Converts nanoseconds since the Unix epoch. An earlier time becomes the epoch.
fn unix_time(nanos: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_nanos(nanos.try_into().unwrap_or_default()))
}

fn builder_error(error: rustls::server::VerifierBuilderError) -> rustls::Error {
    rustls::Error::General(error.to_string())
}

impl ServerCertVerifier for SwarmVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let roots = Arc::new((self.roots)()?);
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider)
            .build()
            .map_err(builder_error)?;
        verifier.verify_server_cert(
            end_entity,
            intermediates,
            name,
            ocsp,
            self.validation_time(end_entity, intermediates)?,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, self.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, self.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms().supported_schemes()
    }
}

impl ClientCertVerifier for SwarmVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A node has only one certificate, so it needs no hints.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let roots = Arc::new((self.roots)()?);
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider)
            .build()
            .map_err(builder_error)?;
        verifier.verify_client_cert(
            end_entity,
            intermediates,
            self.validation_time(end_entity, intermediates)?,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, self.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, self.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject;
    use shoal_proto::model::{ClusterId, Id, NodeId, Role, RootCa, Timestamp};

    use super::super::wall_clock;
    use super::*;
    use crate::ca::{IssueParams, KeyAndRequest, RootSigner, RotationTarget, rotate};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn days_ago(days: i64) -> Timestamp {
        Timestamp(wall_clock().0 - days * DAY.as_nanos() as i64)
    }

    /// Returns whether a verifier that trusts `trusted` accepts a one-day certificate signed by `root`.
    fn is_accepted(
        trusted: &RootSigner,
        root: &RootSigner,
        signed: Timestamp,
        clock: &SwarmClock,
        expired: ExpiredPolicy,
    ) -> bool {
        let (node, cluster) = (NodeId::from_random(1), ClusterId::from_random(2));
        let issuance = IssueParams {
            node,
            role: Role::Manager,
            cluster,
            expiry: DAY,
        };
        let pem = root
            .sign(&KeyAndRequest::generate().unwrap().request_pem, &issuance, signed)
            .unwrap();
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let anchor = CertificateDer::from_pem_slice(trusted.certificate_pem().as_bytes()).unwrap();
        let roots = move || {
            let mut roots = RootCertStore::empty();
            roots.add(anchor.clone())?;
            Ok(roots)
        };
        let verifier = SwarmVerifier::new(roots, clock, expired);
        let name = ServerName::try_from(crate::tls::MANAGER_SERVER_NAME).unwrap();
        let as_client = verifier.verify_client_cert(&certificate, &[], UnixTime::now()).is_ok();
        assert_eq!(
            verifier
                .verify_server_cert(&certificate, &[], &name, &[], UnixTime::now())
                .is_ok(),
            as_client
        );
        as_client
    }

    #[test]
    fn only_the_expiry_date_is_checked() {
        let root = RootSigner::generate(days_ago(200)).unwrap();
        let clock = SwarmClock::default();
        let accepts = |signed, clock, expired| is_accepted(&root, &root, signed, clock, expired);
        assert!(accepts(days_ago(0), &clock, ExpiredPolicy::Reject));
        assert!(
            accepts(days_ago(-100), &clock, ExpiredPolicy::Reject),
            "signed by a clock that is ahead"
        );
        assert!(!accepts(days_ago(2), &clock, ExpiredPolicy::Reject));
        assert!(accepts(days_ago(2), &clock, ExpiredPolicy::Allow));
        clock.set(days_ago(2));
        assert!(
            accepts(days_ago(2), &clock, ExpiredPolicy::Reject),
            "this host's clock is ahead"
        );
    }

    #[test]
    fn a_certificate_may_outlive_its_cross_signed_root() {
        let accepts = |rotated: Timestamp, expiry: Duration| {
            let old = RootSigner::generate(rotated).unwrap().to_stored();
            let rotating = RootCa {
                next_root: rotate(&old, RotationTarget::New, rotated).unwrap().to,
                ..old.clone()
            };
            let (node, cluster) = (NodeId::from_random(1), ClusterId::from_random(2));
            let issuance = IssueParams {
                node,
                role: Role::Worker,
                cluster,
                expiry,
            };
            let request = KeyAndRequest::generate().unwrap().request_pem;
            let pem = RootSigner::from_stored(&rotating)
                .unwrap()
                .sign(&request, &issuance, rotated)
                .unwrap();
            let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
                .map(Result::unwrap)
                .collect();
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(old.certificate_pem.as_bytes()).unwrap())
                .unwrap();
            let verifier = SwarmVerifier::new(move || Ok(roots.clone()), &SwarmClock::default(), ExpiredPolicy::Reject);
            verifier
                .verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
                .is_ok()
        };
        let century = DAY * 36_500;
        assert!(accepts(days_ago(1), century));
        assert!(
            !accepts(days_ago(21 * 365), century),
            "the cross-signed root has expired"
        );
    }

    #[test]
    fn rejects_certificates_of_another_root() {
        let (ours, theirs) = (
            RootSigner::generate(days_ago(3)).unwrap(),
            RootSigner::generate(days_ago(3)).unwrap(),
        );
        for signed in [0, 2, -2] {
            assert!(!is_accepted(
                &ours,
                &theirs,
                days_ago(signed),
                &SwarmClock::default(),
                ExpiredPolicy::Allow
            ));
        }
    }
}
