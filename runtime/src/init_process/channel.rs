//! The socket between a child that becomes a container's process and its parent. The parent is the keeper (the
//! container supervisor) or an OCI command such as `create`. A successful start has these steps:
//!
//! 1. The keeper sends `Task`. The child of an OCI command inherits its work instead.
//! 2. The child sets up the container and reports `Built`.
//! 3. The parent sends `Go`.
//! 4. The child reports `Executing`, and its exec closes the socket.
//!
//! Both ends are the same build, except that a created container can outlast an upgrade. `ToChild::Go` and the reports
//! after it must therefore stay compatible.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cgroup::CgroupLocation;
use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::plan::{ExecPlan, HookPlan, StartPlan};
use crate::spec::HookStage;
use crate::wire::{Decoder, Frame, Kind, receive, send_all};

/// The work assigned to a child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildTask {
    pub(crate) work: Work,
    /// Which of stdin, stdout and stderr are attached as descriptors.
    pub(crate) stdio: [bool; 3],
}

/// Creates a container, starts an exec process in one, or runs its hooks on the host.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    /// The attached descriptors are, in order:
    ///
    /// 1. The standard streams.
    /// 2. A pidfd for each container that the plan joins.
    /// 3. With hooks, the socket to the process that runs them on the host.
    /// 4. Optionally, a mount namespace to copy instead of the host's (see `blank_namespace`).
    Start { plan: Box<StartPlan>, entry: CgroupEntry },
    /// The last descriptor is the container's pidfd.
    Join(Box<ExecPlan>),
    /// For the hooks of a container that is being created, the socket to its init process is attached.
    Hooks(Box<HookRun>),
}

/// Hooks to run on the host.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HookRun {
    pub(crate) plan: HookPlan,
    pub(crate) stages: Vec<HookStage>,
    /// The host PID of the container's init process. While the container is being created, that process sends it.
    pub(crate) pid: u32,
}

/// How the child joins its cgroup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CgroupEntry {
    /// The child creates the cgroup and moves into it.
    Move,
    /// The child is already in a pre-created cgroup, which is renamed to the container's.
    Rename(CgroupLocation),
    /// The parent has cloned or moved the child into the cgroup, and the limits are already set.
    Inside,
}

/// Messages from the parent to a child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToChild {
    Task(Box<ChildTask>),
    /// Execute the command. A child that waits to be moved into its cgroup gets an earlier `Go`, which ends that wait.
    Go,
    /// Outlive the parent, and wait for `Go` at the *gate*: the listening socket to which the OCI command `start`
    /// connects.
    Detach,
}

/// Messages from a child to its parent. After `Executing`, EOF on the socket means that exec succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromChild {
    /// The pre-forked child is waiting in its own cgroup.
    Parked,
    /// The child has forked a sibling and is exiting. The sibling `pid`, whose pidfd is attached, takes its place.
    Forked {
        pid: u32,
    },
    /// The attached descriptor is the container's detached root, whose submounts exist only while it is open.
    HoldRoot,
    /// Setup is complete. The terminal master is attached if there is one.
    Built,
    Executing,
    Failed(StartFailure),
}

/// A blocking end of the socket.
#[derive(Debug)]
pub(crate) struct Channel {
    socket: OwnedFd,
    decoder: Decoder,
}

impl Channel {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            decoder: Decoder::default(),
        }
    }

    /// Waits for the parent's next message and its descriptors. Fails if the parent has exited.
    pub(crate) fn wait(&mut self) -> io::Result<(ToChild, Vec<OwnedFd>)> {
        self.receive()
    }

    /// Waits for the next message. Fails with `UnexpectedEof` once the other end is closed.
    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<OwnedFd>)> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            if let Some(frame) = self.decoder.next().map_err(io::Error::other)? {
                return Ok((serde_json::from_slice(&frame.body)?, frame.descriptors));
            }
            let received = receive(&self.socket, &mut buffer)?;
            if received.bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.decoder
                .push(&buffer[..received.bytes], received.descriptors)
                .map_err(io::Error::other)?;
        }
    }

    /// Sends a message. Fails if the other end is closed.
    pub(crate) fn report(&self, message: &impl Serialize, descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let descriptors = descriptor.as_slice();
        let frame = Frame {
            kind: Kind::Response,
            sequence: 0,
            body: serde_json::to_vec(message)?,
            descriptors: Vec::new(),
        };
        let bytes = frame.encode_with(descriptors.len()).map_err(io::Error::other)?;
        send_all(self.socket.as_fd(), &bytes, descriptors)
    }
}

/// Returns this process's PID as its parent sees it. Must run while `/proc` is still the host's.
pub(super) fn host_pid() -> Result<u32, StartFailure> {
    // The link's target is the PID in the namespace of whoever mounted this procfs.
    let parse = |link: std::path::PathBuf| link.to_string_lossy().parse().map_err(io::Error::other);
    std::fs::read_link("/proc/self")
        .and_then(parse)
        .at(Stage::Namespace, || "/proc/self".to_owned())
}

const READ_BYTES: usize = 32 << 10;
