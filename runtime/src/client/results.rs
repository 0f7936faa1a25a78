//! The values that calls to the keeper return.

use std::os::fd::OwnedFd;
use std::sync::Weak;

use crate::client::KeeperError;
use crate::client::connection::Connection;
use crate::state::ExecId;
use crate::wire::KeeperRequest;

/// Result of creating a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Created {
    /// Host PID of the container's init process.
    pub pid: u32,
}

/// Identity of the running keeper.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeeperInfo {
    pub pid: u32,
    pub version: String,
}

/// A process started by `exec`, and its streams. `Event::ExecExited` reports its exit.
#[derive(Debug)]
pub struct ExecHandle {
    pub exec: ExecId,
    /// Process id on the host.
    pub pid: u32,
    /// The keeper does not read these streams. The holder must drain them or the process blocks.
    pub stdio: Stdio,
}

/// The streams of an exec process.
#[derive(Debug)]
pub enum Stdio {
    /// The master side of its terminal.
    Terminal(OwnedFd),
    /// Pipes; absent where the process has `/dev/null`.
    Pipes {
        /// Writable.
        stdin: Option<OwnedFd>,
        /// Readable.
        stdout: Option<OwnedFd>,
        /// Readable.
        stderr: Option<OwnedFd>,
    },
}

/// A container's streams from the time of attaching. The container waits for a client that does not read, until the
/// client closes the stream.
#[derive(Debug)]
pub struct Attachment {
    /// The container has a terminal: stdout is its one raw stream, and there is no stderr.
    pub terminal: bool,
    /// Writable. `None` if it was not requested or the container has no stdin.
    pub stdin: Option<OwnedFd>,
    /// Readable.
    pub stdout: OwnedFd,
    /// Readable.
    pub stderr: Option<OwnedFd>,
    pub source: OutputSource,
}

/// The keeper that writes an attachment's output.
#[derive(Debug)]
pub struct OutputSource(pub(super) Weak<Connection>);

impl OutputSource {
    /// Checks that the keeper is still alive. Call this when the output has ended: the pipes close when the container
    /// exits, but also when the keeper does.
    ///
    /// # Errors
    /// Fails if that keeper is gone, in which case the output may be incomplete.
    pub fn check(&self) -> Result<(), KeeperError> {
        let connection = self.0.upgrade().ok_or(KeeperError::Disconnected)?;
        // Any response will do, and this request is cheap and has no effect.
        match connection.call(&KeeperRequest::UnreadableRecords) {
            Ok(_) | Err(KeeperError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
