//! Listen addresses and their bound sockets. This module owns a Unix socket's file: it replaces a stale one, fails if
//! another daemon is serving it, and sets its mode and group. It also adopts sockets that another process created.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use nix::sys::socket::{Backlog, SockType, getsockopt, listen, sockopt};
use tokio::net::{TcpListener, UnixListener, UnixStream};

use super::tls::ServerTls;

/// An address from `-H`/`--host`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// `unix://PATH`.
    Unix(PathBuf),
    /// `tcp://ADDRESS[:PORT]`; port 2375 when none is given.
    Tcp(SocketAddr),
    /// `fd://[NAME]`: the sockets that systemd passed, or only those with this name.
    Activated(Option<String>),
}

/// Who may connect to a listener.
#[derive(Debug, Clone, Default)]
pub struct ListenAccess {
    /// For TCP listeners; `None` serves plain HTTP.
    pub tls: Option<ServerTls>,
    /// For Unix sockets: the ID of the group whose members may connect.
    pub group: Option<u32>,
}

/// A bound, listening socket.
#[derive(Debug)]
pub enum Listener {
    /// A Unix socket of the daemon. Its clients are administrators.
    Unix(UnixListener),
    /// A TCP address of the daemon, with or without TLS. Its clients are administrators.
    Tcp(TcpListener, Option<ServerTls>),
    /// The read-only socket, through which containers discover services.
    Tasks(UnixListener),
    /// The port on which the swarm serves its users, whose rights depend on their roles.
    Users(TcpListener, ServerTls),
}

/// An address is invalid or cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("invalid listen address {address:?}: {reason}; expected unix:///PATH, tcp://IP[:PORT] or fd://[NAME]")]
    Address { address: String, reason: &'static str },
    #[error("another daemon is listening on {0:?}; stop it, or choose another socket with --host")]
    InUse(PathBuf),
    #[error("{0:?} exists and is not a socket; remove it, or choose another path with --host")]
    NotASocket(PathBuf),
    #[error(
        "systemd passed a socket that cannot serve the API: use ListenStream with a path or a TCP address, and Accept=no"
    )]
    UnusableSocket,
    #[error("failed to {step} {address}")]
    Io {
        step: &'static str,
        address: String,
        #[source]
        source: io::Error,
    },
}

impl ListenAddress {
    /// Binds the address.
    ///
    /// # Errors
    /// Fails if the address is in use or cannot be bound. Another daemon's socket is never modified.
    pub async fn bind(&self, access: &ListenAccess) -> Result<Listener, ListenError> {
        match self {
            Self::Unix(path) => {
                let listener = bind_unix(path).await?;
                self.set_socket_access(access.group)?;
                Ok(Listener::Unix(listener))
            }
            Self::Tcp(address) => {
                let listener = TcpListener::bind(address).await.map_err(self.failed("bind"))?;
                Ok(Listener::Tcp(listener, access.tls.clone()))
            }
            Self::Activated(_) => Err(ListenError::Address {
                address: self.to_string(),
                reason: "only systemd can bind it",
            }),
        }
    }

    /// Returns the address on which `socket` listens.
    ///
    /// # Errors
    /// Fails unless it is a listening TCP socket, or a Unix stream socket with a file. An abstract Unix socket has no
    /// permissions, so every user could connect.
    pub fn of_socket(socket: &OwnedFd) -> Result<Self, ListenError> {
        let listens = getsockopt(socket, sockopt::AcceptConn) == Ok(true)
            && getsockopt(socket, sockopt::SockType) == Ok(SockType::Stream);
        if !listens {
            return Err(ListenError::UnusableSocket);
        }
        Self::bound_to(socket).ok_or(ListenError::UnusableSocket)
    }

    /// Returns the path or the TCP address to which `socket` is bound.
    fn bound_to(socket: &OwnedFd) -> Option<Self> {
        let as_unix = std::os::unix::net::UnixListener::from(socket.try_clone().ok()?);
        if let Ok(address) = as_unix.local_addr() {
            return address.as_pathname().map(|path| Self::Unix(path.to_owned()));
        }
        let as_tcp = std::net::TcpListener::from(socket.try_clone().ok()?);
        as_tcp.local_addr().ok().map(Self::Tcp)
    }

    /// Takes over a socket that already listens on this address. Call it in the context of a Tokio runtime.
    ///
    /// # Errors
    /// Fails if `socket` is not such a socket.
    pub fn adopt(&self, socket: OwnedFd, access: &ListenAccess) -> Result<Listener, ListenError> {
        self.listen_again(socket, access).map_err(self.failed("listen on"))
    }

    fn listen_again(&self, socket: OwnedFd, access: &ListenAccess) -> io::Result<Listener> {
        // Listen again, so that clients see this process as the server: SO_PEERCRED names the last process that
        // called listen(2).
        listen(&socket, Backlog::MAXCONN)?;
        if let Self::Unix(_) = self {
            let listener = std::os::unix::net::UnixListener::from(socket);
            listener.set_nonblocking(true)?;
            return UnixListener::from_std(listener).map(Listener::Unix);
        }
        let listener = std::net::TcpListener::from(socket);
        listener.set_nonblocking(true)?;
        Ok(Listener::Tcp(TcpListener::from_std(listener)?, access.tls.clone()))
    }

    /// Lets only the owner and `group` connect to a Unix socket. `None` means the daemon's own group.
    ///
    /// # Errors
    /// Fails if the socket file cannot be changed.
    pub fn set_socket_access(&self, group: Option<u32>) -> Result<(), ListenError> {
        let Self::Unix(path) = self else { return Ok(()) };
        let group = group.unwrap_or_else(|| nix::unistd::getegid().as_raw());
        std::os::unix::fs::chown(path, None, Some(group)).map_err(self.failed("set the group of"))?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(SOCKET_MODE))
            .map_err(self.failed("set the mode of"))
    }

    /// Returns whether both addresses name the same socket, as `/var/run/shoal.sock` and `/run/shoal.sock` do.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self == other
            || self
                .canonical_path()
                .is_some_and(|path| other.canonical_path() == Some(path))
    }

    /// Returns the path of a Unix socket with the symlinks in its directory resolved. The socket need not exist.
    fn canonical_path(&self) -> Option<PathBuf> {
        let Self::Unix(path) = self else { return None };
        let directory = path.parent()?.canonicalize().ok()?;
        Some(directory.join(path.file_name()?))
    }

    fn failed(&self, step: &'static str) -> impl FnOnce(io::Error) -> ListenError {
        move |source| ListenError::Io {
            step,
            address: self.to_string(),
            source,
        }
    }

    /// Removes the socket file after the server has stopped, so that clients fail immediately.
    pub fn remove_socket_file(&self) {
        let Self::Unix(path) = self else { return };
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "failed to remove the socket");
            }
            _ => {}
        }
    }
}

impl Listener {
    /// Returns another descriptor of the same socket.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn duplicate(&self) -> Result<OwnedFd, ListenError> {
        let socket = match self {
            Self::Unix(listener) | Self::Tasks(listener) => listener.as_fd(),
            Self::Tcp(listener, _) | Self::Users(listener, _) => listener.as_fd(),
        };
        let failed = |source| ListenError::Io {
            step: "duplicate",
            address: "the API socket".to_owned(),
            source,
        };
        socket.try_clone_to_owned().map_err(failed)
    }
}

impl FromStr for ListenAddress {
    type Err = ListenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |reason| ListenError::Address {
            address: text.to_owned(),
            reason,
        };
        if let Some(path) = text.strip_prefix("unix://") {
            return if path.starts_with('/') {
                Ok(Self::Unix(path.into()))
            } else {
                Err(invalid("the path is not absolute"))
            };
        }
        if let Some(name) = text.strip_prefix("fd://") {
            return Ok(match name {
                "" | "*" => Self::Activated(None),
                name => Self::Activated(Some(name.to_owned())),
            });
        }
        let host = text.strip_prefix("tcp://").unwrap_or(text);
        if host.contains("://") {
            return Err(invalid("unknown scheme"));
        }
        let host = host.trim_end_matches('/').replace("localhost", "127.0.0.1");
        // `:PORT` means all addresses.
        let with_address = if host.starts_with(':') {
            format!("0.0.0.0{host}")
        } else {
            host.clone()
        };
        if let Ok(address) = with_address.parse() {
            return Ok(Self::Tcp(address));
        }
        match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => Ok(Self::Tcp(SocketAddr::new(ip, DEFAULT_TCP_PORT))),
            Err(_) => Err(invalid("not an IP address with a port")),
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(address) => write!(f, "tcp://{address}"),
            Self::Activated(name) => write!(f, "fd://{}", name.as_deref().unwrap_or_default()),
        }
    }
}

/// Returns a function for `map_err` that adds the failed step and the socket's path to an I/O error.
fn failed(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ListenError {
    move |source| ListenError::Io {
        step,
        address: path.display().to_string(),
        source,
    }
}

async fn bind_unix(path: &Path) -> Result<UnixListener, ListenError> {
    remove_stale(path).await?;
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).map_err(failed("create the directory for", path))?;
    }
    UnixListener::bind(path).map_err(failed("bind", path))
}

/// Removes the socket file if no process is listening on it.
async fn remove_stale(path: &Path) -> Result<(), ListenError> {
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed("stat", path)(error)),
        Ok(found) if !found.file_type().is_socket() => return Err(ListenError::NotASocket(path.into())),
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Ok(_) => Err(ListenError::InUse(path.into())),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).map_err(failed("remove the stale socket", path))
        }
        Err(error) => Err(failed("check for a daemon listening on", path)(error)),
    }
}

/// Docker's socket mode: the owner and the group may connect.
const SOCKET_MODE: u32 = 0o660;

/// Docker's port without TLS.
const DEFAULT_TCP_PORT: u16 = 2375;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listen_addresses() {
        let read = |text: &str| text.parse::<ListenAddress>().map(|address| address.to_string());
        assert_eq!(read("unix:///run/x.sock").unwrap(), "unix:///run/x.sock");
        assert_eq!(read("tcp://127.0.0.1:99").unwrap(), "tcp://127.0.0.1:99");
        assert_eq!(read("tcp://127.0.0.1").unwrap(), "tcp://127.0.0.1:2375");
        assert_eq!(read("tcp://:2375").unwrap(), "tcp://0.0.0.0:2375");
        assert_eq!(read("tcp://localhost:1/").unwrap(), "tcp://127.0.0.1:1");
        assert_eq!(read("tcp://[::1]:7").unwrap(), "tcp://[::1]:7");
        assert_eq!(read("tcp://[::1]").unwrap(), "tcp://[::1]:2375");
        assert_eq!(read("fd://").unwrap(), "fd://");
        assert_eq!(read("fd://api").unwrap(), "fd://api");
        for broken in ["", "x", "unix://x", "tcp://a:b", "tcp://1.2.3.4:99999"] {
            assert!(
                read(broken).unwrap_err().to_string().contains("expected unix:///PATH"),
                "{broken}"
            );
        }
    }

    #[tokio::test]
    async fn replaces_a_stale_socket_but_not_a_live_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/api.sock");
        let address = ListenAddress::Unix(path.clone());
        let access = ListenAccess::default();
        let first = address.bind(&access).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        assert!(matches!(address.bind(&access).await, Err(ListenError::InUse(_))));
        drop(first);
        address.bind(&access).await.unwrap();

        let file = directory.path().join("file");
        std::fs::write(&file, "kept").unwrap();
        assert!(matches!(
            ListenAddress::Unix(file.clone()).bind(&access).await,
            Err(ListenError::NotASocket(_))
        ));
        assert_eq!(std::fs::read_to_string(file).unwrap(), "kept");
    }
}
