//! The keeper's in-memory state for one container. An idle running container costs a few hundred bytes and about six
//! descriptors.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use crate::failure::Failure;
use crate::keeper::attach::AttachedPipe;
use crate::keeper::clients::ReplyTo;
use crate::keeper::log::Log;
use crate::keeper::poll::{Poller, Token};
use crate::keeper::record::Record;
use crate::keeper::spawn::ControlSocket;
use crate::state::Termination;

#[derive(Debug)]
pub(super) struct Container {
    pub(super) record: Record,
    pub(super) phase: Phase,
    /// The init process, until it is reaped.
    pub(super) process: Option<WatchedFd>,
    /// The control socket to the init process, until it execs the command.
    pub(super) control: Option<(ControlSocket, Token)>,
    /// The child reported that it is about to exec.
    pub(super) executing: bool,
    pub(super) streams: Streams,
    /// Number of stop requests so far. Timers from earlier ones are ignored.
    pub(super) stops: u64,
    /// OOM kills already reported.
    pub(super) oom_kills: u64,
    /// Delete requests that are waiting for the removal to finish.
    pub(super) deleting: Vec<ReplyTo>,
    /// Pause requests that are waiting for the processes to stop, with their arrival times.
    pub(super) pausing: Vec<(ReplyTo, Instant)>,
    /// When the keeper ends a freeze that has a limit.
    pub(super) frozen_until: Option<Instant>,
    pub(super) cgroup: CgroupRemoval,
}

/// Lifecycle phase of a container.
#[derive(Debug)]
pub(super) enum Phase {
    /// The child is setting up the container for this request.
    Building {
        reply: ReplyTo,
        start: bool,
    },
    /// The child waits for `start`.
    Created,
    /// The child is executing the command. If that fails and the same request created the container (`fresh`), the
    /// container is discarded.
    Starting {
        reply: ReplyTo,
        fresh: bool,
    },
    Running,
    /// The start failed and the child is being reaped. If `termination` is set, the container is kept as exited with
    /// that status.
    Failing {
        reply: Option<(ReplyTo, Failure)>,
        termination: Option<Termination>,
    },
    /// The container has exited, and only its record remains.
    Exited,
    /// Creation failed. The container is discarded once its cgroup is removed.
    Discarding {
        reply: Option<(ReplyTo, Failure)>,
    },
}

/// Progress of removing a container's cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CgroupRemoval {
    /// The cgroup is still in use.
    Pending,
    /// Removal has been attempted since this time.
    Since(Instant),
    Done,
}

/// A descriptor that is registered with the poller.
#[derive(Debug)]
pub(super) struct WatchedFd {
    pub(super) descriptor: OwnedFd,
    pub(super) token: Token,
}

impl WatchedFd {
    /// Deregisters and closes the descriptor.
    pub(super) fn close(self, poller: &mut Poller) {
        poller.unwatch(&self.descriptor, self.token);
    }
}

/// A container's stdio streams, log, attached clients and held descriptors. All are closed when it exits.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// Its stdout, or the master of its terminal.
    pub(super) stdout: Option<WatchedFd>,
    pub(super) stderr: Option<WatchedFd>,
    /// The writing end of its stdin.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) log: Option<Log>,
    /// The last write to the log failed. Only the first of a series of failures is reported.
    pub(super) log_failing: bool,
    /// When the container's CPU limit will have covered the work done on its output so far, as time since boot.
    pub(super) charged_until: Duration,
    /// The output has exceeded the CPU limit, and a timer will resume it.
    pub(super) throttled: bool,
    pub(super) attached: Vec<AttachedPipe>,
    pub(super) held: BTreeMap<String, OwnedFd>,
}

impl Streams {
    /// Returns whether the output must stay unread for now, which makes the container wait.
    pub(super) fn is_output_paused(&self) -> bool {
        self.throttled || self.attached.iter().any(AttachedPipe::is_full)
    }
}

impl Container {
    /// Creates the state for a container with no streams or control socket.
    pub(super) fn new(record: Record, phase: Phase, process: Option<WatchedFd>) -> Self {
        Self {
            record,
            phase,
            process,
            control: None,
            executing: false,
            streams: Streams::default(),
            stops: 0,
            oom_kills: 0,
            deleting: Vec::new(),
            pausing: Vec::new(),
            frozen_until: None,
            cgroup: CgroupRemoval::Pending,
        }
    }

    /// Returns whether the container is running and its process has not been reaped.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running) && self.process.is_some()
    }

    /// Returns the status as Docker names it.
    pub(super) fn status(&self) -> &'static str {
        match self.phase {
            Phase::Building { .. } | Phase::Created | Phase::Starting { .. } => "created",
            Phase::Running => "running",
            Phase::Failing { .. } | Phase::Exited | Phase::Discarding { .. } => "exited",
        }
    }

    /// Returns the error for a request that the current status does not allow.
    pub(super) fn wrong_status(&self, request: &str) -> Failure {
        Failure::WrongStatus {
            id: self.record.id.clone(),
            status: self.status().to_owned(),
            request: request.to_owned(),
        }
    }

    /// Returns the terminal master, if the container has a terminal.
    pub(super) fn terminal(&self) -> Option<&OwnedFd> {
        self.record
            .terminal
            .then_some(self.streams.stdout.as_ref())
            .flatten()
            .map(|watched| &watched.descriptor)
    }

    /// Closes the control socket to the child.
    pub(super) fn close_control(&mut self, poller: &mut Poller) {
        if let Some((control, token)) = self.control.take() {
            poller.unwatch(control.as_fd(), token);
        }
    }
}
