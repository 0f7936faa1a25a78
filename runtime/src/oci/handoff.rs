//! Hands a new process over to the caller: its terminal, its pidfd and its PID file. Also checks the descriptors that
//! the caller passes to it.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use shoal_fs::{Durability, write_atomic};

use crate::init_process::Launched;
use crate::oci::arguments::Handoff;
use crate::oci::error::{Context, Error, Result};
use crate::wire::send_all;

impl Handoff {
    /// Returns how many descriptors the process inherits after the standard streams: `activated` sockets from systemd,
    /// then those of `--preserve-fds`. Fails if one of them is not open.
    ///
    /// Call it before this program opens a file, which could take the number of a missing descriptor and pass for it.
    pub(super) fn inherited_descriptors(&self, activated: u16) -> Result<u32> {
        let count = u32::from(activated) + u32::from(self.preserve_fds);
        for number in 3..3 + count {
            let is_open = Path::new(&format!("/proc/self/fd/{number}")).is_symlink();
            if !is_open {
                return Err(Error::refused(format!(
                    "descriptor {number} is not open; lower --preserve-fds"
                )));
            }
        }
        Ok(count)
    }

    /// Fails if nobody would hold the master of the process's terminal.
    pub(super) fn check_terminal(&self, terminal: bool, detach: bool) -> Result<()> {
        if terminal && detach && self.console_socket.is_none() {
            let message = "cannot allocate tty without a console socket when the runtime detaches: \
                           pass --console-socket, or set process.terminal to false";
            return Err(Error::refused(message));
        }
        Ok(())
    }

    /// Sends the terminal's master and the pidfd to their sockets, and writes the PID file, each if the command line
    /// asks for it. Returns `master` unless it was sent.
    pub(super) fn deliver(&self, process: &Launched, mut master: Option<OwnedFd>) -> Result<Option<OwnedFd>> {
        if let Some(socket) = &self.console_socket
            && let Some(master) = master.take()
        {
            send(socket, "/dev/ptmx", &master)?;
        }
        if let Some(socket) = &self.pidfd_socket {
            send(socket, "pidfd", &process.pidfd)?;
        }
        if let Some(path) = &self.pid_file {
            let temporary = path.with_file_name(format!(".{}", path.file_name().unwrap_or_default().display()));
            write_atomic(
                &temporary,
                path,
                process.pid.to_string().as_bytes(),
                0o644,
                Durability::Unsynced,
            )
            .context(format_args!("write the PID file {}", path.display()))?;
        }
        Ok(master)
    }

    /// Removes the PID file of a process that failed to start.
    pub(super) fn withdraw(&self) {
        if let Some(path) = &self.pid_file {
            let _missing = std::fs::remove_file(path);
        }
    }
}

fn send(socket: &Path, name: &str, descriptor: &OwnedFd) -> Result<()> {
    UnixStream::connect(socket)
        .and_then(|stream| send_all(stream, name.as_bytes(), &[descriptor.as_fd()]))
        .context(format_args!("send {name} to the socket {}", socket.display()))
}
