//! Spawns the keeper's children and owns the keeper's end of their control sockets.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{WaitId, WaitIdOptions, waitid};

use crate::init_process::{FromChild, PreforkCgroup, ToChild, child_main};
use crate::limits::TASK_TIMEOUT;
use crate::signal::Signal;
use crate::state::Termination;
use crate::sys::{self, Cloned, SingleThread, WaitStatus};
use crate::wire::{Decoder, Frame, Kind, receive, send};

/// A child that has not executed its command yet.
#[derive(Debug)]
pub(super) struct Child {
    pub(super) pid: u32,
    pub(super) pidfd: OwnedFd,
    pub(super) control: ControlSocket,
}

/// Options for cloning a child.
#[derive(Debug, Default)]
pub(super) struct SpawnOptions<'a> {
    /// CLONE_NEW*.
    pub(super) flags: i32,
    /// On v2, the cgroup to clone the child into.
    pub(super) cgroup: Option<BorrowedFd<'a>>,
    /// A pidfd of the process in whose PID namespace the child is created.
    pub(super) pid_namespace: Option<BorrowedFd<'a>>,
    /// If set, the child waits for its task in this cgroup.
    pub(super) prefork_cgroup: Option<&'a PreforkCgroup>,
}

/// Spawns a child that waits for a task.
pub(super) fn spawn(single: &SingleThread, options: &SpawnOptions<'_>) -> io::Result<Child> {
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    match sys::clone_in(single, options.flags as u64, options.cgroup, options.pid_namespace)? {
        Cloned::Child => child_main(single, theirs, options.prefork_cgroup),
        Cloned::Parent { pid, pidfd } => {
            rustix::io::ioctl_fionbio(&ours, true)?;
            Ok(Child {
                pid,
                pidfd,
                control: ControlSocket::new(ours),
            })
        }
    }
}

/// Kills and reaps a child that is no longer needed.
pub(super) fn kill_and_reap(child: Child) {
    drop(child.control);
    // The child may have exited already. It is reaped either way.
    let _ended = sys::send_signal(&child.pidfd, Signal::KILL);
    if let Err(error) = waitid(WaitId::PidFd(child.pidfd.as_fd()), WaitIdOptions::EXITED) {
        eprintln!("failed to reap a child: {error}");
    }
}

pub(super) fn to_termination(status: WaitStatus) -> Termination {
    match status {
        WaitStatus::Exited(code) => Termination::Code(code as u8),
        WaitStatus::Killed(number) => Signal::from_number(number).map_or(Termination::Unknown, Termination::Signal),
    }
}

/// What one read from a control socket has yielded.
#[derive(Debug)]
pub(super) struct ControlInput {
    pub(super) reports: Vec<ChildReport>,
    /// No more reports will follow, because the child has executed its command or exited.
    pub(super) is_closed: bool,
}

/// A message from a child, and the descriptor that was attached to it.
#[derive(Debug)]
pub(super) struct ChildReport {
    pub(super) message: FromChild,
    pub(super) descriptor: Option<OwnedFd>,
}

/// The keeper's end of the control socket to a child. Reads never block.
#[derive(Debug)]
pub(super) struct ControlSocket {
    socket: OwnedFd,
    decoder: Decoder,
}

impl AsFd for ControlSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl ControlSocket {
    /// Wraps a non-blocking socket.
    pub(super) fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            decoder: Decoder::default(),
        }
    }

    /// Sends a message. This blocks only briefly, because the child is waiting to read it.
    pub(super) fn send(&self, message: &ToChild, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let body = serde_json::to_vec(message)?;
        let frame = Frame {
            kind: Kind::Request,
            sequence: 0,
            body,
            descriptors: Vec::new(),
        };
        let bytes = frame.encode_with(descriptors.len()).map_err(io::Error::other)?;
        let mut sent = 0;
        while sent < bytes.len() {
            let attached = if sent == 0 { descriptors } else { &[] };
            match send(&self.socket, &bytes[sent..], attached) {
                Ok(more) => sent += more,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_until_writable()?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn wait_until_writable(&self) -> io::Result<()> {
        let limit = Timespec {
            tv_sec: TASK_TIMEOUT.as_secs().cast_signed(),
            tv_nsec: 0,
        };
        match poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], Some(&limit))? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ => Ok(()),
        }
    }

    /// Returns the reports that have arrived since the last call.
    pub(super) fn read(&mut self) -> ControlInput {
        let is_closed = !self.receive_available();
        let mut reports = Vec::new();
        while let Ok(Some(frame)) = self.decoder.next() {
            if let Ok(message) = serde_json::from_slice(&frame.body) {
                let descriptor = frame.descriptors.into_iter().next();
                reports.push(ChildReport { message, descriptor });
            }
        }
        ControlInput { reports, is_closed }
    }

    /// Moves all available bytes into the decoder. Returns whether the socket is still open.
    fn receive_available(&mut self) -> bool {
        let mut buffer = [0; READ_BYTES];
        loop {
            let received = match receive(&self.socket, &mut buffer) {
                Ok(received) if received.bytes == 0 => return false,
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                // The child exited with unread data. Treat that as EOF.
                Err(_) => return false,
            };
            let pushed = self.decoder.push(&buffer[..received.bytes], received.descriptors);
            if pushed.is_err() {
                return false;
            }
        }
    }
}

const READ_BYTES: usize = 4096;
