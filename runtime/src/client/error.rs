//! Errors from calls to the keeper.

use std::io;
use std::path::PathBuf;

use crate::failure::Failure;
use crate::wire::PROTOCOL_VERSION;

/// Error from a call to the keeper. `Rejected` is the keeper's own response. With any other variant the call's outcome
/// is unknown; use `list` to find out.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// The keeper rejected the request or failed to execute it.
    #[error(transparent)]
    Rejected(#[from] Failure),
    /// Nothing is listening on the socket.
    #[error("failed to connect to the keeper at {}", socket.display())]
    Connect { socket: PathBuf, source: io::Error },
    /// The keeper binary could not be started.
    #[error("failed to start the keeper {}", binary.display())]
    Launch { binary: PathBuf, source: io::Error },
    /// The keeper exited before it started serving.
    #[error("the keeper {} exited immediately: {message}", binary.display())]
    ExitedAtStartup {
        binary: PathBuf,
        /// The keeper's stderr output.
        message: String,
    },
    /// The caller is a systemd service with its own mount namespace.
    #[error(
        "systemd started the daemon in a private mount namespace, so its mounts would be lost at a restart; remove \
         PrivateTmp=, PrivateMounts=, ProtectSystem=, ProtectHome=, ReadOnlyPaths= and similar settings from the unit \
         and its drop-ins (see `systemctl cat shoald`)"
    )]
    PrivateMountNamespace,
    /// The running keeper cannot see the caller's mounts.
    #[error(
        "the running keeper (pid {pid}) is in a different mount namespace from the daemon, so containers would not \
         see the daemon's mounts; start the daemon without PrivateTmp= or `unshare --mount`, and if the keeper was \
         started with them, reboot or stop it and its containers with `shoald cleanup`"
    )]
    OtherMountNamespace { pid: u32 },
    /// The connection was lost during the call.
    #[error("the connection to the keeper was lost")]
    Disconnected,
    #[error("the keeper did not respond within {seconds} s")]
    Timeout { seconds: u64 },
    /// The keeper belongs to a newer release.
    #[error(
        "the running keeper uses protocol version {version}, but this program supports only version \
         {PROTOCOL_VERSION}; install the release that started the keeper, or a newer one"
    )]
    UnsupportedVersion {
        /// The keeper's protocol version.
        version: u8,
    },
    /// The keeper sent a message that this client does not understand.
    #[error("protocol violation by the keeper: {0}")]
    Protocol(String),
}
