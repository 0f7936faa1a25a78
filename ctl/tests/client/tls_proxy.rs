//! A TLS server on a loopback port that forwards to a fake daemon, and the certificates for it.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use tokio::io::{AsyncWriteExt, copy, split};
use tokio::net::{TcpListener, UnixStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

use crate::fake::FakeDaemon;

/// Creates RSA certificates in `dir` with the kind of commands that Docker's manual uses. The client certificate has no
/// extensions, so OpenSSL before 3.2 makes it X.509 v1.
pub(crate) fn create_certificates(dir: &Path) {
    let script = "
        for key in ca-key server-key key; do openssl genrsa -out $key.pem 2048; done
        openssl req -new -x509 -days 2 -key ca-key.pem -subj /CN=ca -out ca.pem
        sign() { openssl x509 -req -days 2 -CA ca.pem -CAkey ca-key.pem -CAcreateserial \"$@\"; }
        printf 'subjectAltName = IP:127.0.0.1\\nextendedKeyUsage = serverAuth\\n' >server.cnf
        openssl req -new -key server-key.pem -subj /CN=server | sign -extfile server.cnf -out server-cert.pem
        openssl req -new -key key.pem -subj /CN=client | sign -out cert.pem
        openssl rsa -in key.pem -traditional -out key-pkcs1.pem
        openssl rsa -in key.pem -pubout -out public.pem";
    std::fs::create_dir_all(dir).unwrap();
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Stops when dropped.
pub(crate) struct TlsProxy {
    pub(crate) port: u16,
    _runtime: Runtime,
}

impl TlsProxy {
    /// Serves `daemon` to the holder of `cert.pem`. Closes connections without `close_notify`, as some servers do.
    pub(crate) fn start(daemon: &FakeDaemon, dir: &Path) -> Self {
        let client = PinnedClient {
            certificate: CertificateDer::from_pem_file(dir.join("cert.pem")).unwrap(),
            key: SubjectPublicKeyInfoDer::from_pem_file(dir.join("public.pem")).unwrap(),
        };
        let chain = vec![CertificateDer::from_pem_file(dir.join("server-cert.pem")).unwrap()];
        let config = ServerConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(Arc::new(client))
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(dir.join("server-key.pem")).unwrap())
            .unwrap();
        let (acceptor, socket) = (TlsAcceptor::from(Arc::new(config)), daemon.socket());
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let port = listener.local_addr().unwrap().port();
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (handshake, socket) = (acceptor.accept(stream), socket.clone());
                tokio::spawn(async move {
                    let (mut from_client, mut to_client) = split(handshake.await?);
                    let (mut from_daemon, mut to_daemon) = UnixStream::connect(socket).await?.into_split();
                    tokio::spawn(async move {
                        copy(&mut from_client, &mut to_daemon).await?;
                        to_daemon.shutdown().await
                    });
                    copy(&mut from_daemon, &mut to_client).await
                });
            }
        });
        Self {
            port,
            _runtime: runtime,
        }
    }
}

/// Accepts exactly one client certificate. rustls's own verifier cannot parse X.509 v1.
#[derive(Debug)]
struct PinnedClient {
    certificate: CertificateDer<'static>,
    key: SubjectPublicKeyInfoDer<'static>,
}

impl ClientCertVerifier for PinnedClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if certificate.as_ref() != self.certificate.as_ref() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = shoal_tls::provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &self.key, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        shoal_tls::provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
