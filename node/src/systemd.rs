//! The service manager's protocols: readiness notification (sd_notify(3)) and socket activation (sd_listen_fds(3)).
//!
//! Both are announced in environment variables, which this module removes, so that no child process can act as the
//! daemon.

#![expect(unsafe_code, reason = "adopts inherited descriptors and changes the environment")]

use std::ffi::OsString;
use std::io;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use sd_notify::NotifyState;

/// A socket that the service manager passed to the daemon.
#[derive(Debug)]
pub(crate) struct ActivatedSocket {
    /// The socket unit's `FileDescriptorName`.
    pub(crate) name: String,
    pub(crate) socket: OwnedFd,
}

/// Reports the daemon's state to the socket that `NOTIFY_SOCKET` named. Does nothing without a service manager.
#[derive(Debug, Clone)]
pub(crate) struct Notifier(Option<OsString>);

/// Takes what the service manager passed. Call it before the process starts a thread or opens a file.
pub(crate) fn take_environment() -> io::Result<(Notifier, Vec<ActivatedSocket>)> {
    let notifier = Notifier(std::env::var_os("NOTIFY_SOCKET"));
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    // This also sets close-on-exec on each descriptor.
    let descriptors = sd_notify::listen_fds()?;
    for variable in ["NOTIFY_SOCKET", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"] {
        // SAFETY: the process has only one thread, so nothing reads the environment concurrently.
        unsafe { std::env::remove_var(variable) };
    }
    let mut names = names.split(':');
    let adopt = |descriptor| ActivatedSocket {
        name: names.next().unwrap_or_default().to_owned(),
        // SAFETY: the descriptor is open and was passed to this process. With the variables removed, nothing else
        // adopts it.
        socket: unsafe { OwnedFd::from_raw_fd(descriptor) },
    };
    Ok((notifier, descriptors.map(adopt).collect()))
}

impl Notifier {
    pub(crate) fn send(&self, state: &NotifyState<'_>) {
        // `sd_notify::notify` cannot be used, because it reads `NOTIFY_SOCKET`, which `take_environment` has removed.
        let Some(socket) = &self.0 else { return };
        let address = match socket.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(socket),
        };
        let message = format!("{state}\n");
        let sent = address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
        if let Err(error) = sent {
            tracing::warn!(%error, %state, "failed to notify the service manager");
        }
    }
}
