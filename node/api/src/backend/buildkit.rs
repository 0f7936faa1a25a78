//! The backend trait for BuildKit's gRPC protocol, which buildx and Compose use to build. The server only upgrades the
//! connections; the backend speaks HTTP/2 on them.

use shoal_boxed_async::boxed_async;
use tokio::io::{AsyncRead, AsyncWrite};

/// Serves upgraded connections. Each call lasts as long as its connection, and is cancelled when the daemon stops.
#[boxed_async]
pub trait BuildKitBackend: Send + Sync + 'static {
    /// Serves the gRPC calls of a client on the connection of `POST /grpc`.
    async fn serve_buildkit(&self, connection: Box<dyn UpgradedConnection>);

    /// Makes the connection of `POST /session` available to builds. On it, the daemon is the gRPC client.
    async fn serve_build_session(&self, session: BuildSession, connection: Box<dyn UpgradedConnection>);
}

/// Identifies the session through which a client offers files, secrets and credentials to its builds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildSession {
    pub id: String,
    /// The same for all sessions that offer the same directory. May be empty.
    pub shared_key: String,
}

/// A connection that no longer carries HTTP/1.
pub trait UpgradedConnection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> UpgradedConnection for T {}
