//! The keeper's in-memory state for one container, and the operations that concern only that container. An idle running
//! container costs a few hundred bytes and about six descriptors.
//!
//! The event loop moves a container through its [`Phase`]s. The state of stops, pauses and the cgroup is private to
//! this module.
//!
//! The keeper is upgraded by executing a new binary in place. The *previous program* passes its descriptors and timers
//! to the *next program* in a *handover*. Everything else is recovered from the container's [`Record`] on disk.

mod cgroup;
mod freeze;
mod signals;
mod stdio;

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use self::cgroup::CgroupRemoval;
use self::freeze::FreezeState;
use crate::clock::boot_time;
use crate::failure::Failure;
use crate::keeper::base::Base;
use crate::keeper::clients::ReplyTo;
use crate::keeper::error::system_failure;
use crate::keeper::handover::ContainerHandover;
use crate::keeper::poll::{Serial, Source, Watched, WatchedFd};
use crate::keeper::record::Record;
use crate::keeper::spawn::ControlSocket;
use crate::keeper::streams::Streams;
use crate::keeper::timers::TimerKind;
use crate::state::Termination;
use crate::sys;

#[derive(Debug)]
pub(super) struct Container {
    pub(super) serial: Serial,
    pub(super) record: Record,
    pub(super) phase: Phase,
    /// The pidfd of the init process, until it is reaped.
    pub(super) process: Option<WatchedFd>,
    /// The control socket to the init process, until it executes the command.
    pub(super) control: Option<Watched<ControlSocket>>,
    /// The init process reported that it is about to execute the command.
    pub(super) executing: bool,
    pub(super) streams: Streams,
    /// Delete requests that are waiting for the removal to finish.
    pub(super) deleting: Vec<ReplyTo>,
    /// The number of OOM kills that have been reported.
    pub(super) oom_kills: u64,
    /// The number of stop requests so far. Timers from earlier ones are ignored.
    stops: u64,
    freeze: FreezeState,
    cgroup_removal: CgroupRemoval,
}

/// Lifecycle phase of a container. "The child" is its init process, before that executes the command.
#[derive(Debug)]
pub(super) enum Phase {
    /// The child is setting up the container for a create request, which may also ask to `start` it.
    Building {
        reply: ReplyTo,
        start: bool,
    },
    /// The child waits for a start request.
    Created,
    /// The child is executing the command.
    Starting {
        reply: ReplyTo,
        by: StartedBy,
    },
    Running,
    /// The start failed and the child is being reaped. If `termination` is set, the container is kept as exited with
    /// that status.
    Failing {
        request: FailedRequest,
        termination: Option<Termination>,
    },
    /// The container has exited, and only its record remains.
    Exited,
    /// Creation failed. The container is discarded once its cgroup is removed. There is no request to answer if an
    /// earlier keeper received it.
    Discarding {
        request: Option<FailedRequest>,
    },
}

/// The kind of request that starts a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartedBy {
    /// The request that also created the container. If the start fails, the container is discarded.
    Create,
    /// A request of its own. If the start fails, the container is kept as exited.
    Start,
}

/// A create or start request that has failed. It is answered after the cleanup, so that the client can retry at once.
#[derive(Debug)]
pub(super) struct FailedRequest {
    pub(super) reply: ReplyTo,
    pub(super) failure: Failure,
}

impl Container {
    /// Creates the state for a container with no process, streams or control socket.
    pub(super) fn new(serial: Serial, record: Record, phase: Phase) -> Self {
        Self {
            serial,
            record,
            phase,
            process: None,
            control: None,
            executing: false,
            streams: Streams::new(serial),
            deleting: Vec::new(),
            oom_kills: 0,
            stops: 0,
            freeze: FreezeState::default(),
            cgroup_removal: CgroupRemoval::Pending,
        }
    }

    /// Returns whether the container has an init process that has not been reaped.
    pub(super) fn is_live(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether the container has executed its command, and its init process has not been reaped.
    pub(super) fn is_running(&self) -> bool {
        self.running_process().is_some()
    }

    fn running_process(&self) -> Option<&WatchedFd> {
        if matches!(self.phase, Phase::Running) {
            self.process.as_ref()
        } else {
            None
        }
    }

    /// Returns whether clients see the container. They do not while it is being created, or if that failed.
    pub(super) fn is_listed(&self) -> bool {
        match &self.phase {
            Phase::Building { .. } | Phase::Discarding { .. } => false,
            Phase::Failing { termination, .. } => termination.is_some(),
            Phase::Created | Phase::Starting { .. } | Phase::Running | Phase::Exited => true,
        }
    }

    /// Returns whether the cgroup is gone, and the container was deleted or its creation failed.
    pub(super) fn can_be_forgotten(&self) -> bool {
        let was_discarded = matches!(self.phase, Phase::Discarding { .. });
        let was_deleted = matches!(self.phase, Phase::Exited) && !self.deleting.is_empty();
        self.cgroup_removal == CgroupRemoval::Done && (was_discarded || was_deleted)
    }

    /// Returns the status as Docker names it.
    fn status(&self) -> &'static str {
        match self.phase {
            Phase::Building { .. } | Phase::Created | Phase::Starting { .. } => "created",
            Phase::Running => "running",
            Phase::Failing { .. } | Phase::Exited | Phase::Discarding { .. } => "exited",
        }
    }

    /// Returns the error for a request that the current status does not allow. `request` is a past participle, such as
    /// "started".
    pub(super) fn wrong_status(&self, request: &str) -> Failure {
        Failure::WrongStatus {
            id: self.record.id.clone(),
            status: self.status().to_owned(),
            request: request.to_owned(),
        }
    }

    /// Duplicates the container's pidfd, for a process that joins the namespace with this `CLONE_NEW*` flag. The
    /// container must be running, except that its IPC namespace can be joined as soon as it is created.
    pub(super) fn pidfd_to_join(&self, namespace: i32) -> Result<OwnedFd, Failure> {
        let awaits_command = matches!(self.phase, Phase::Created | Phase::Starting { .. });
        let process = if namespace == libc::CLONE_NEWIPC && awaits_command {
            self.process.as_ref()
        } else {
            self.running_process()
        };
        let process = process.ok_or_else(|| self.wrong_status("joined"))?;
        process
            .descriptor
            .try_clone()
            .map_err(system_failure("duplicate a pidfd"))
    }

    /// Returns the state that is not in the record, for the keeper's next program.
    pub(super) fn handover(&self, base: &Base) -> ContainerHandover {
        // Only the latest stop's timer counts.
        let remaining_grace = if self.stops > 0 {
            base.timers.remaining(TimerKind::Kill(self.serial, self.stops))
        } else {
            None
        };
        ContainerHandover {
            control: self
                .control
                .as_ref()
                .map(|control| control.descriptor.as_fd().as_raw_fd()),
            kill_at: remaining_grace.map(|grace| boot_time().saturating_add(grace)),
            ..self.streams.handover()
        }
    }

    /// Takes over the control socket, the streams and the stop timer from the keeper's previous program.
    pub(super) fn resume(&mut self, base: &mut Base, handover: &ContainerHandover) -> io::Result<()> {
        if let Some(number) = handover.control {
            let descriptor = ControlSocket::new(sys::inherit_descriptor(number)?);
            let token = base.poller.watch(&descriptor, Source::Control(self.serial))?;
            self.control = Some(Watched { descriptor, token });
        }
        if self.record.started_at.is_none() {
            self.phase = Phase::Created;
        } else if self.control.is_some() {
            // A start was in progress. The previous program may already have read the child's `Executing` report, so
            // assume that it has arrived. The client that asked for the start is gone.
            self.executing = true;
            self.phase = Phase::Starting {
                reply: ReplyTo::DISCARD,
                by: StartedBy::Start,
            };
        }
        self.streams.resume(&mut base.poller, handover)?;
        if let Some(kill_at) = handover.kill_at {
            self.stops += 1;
            let remaining_grace = kill_at.saturating_sub(boot_time());
            base.timers
                .add(remaining_grace, TimerKind::Kill(self.serial, self.stops));
        }
        Ok(())
    }
}
