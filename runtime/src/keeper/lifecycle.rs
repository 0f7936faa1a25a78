//! Container lifecycle after creation: start, signals, stop, exit handling and cleanup.

use std::io;
use std::time::{Duration, Instant};

use crate::cgroup;
use crate::failure::{Failure, Stage};
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::{CgroupRemoval, Container, Phase};
use crate::keeper::poll::{Serial, Stream};
use crate::keeper::record::unreaped_exit;
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::keeper::timers::TimerKind;
use crate::limits::CGROUP_REMOVAL_MAX;
use crate::seccomp::KernelVersion;
use crate::signal::Signal;
use crate::spec::{ContainerId, HookStage};
use crate::state::{Event, ExitStatus, Termination, Timestamp};
use crate::sys::{self, SignalError, WaitStatus};

impl Keeper {
    /// Looks up a container's serial number by ID.
    pub(super) fn find(&self, id: &ContainerId) -> Result<Serial, Failure> {
        self.check_readable(id)?;
        self.serials
            .get(id)
            .copied()
            .ok_or_else(|| Failure::NotFound { id: id.clone() })
    }

    /// Starts a created container.
    pub(super) fn start(&mut self, reply: ReplyTo, id: &ContainerId) {
        let outcome = self.find(id).map(|serial| {
            self.with_container(serial, |keeper, container| {
                if !matches!(container.phase, Phase::Created) {
                    return keeper.send_failure(reply, container.wrong_status("started"));
                }
                if let Err(error) = keeper.release_child(container, reply, false) {
                    container.phase = Phase::Starting { reply, fresh: false };
                    keeper.fail_start(container, system_failure("start the container")(error));
                }
            })
        });
        if let Err(failure) = outcome {
            self.send_failure(reply, failure);
        }
    }

    /// Sends a signal to the init process. SIGKILL also thaws the container.
    pub(super) fn signal(&mut self, id: &ContainerId, signal: Signal) -> Result<(), Failure> {
        let serial = self.find(id)?;
        self.with_container(serial, |keeper, container| {
            let process = container.process.as_ref().filter(|_| container.is_running());
            let process = process.ok_or_else(|| container.wrong_status("signalled"))?;
            match sys::send_signal(&process.descriptor, signal) {
                Ok(()) if signal == Signal::KILL => keeper.thaw(container),
                Ok(()) => Ok(()),
                Err(SignalError::Exited) => Err(container.wrong_status("signalled")),
                Err(SignalError::Other(error)) => Err(system_failure("send the signal")(error)),
            }
        })
        .unwrap_or(Ok(()))
    }

    /// Sends the stop signal, thaws the container and starts the grace period timer.
    pub(super) fn stop(
        &mut self,
        id: &ContainerId,
        signal: Option<Signal>,
        grace_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let serial = self.find(id)?;
        self.with_container(serial, |keeper, container| {
            let running = container.is_running();
            let Some(process) = &container.process else {
                return Ok(());
            };
            if !running {
                // The init process has not executed the command yet, and only SIGKILL affects it.
                return keeper.kill(container);
            }
            match sys::send_signal(&process.descriptor, signal.unwrap_or(container.record.stop_signal)) {
                Ok(()) | Err(SignalError::Exited) => {}
                Err(SignalError::Other(error)) => return Err(system_failure("send the signal")(error)),
            }
            container.stops += 1;
            if let Some(grace) = grace_ms {
                keeper
                    .timers
                    .add(Duration::from_millis(grace), TimerKind::Kill(serial, container.stops));
            }
            keeper.thaw(container)
        })
        .unwrap_or(Ok(()))
    }

    /// Kills a container whose stop grace period has expired.
    pub(super) fn grace_period_expired(&mut self, serial: Serial, stop: u64) {
        self.with_container(serial, |keeper, container| {
            if container.stops == stop
                && let Err(failure) = keeper.kill(container)
            {
                eprintln!("failed to kill {}: {failure}", container.record.id);
            }
        });
    }

    /// Kills all of a container's processes.
    pub(super) fn kill(&mut self, container: &mut Container) -> Result<(), Failure> {
        let Some(process) = &container.process else {
            return Ok(());
        };
        let outcome = sys::send_signal(&process.descriptor, Signal::KILL);
        if container.record.host_pids {
            self.kill_members(container);
        }
        match outcome {
            Ok(()) | Err(SignalError::Exited) => self.thaw(container),
            Err(SignalError::Other(error)) => Err(system_failure("kill the init process")(error)),
        }
    }

    /// Kills all processes in the cgroup. In a shared PID namespace they do not exit with the init process.
    fn kill_members(&self, container: &Container) {
        let location = self.host.locate(&container.record.cgroup);
        if let Err(error) = cgroup::kill(&location) {
            eprintln!("failed to kill the processes of {}: {error}", container.record.id);
        }
    }

    /// Kills and deletes a container. Responds once cleanup has finished.
    pub(super) fn delete(&mut self, reply: ReplyTo, id: &ContainerId) {
        match self.find(id) {
            Err(failure) => self.send_failure(reply, failure),
            Ok(serial) => {
                self.with_container(serial, |keeper, container| {
                    container.deleting.push(reply);
                    if let Err(failure) = keeper.kill(container) {
                        container.deleting.pop();
                        keeper.send_failure(reply, failure);
                    }
                });
                self.finish_deletion_if_ready(serial);
            }
        }
    }

    /// Handles a failed start by killing the child. Cleanup continues when it is reaped.
    pub(super) fn fail_start(&mut self, container: &mut Container, failure: Failure) {
        let (reply, termination) = match &container.phase {
            Phase::Building { reply, .. } => {
                self.building -= 1;
                (*reply, None)
            }
            Phase::Starting { reply, fresh: true } => (*reply, None),
            Phase::Starting { reply, fresh: false } => {
                let code = match &failure {
                    Failure::Start(failure) => failure.exit_code(),
                    _ => EXIT_FAILED,
                };
                (*reply, Some(Termination::Code(code)))
            }
            _ => return,
        };
        container.phase = Phase::Failing {
            reply: Some((reply, failure)),
            termination,
        };
        if let Err(failure) = self.kill(container) {
            eprintln!(
                "failed to kill {} after its start failed: {failure}",
                container.record.id
            );
        }
    }

    /// Handles the exit of an init process.
    pub(super) fn exit_ready(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            // The child may have reported a successor before it exited.
            keeper.read_child_messages(serial, container);
            let Some(process) = &container.process else { return };
            match sys::try_reap(&process.descriptor) {
                Ok(None) => {}
                Ok(Some(status)) => keeper.reaped(serial, container, to_termination(status)),
                Err(error) if error.raw_os_error() == Some(libc::ECHILD) => {
                    keeper.recovered_process_exited(serial, container)
                }
                Err(error) => {
                    eprintln!("failed to reap {}: {error}", container.record.id);
                    keeper.reaped(serial, container, Termination::Unknown);
                }
            }
        });
        self.try_remove_cgroup(serial);
    }

    /// Handles the exit of a recovered process, which is not the keeper's child. Its exit status is in `/proc` until
    /// its parent reaps it, and is available through the pidfd afterwards.
    fn recovered_process_exited(&mut self, serial: Serial, container: &mut Container) {
        let Some(process) = &container.process else { return };
        let record = &container.record;
        let unreaped = record.start_ticks.and_then(|ticks| unreaped_exit(record.pid, ticks));
        match unreaped.or_else(|| sys::pidfd_exit_status(&process.descriptor)) {
            Some(status) => self.reaped(serial, container, to_termination(status)),
            None if self.host.facts.kernel < PIDFD_EXIT_INFO_KERNEL => {
                self.reaped(serial, container, Termination::Unknown)
            }
            None => {
                // The process is being reaped, so neither source has the status yet. The pidfd stays readable, so wait
                // only for the hangup, which epoll always reports and which signals that it was reaped.
                match self
                    .poller
                    .set_interest(&process.descriptor, process.token, false, false)
                {
                    Ok(()) => self.timers.add(REAPING_MAX, TimerKind::ExitUnknown(serial)),
                    Err(_) => self.reaped(serial, container, Termination::Unknown),
                }
            }
        }
    }

    /// Stops waiting for the parent of a recovered process to reap it.
    pub(super) fn exit_unknown(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            let Some(process) = &container.process else { return };
            let termination = sys::pidfd_exit_status(&process.descriptor).map_or(Termination::Unknown, to_termination);
            keeper.reaped(serial, container, termination);
        });
        self.try_remove_cgroup(serial);
    }

    /// Drains and closes the streams of an init process that has exited.
    fn reaped(&mut self, serial: Serial, container: &mut Container, termination: Termination) {
        // Process its final control messages and output before recording the exit.
        self.read_child_messages(serial, container);
        self.drain(container, Stream::Stdout);
        self.drain(container, Stream::Stderr);
        self.close_streams(container);
        if let Some(process) = container.process.take() {
            process.close(&mut self.poller);
        }
        self.record_exit(container, termination);
    }

    /// Records the exit status and notifies clients.
    fn record_exit(&mut self, container: &mut Container, termination: Termination) {
        let location = self.host.locate(&container.record.cgroup);
        // Without a limit, the host can still have run out of memory. The kernel then sends SIGKILL.
        let may_be_killed = container.record.memory_limited || termination.code() == 128 + libc::SIGKILL;
        let oom_kills = if may_be_killed { cgroup::oom_kills(&location) } else { 0 };
        let oom_killed = container.record.memory_limited && oom_kills > 0;
        if container.record.host_pids {
            self.kill_members(container);
        }
        self.start_hooks(&container.record, HookStage::Poststop);
        let (mut termination, mut failed) = (termination, None);
        match std::mem::replace(&mut container.phase, Phase::Exited) {
            Phase::Failing {
                reply,
                termination: None,
            } => {
                let reply = reply.map(|(to, failure)| (to, attribute_to_oom(failure, oom_killed)));
                container.phase = Phase::Discarding { reply };
                return;
            }
            Phase::Failing {
                reply,
                termination: Some(code),
            } => {
                termination = code;
                container.record.started_at = None;
                failed = reply;
            }
            _ => {}
        }
        let started_at = container.record.started_at;
        let status = ExitStatus {
            termination,
            oom_killed,
            started_at,
            finished_at: Timestamp::now(),
        };
        container.record.exit = Some(status.clone());
        if let Err(error) = self.records.mark_exited(&container.record.id, &status) {
            eprintln!("failed to record the exit of {}: {error}", container.record.id);
        }
        let id = container.record.id.clone();
        if oom_kills > container.oom_kills {
            self.broadcast(&Event::OomKilled { id: id.clone() });
        }
        self.broadcast(&Event::Exited { id, status });
        if let Some((reply, failure)) = failed {
            self.send_failure(reply, failure);
        }
    }

    /// Removes an exited container's cgroup. Retries, because the kernel may need a moment to release its processes.
    pub(super) fn try_remove_cgroup(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            if !matches!(container.phase, Phase::Exited | Phase::Discarding { .. })
                || container.cgroup == CgroupRemoval::Done
            {
                return;
            }
            let location = keeper.host.locate(&container.record.cgroup);
            let Err(error) = cgroup::remove(&location) else {
                container.cgroup = CgroupRemoval::Done;
                return;
            };
            let since = match container.cgroup {
                CgroupRemoval::Since(since) => since,
                _ => Instant::now(),
            };
            container.cgroup = CgroupRemoval::Since(since);
            if since.elapsed() < CGROUP_REMOVAL_MAX {
                if container.record.host_pids {
                    keeper.kill_members(container);
                }
                keeper.timers.add(REMOVAL_PAUSE, TimerKind::RemoveCgroup(serial));
            } else {
                eprintln!(
                    "{}: {error}: {}; leaving the cgroup in place",
                    container.record.id, error.source
                );
                container.cgroup = CgroupRemoval::Done;
            }
        });
        self.finish_deletion_if_ready(serial);
    }

    /// Drops a container's state once its cgroup is removed, if it was deleted or its creation failed.
    fn finish_deletion_if_ready(&mut self, serial: Serial) {
        let done = self.containers.get(&serial).is_some_and(|container| {
            container.cgroup == CgroupRemoval::Done
                && match container.phase {
                    Phase::Discarding { .. } => true,
                    Phase::Exited => !container.deleting.is_empty(),
                    _ => false,
                }
        });
        if !done {
            return;
        }
        let Some(container) = self.containers.remove(&serial) else {
            return;
        };
        self.serials.remove(&container.record.id);
        self.records.remove(&container.record.id);
        if let Phase::Discarding {
            reply: Some((reply, failure)),
        } = container.phase
        {
            self.send_failure(reply, failure);
        }
        for reply in container.deleting {
            self.send_done(reply);
        }
    }
}

fn to_termination(status: WaitStatus) -> Termination {
    match status {
        WaitStatus::Exited(code) => Termination::Code(code as u8),
        WaitStatus::Killed(number) => Signal::from_number(number).map_or(Termination::Unknown, Termination::Signal),
    }
}

/// Attributes a child's silent exit to its memory limit if it was OOM-killed.
fn attribute_to_oom(failure: Failure, oom_killed: bool) -> Failure {
    match failure {
        Failure::Start(mut start) if start.stage == Stage::Protocol && oom_killed => {
            start.errno = libc::ENOMEM;
            start.detail =
                "the memory limit is too small for the container to start; raise resources.memory".to_owned();
            Failure::Start(start)
        }
        other => other,
    }
}

/// The first kernel that reports exit status through a pidfd.
const PIDFD_EXIT_INFO_KERNEL: KernelVersion = KernelVersion(6, 15);
/// How long to wait for another parent to reap a process. Orphan reapers do so promptly.
const REAPING_MAX: Duration = Duration::from_secs(2);
/// Delay between attempts to remove a cgroup.
const REMOVAL_PAUSE: Duration = Duration::from_millis(2);
/// Docker's code for a container that could not be started.
const EXIT_FAILED: u8 = 128;

pub(super) fn would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}
