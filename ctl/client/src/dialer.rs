//! Opens byte streams to an address. Every kind of stream supports half-close, which `exec` needs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use shoal_console::error::{AddressOrigin, Error, reason};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use crate::host::DaemonAddress;
use crate::limits::CONNECT_TIMEOUT;
use crate::ssh::{RootShell, SshStream};

/// A connection over any transport.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The settings that are the same for all managers of a context.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    pub(crate) origin: AddressOrigin,
    /// Set only for a TCP address.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Set only for the daemon of a host to which the command has already logged in.
    pub(crate) shell: Option<Arc<RootShell>>,
    pub(crate) ssh_timeout: Duration,
}

impl Dialer {
    /// Connects to `host`, and completes the TLS handshake if there is one.
    pub(crate) async fn dial(&self, host: &DaemonAddress) -> Result<Box<dyn Stream>, Error> {
        let connect_error = |source| Error::Connect {
            host: host.to_string(),
            origin: self.origin.clone(),
            source,
        };
        match host {
            DaemonAddress::Unix(path) => Ok(Box::new(UnixStream::connect(path).await.map_err(connect_error)?)),
            DaemonAddress::Tcp(address, port) => {
                let stream = TcpStream::connect((address.as_str(), *port))
                    .await
                    .map_err(connect_error)?;
                stream.set_nodelay(true).map_err(connect_error)?;
                let Some(config) = &self.tls else {
                    return Ok(Box::new(stream));
                };
                let name = ServerName::try_from(address.clone()).map_err(|error| self.handshake_error(host, &error))?;
                let handshake = TlsConnector::from(Arc::clone(config)).connect(name, stream);
                let result = tokio::time::timeout(CONNECT_TIMEOUT, handshake).await;
                let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                Ok(Box::new(result.map_err(|error| self.handshake_error(host, &error))?))
            }
            DaemonAddress::Ssh(host) => {
                let stream = match &self.shell {
                    Some(shell) => shell.dial().await,
                    None => SshStream::open(host, self.ssh_timeout),
                };
                Ok(Box::new(stream.map_err(|source| Error::SshProgram { source })?))
            }
        }
    }

    /// Describes a connection that was opened but failed before the first response.
    pub(crate) fn handshake_error(&self, host: &DaemonAddress, error: &(dyn std::error::Error + 'static)) -> Error {
        let hint = match (host, &self.tls) {
            (DaemonAddress::Ssh(_), _) => {
                "check that ssh can log in, and that the remote host has shoal on its PATH and runs shoald"
            }
            (DaemonAddress::Tcp(..), Some(_)) => {
                "check that the daemon serves TLS on this port, that its certificate names this host and is signed by \
                 your CA (--tlscacert), and that it accepts your client certificate (--tlscert, --tlskey)"
            }
            (DaemonAddress::Tcp(..), None) => "if the daemon requires TLS, add --tlsverify or set DOCKER_TLS_VERIFY=1",
            (DaemonAddress::Unix(_), _) => "the daemon may be restarting: run the command again, then check its log",
        };
        let mut root_cause = error;
        while let Some(source) = root_cause.source() {
            root_cause = source;
        }
        Error::Handshake {
            host: host.to_string(),
            reason: reason(root_cause),
            hint,
        }
    }
}

/// Reads from a hijacked connection. As in `docker`, a TLS peer that closes without `close_notify` ends the stream.
pub async fn read_hijacked(stream: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> io::Result<usize> {
    match stream.read(buffer).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        result => result,
    }
}
