//! Verifies the certificates of servers in the two ways that rustls does not offer: not at all, and by a list that may
//! contain the server's own certificate.
//!
//! Registries, tasks behind the proxy and the client's `--tls` need these. The nodes of a swarm verify each other with
//! `SwarmVerifier` in `shoal-manager`. The module `provider` selects the cryptography for all of them.

mod provider;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

pub use self::provider::{client_builder, provider, server_builder};

/// Judges a server's certificate that is itself on the list of trusted ones, for example by its dates.
pub type ListedCheck = fn(&CertificateDer<'_>, UnixTime) -> Result<(), CertificateError>;

/// The certificates that a [`Verifier`] trusts.
#[derive(Debug)]
pub struct Trusted {
    /// The certificates that may sign a server's chain.
    pub roots: RootCertStore,
    /// The certificates that a server may present itself. `openssl req -x509` marks a self-signed certificate as a CA,
    /// which webpki refuses as the end of a chain.
    pub listed: Vec<CertificateDer<'static>>,
    pub check_listed: ListedCheck,
}

/// Decides whether to accept a server.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts every server.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Accepts a server whose certificate has its name, and is listed or signed by a root.
    #[must_use]
    pub fn trusting(trusted: Trusted) -> Self {
        Self {
            trusted: Some(trusted),
            algorithms: provider().signature_verification_algorithms,
        }
    }

    /// Accepts every server. It does not parse the certificate, because webpki refuses the X.509 version 1 of old
    /// scripts. A signature by an unverified key proves nothing, so it does not check the handshake's signature either.
    #[must_use]
    pub fn insecure() -> Self {
        Self {
            trusted: None,
            algorithms: provider().signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        let is_listed = trusted.listed.iter().any(|listed| listed[..] == certificate[..]);
        if is_listed {
            (trusted.check_listed)(certificate, now)?;
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &trusted.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trusted {
            Some(_) => verify_tls12_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trusted {
            Some(_) => verify_tls13_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
