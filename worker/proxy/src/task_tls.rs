//! HTTPS to tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use shoal_proto::model::{RouteSpec, ServiceRecord, TaskTls};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What a task's certificate must show. Routes share connections only if they agree on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    Any,
    /// `roots` is in PEM. If the config is missing, it is empty and no task is trusted.
    Named {
        name: String,
        roots: String,
    },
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

    /// Connections are pooled, so the settings are built for each one and take no memory between them.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        is_http2: bool,
    ) -> io::Result<Box<TlsStream<TcpStream>>> {
        let (name, roots) = match self {
            Self::Any => (ServerName::from(address.ip()), None),
            Self::Named { name, roots } => (
                ServerName::try_from(name.clone()).map_err(io::Error::other)?,
                Some(CertificateDer::pem_slice_iter(roots.as_bytes()).flatten().collect()),
            ),
        };
        let provider = default_provider();
        let verifier = Verifier {
            roots,
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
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

#[derive(Debug)]
struct Verifier {
    /// With `None`, the certificate is not even parsed, because webpki refuses the X.509 version 1 of old scripts.
    roots: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            let parsed = ParsedCertificate::try_from(certificate)?;
            // A self-signed certificate is often marked as a CA, which webpki refuses as the end of a chain.
            if !roots.contains(certificate) {
                let mut store = RootCertStore::empty();
                store.add_parsable_certificates(roots.iter().cloned());
                verify_server_cert_signed_by_trust_anchor(&parsed, &store, intermediates, now, self.algorithms.all)?;
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.roots {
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
        match self.roots {
            Some(_) => verify_tls13_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
