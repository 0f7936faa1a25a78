//! Creates and starts containers, advancing each one as its child reports progress.
//!
//! The child reports `Built` when the container is set up, and waits for `Go`. It then reports `Executing`, and its
//! control socket closes when it executes the command.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{WaitId, WaitIdOptions, waitid};

use super::Keeper;
use crate::failure::Failure;
use crate::init_process::{FromChild, ToChild};
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::{Container, FailedRequest, Phase, StartedBy};
use crate::keeper::error::{silent_exit_failure, system_failure};
use crate::keeper::poll::{Source, Stream, WatchedFd};
use crate::keeper::record::start_ticks;
use crate::spec::{ContainerId, ContainerSpec, HookStage};
use crate::state::{Event, Termination, Timestamp};
use crate::wire::Response;

impl Keeper {
    /// Begins to create a container and, if `start` is set, to start it. Unless this fails, `reply` is answered when
    /// the outcome is known.
    pub(super) fn create(&mut self, reply: ReplyTo, spec: &ContainerSpec, start: bool) -> Result<(), Failure> {
        self.containers.admit(&spec.id)?;
        let (record, launch) = self.launcher.prepare(&mut self.base, &self.containers, spec)?;
        let serial = self.containers.register(&spec.id);
        let mut container = Box::new(Container::new(serial, record, Phase::Building { reply, start }));
        self.building += 1;
        let sent = self
            .launcher
            .send_task(&mut self.base, &mut self.background, &mut container, launch);
        if let Err(error) = sent {
            self.fail_start(
                &mut container,
                system_failure("send the task to the new process")(error),
            );
        }
        self.containers.insert(container);
        Ok(())
    }

    /// Begins to start a created container. Unless this fails, `reply` is answered when the outcome is known.
    pub(super) fn start(&mut self, reply: ReplyTo, id: &ContainerId) -> Result<(), Failure> {
        let container = self.containers.find(id)?;
        if !matches!(container.phase, Phase::Created) {
            return Err(container.wrong_status("started"));
        }
        let serial = container.serial;
        self.with_container(serial, |keeper, container| {
            let by = StartedBy::Start;
            if let Err(error) = keeper.release_child(container, reply, by) {
                // `fail_start` finds the request to answer in the phase.
                container.phase = Phase::Starting { reply, by };
                keeper.fail_start(container, system_failure("start the container")(error));
            }
        });
        Ok(())
    }

    /// Handles all pending reports from the container's child, and the closing of its control socket.
    pub(super) fn read_child_reports(&mut self, container: &mut Container) {
        let Some(control) = &mut container.control else { return };
        let input = control.descriptor.read();
        for report in input.reports {
            match report.message {
                FromChild::Built => {
                    if let Err(error) = self.child_built(container, report.descriptor) {
                        self.fail_start(container, system_failure("record the container's creation")(error));
                    }
                }
                FromChild::Forked { pid } => {
                    if let Err(error) = self.follow_fork(container, pid, report.descriptor) {
                        self.fail_start(container, system_failure("record the container's process")(error));
                    }
                }
                FromChild::Executing => container.executing = true,
                FromChild::Failed(failure) => self.fail_start(container, Failure::Start(failure)),
                FromChild::Parked | FromChild::HoldRoot => {}
            }
        }
        if input.is_closed {
            self.control_closed(container);
        }
    }

    /// Records that the container is set up, and then starts it or answers the create request. `master` is the
    /// container's terminal.
    fn child_built(&mut self, container: &mut Container, master: Option<OwnedFd>) -> io::Result<()> {
        let Phase::Building { reply, start } = container.phase else {
            return Ok(());
        };
        let base = &mut self.base;
        if let Some(master) = master {
            rustix::io::ioctl_fionbio(&master, true)?;
            container
                .streams
                .watch_output(&mut base.poller, Stream::Stdout, master)?;
        }
        for client in base.clients.keys() {
            container.send_backup_fds(base, client);
        }
        if container.record.memory_limited {
            self.oom.watch(&container.cgroup(base))?;
        }
        let pid = container.record.pid;
        let ticks = start_ticks(pid).ok_or(io::ErrorKind::NotFound)?;
        container.record.start_ticks = Some(ticks);
        base.records.mark_created(&container.record.id, ticks)?;
        if start {
            return self.release_child(container, reply, StartedBy::Create);
        }
        container.phase = Phase::Created;
        self.building -= 1;
        base.send_response(reply, &Response::Created { pid }, Vec::new());
        Ok(())
    }

    /// Makes the process `pid` the container's init process, in place of the child that forked it and is exiting. A
    /// child in a user namespace forks like this to enter its PID namespace.
    fn follow_fork(&mut self, container: &mut Container, pid: u32, pidfd: Option<OwnedFd>) -> io::Result<()> {
        let base = &mut self.base;
        let descriptor = pidfd.ok_or(io::ErrorKind::InvalidData)?;
        let token = base.poller.watch(&descriptor, Source::Exit(container.serial))?;
        let first_child = container.process.replace(WatchedFd { descriptor, token });
        if let Some(first_child) = first_child {
            let _reaped = waitid(WaitId::PidFd(first_child.descriptor.as_fd()), WaitIdOptions::EXITED);
            first_child.close(&mut base.poller);
        }
        container.record.pid = pid;
        let has_failed = !matches!(container.phase, Phase::Building { .. });
        if has_failed || !container.deleting.is_empty() {
            // The kill that was meant for the container has hit only the first child, so repeat it.
            return container.kill(base).map_err(io::Error::other);
        }
        // Write the record again, with the new PID.
        let spec = base.records.read_spec(&container.record.id)?;
        base.records.begin(&container.record, &spec)
    }

    /// Tells the child to execute its command. The start is recorded first, so that a later keeper that finds the
    /// process alive knows that it was started.
    fn release_child(&mut self, container: &mut Container, reply: ReplyTo, by: StartedBy) -> io::Result<()> {
        let now = Timestamp::now();
        self.base.records.mark_started(&container.record.id, now)?;
        container.record.started_at = Some(now);
        let control = container.control.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        control.descriptor.send(&ToChild::Go, &[])?;
        if by == StartedBy::Create {
            self.building -= 1;
        }
        container.phase = Phase::Starting { reply, by };
        if container.record.leased {
            self.lease.schedule_check();
        }
        Ok(())
    }

    /// Completes or fails the start. The control socket closes both when the child executes its command and when it
    /// exits, and only the `Executing` report tells the two apart.
    fn control_closed(&mut self, container: &mut Container) {
        if let Some(control) = container.control.take() {
            control.close(&mut self.base.poller);
        }
        match container.phase {
            Phase::Starting { reply, by } if container.executing => self.finish_start(container, reply, by),
            Phase::Building { .. } | Phase::Starting { .. } => {
                let detail = "the process exited before executing its command (it was killed or ran out of memory)";
                self.fail_start(container, silent_exit_failure(detail));
            }
            Phase::Created | Phase::Running | Phase::Failing { .. } | Phase::Exited | Phase::Discarding { .. } => {}
        }
    }

    fn finish_start(&mut self, container: &mut Container, reply: ReplyTo, by: StartedBy) {
        container.phase = Phase::Running;
        let record = &container.record;
        self.base.broadcast(&Event::Started {
            id: record.id.clone(),
            pid: record.pid,
            at: record.started_at.unwrap_or(record.created_at),
        });
        self.background
            .start_hooks(&mut self.base, record, HookStage::Poststart);
        let response = match by {
            StartedBy::Create => Response::Created { pid: record.pid },
            StartedBy::Start => Response::Done,
        };
        self.base.send_response(reply, &response, Vec::new());
    }

    /// Handles a failed start by killing the child. Cleanup continues when it is reaped.
    fn fail_start(&mut self, container: &mut Container, failure: Failure) {
        let (reply, termination) = match container.phase {
            Phase::Building { reply, .. } => {
                self.building -= 1;
                (reply, None)
            }
            Phase::Starting { reply, by } => match by {
                StartedBy::Create => (reply, None),
                StartedBy::Start => (reply, Some(Termination::Code(exit_code_of(&failure)))),
            },
            Phase::Created | Phase::Running | Phase::Failing { .. } | Phase::Exited | Phase::Discarding { .. } => {
                return;
            }
        };
        container.phase = Phase::Failing {
            request: FailedRequest { reply, failure },
            termination,
        };
        if let Err(failure) = container.kill(&mut self.base) {
            eprintln!(
                "failed to kill {} after its start failed: {failure}",
                container.record.id
            );
        }
    }
}

fn exit_code_of(failure: &Failure) -> u8 {
    if let Failure::Start(failure) = failure {
        failure.exit_code()
    } else {
        EXIT_FAILED
    }
}

/// Docker's code for a container that could not be started.
const EXIT_FAILED: u8 = 128;
