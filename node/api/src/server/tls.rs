//! TLS for the API's TCP listeners: loads the certificates and performs the handshake.
//!
//! The daemon's settings decide whether TLS and client authentication are used. This module never falls back to less
//! than it was asked for: a file that cannot be used is an error.

use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use shoal_spawn::boxed;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::limits::{REVOCATION_DELAY, TLS_HANDSHAKE_TIMEOUT};

/// The PEM files that the server's TLS configuration is built from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate, followed by any intermediates.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Clients must present a certificate signed by one of these CAs. `None` accepts every client.
    pub client_ca: Option<PathBuf>,
}

/// A TLS file is missing or cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("failed to load {flag} {path}; it must be a PEM file with {expected}")]
pub struct TlsError {
    flag: &'static str,
    path: PathBuf,
    expected: &'static str,
    #[source]
    source: Box<dyn std::error::Error + Send + Sync>,
}

/// A loaded TLS configuration; cheap to clone.
#[derive(Debug, Clone)]
pub struct ServerTls(Arc<ServerConfig>);

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl ServerTls {
    #[must_use]
    pub fn new(config: ServerConfig) -> Self {
        Self(Arc::new(config))
    }

    /// Reads and checks the files.
    ///
    /// # Errors
    /// [`TlsError`] names the flag and the file that is unreadable, empty, or does not match the certificate.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        let chain = certificates(&files.certificate);
        let chain = chain.map_err(load_error("--tlscert", &files.certificate, "the daemon's certificate"))?;
        let verifier = match &files.client_ca {
            Some(path) => client_verifier(path).map_err(load_error(
                "--tlscacert",
                path,
                "the CA that signs client certificates",
            ))?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let configure = || -> Result<ServerConfig, Cause> {
            let builder = ServerConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
                .with_safe_default_protocol_versions()?;
            let key = PrivateKeyDer::from_pem_slice(&read_pem(&files.key)?)?;
            Ok(builder
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain, key)?)
        };
        let config = configure().map_err(load_error("--tlskey", &files.key, "the unencrypted key of --tlscert"))?;
        Ok(Self(Arc::new(config)))
    }

    /// Performs the handshake, including the check of the client's certificate.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<TlsSocket> {
        let handshake = TlsAcceptor::from(Arc::clone(&self.0)).accept(stream);
        let stream = tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(TlsSocket {
            stream,
            revocation: JoinSet::new(),
        })
    }
}

/// A TLS connection that passes empty writes directly to the TCP socket.
///
/// Attach sessions and tunnels make empty writes to learn whether a silent client is still connected. On the TCP
/// socket, such a write sends nothing, and fails if the client has gone. The TLS layer would not pass it on.
pub(super) struct TlsSocket {
    stream: TlsStream<TcpStream>,
    /// The task of [`Self::close_when`], which is cancelled when the socket is dropped.
    revocation: JoinSet<io::Result<()>>,
}

impl TlsSocket {
    /// Returns the client's certificate in DER, if it presented one.
    pub(super) fn certificate(&self) -> Option<Vec<u8>> {
        let (_, session) = self.stream.get_ref();
        Some(session.peer_certificates()?.first()?.to_vec())
    }

    /// Shuts the TCP socket down when `revoked` resolves, which ends any stream, whichever task owns it by then.
    pub(super) fn close_when(&mut self, revoked: BoxFuture<'static, ()>) -> io::Result<()> {
        let (tcp, _) = self.stream.get_ref();
        let socket = std::net::TcpStream::from(tcp.as_fd().try_clone_to_owned()?);
        self.revocation.spawn(boxed(async move {
            revoked.await;
            // Users who renew their own certificate revoke this connection's. The delay lets them receive the response
            // with the new one.
            tokio::time::sleep(REVOCATION_DELAY).await;
            socket.shutdown(std::net::Shutdown::Both)
        }));
        Ok(())
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            let (tcp, _) = self.stream.get_mut();
            return Pin::new(tcp).poll_write(cx, bytes);
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Returns a function that wraps a cause in the error for the file of `flag`.
fn load_error(flag: &'static str, path: &Path, expected: &'static str) -> impl FnOnce(Cause) -> TlsError {
    let path = path.to_owned();
    move |source| TlsError {
        flag,
        path,
        expected,
        source,
    }
}

fn client_verifier(path: &Path) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, Cause> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate)?;
    }
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(shoal_tls::provider())).build()?)
}

fn read_pem(path: &Path) -> Result<Vec<u8>, pem::Error> {
    Ok(shoal_syntax::text::pem(&std::fs::read(path).map_err(pem::Error::Io)?).into_bytes())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let certificates = CertificateDer::pem_slice_iter(&read_pem(path)?).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() {
        Err(pem::Error::NoItemsFound.into())
    } else {
        Ok(certificates)
    }
}
