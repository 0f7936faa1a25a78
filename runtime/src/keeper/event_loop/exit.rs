//! The end of a container: reaps its init process, records the exit, removes the cgroup and deletes the container.
//!
//! An exit passes through `try_reap`, `reaped`, `record_exit` and `clean_up`. The container then stays in the table as
//! exited until a client deletes it. One whose creation failed is *discarded*: it is dropped once its cgroup is gone.

use std::time::Duration;

use super::Keeper;
use crate::cgroup;
use crate::failure::{Failure, Stage};
use crate::keeper::base::Base;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::{Container, Phase};
use crate::keeper::poll::{Interest, Serial};
use crate::keeper::record::unreaped_exit;
use crate::keeper::spawn::to_termination;
use crate::keeper::timers::TimerKind;
use crate::seccomp::KernelVersion;
use crate::spec::{ContainerId, HookStage};
use crate::state::{Event, ExitStatus, Termination, Timestamp};
use crate::sys;

impl Keeper {
    /// Kills and deletes a container. Unless this fails, `reply` is answered once the cleanup has finished.
    pub(super) fn delete(&mut self, reply: ReplyTo, id: &ContainerId) -> Result<(), Failure> {
        let container = self.containers.find_mut(id)?;
        container.kill(&mut self.base)?;
        container.deleting.push(reply);
        let serial = container.serial;
        self.finish_deletion_if_ready(serial);
        Ok(())
    }

    /// Handles the pidfd of an init process becoming readable.
    pub(super) fn exit_ready(&mut self, serial: Serial) {
        self.with_container(serial, Self::try_reap);
        self.clean_up(serial);
    }

    fn try_reap(&mut self, container: &mut Container) {
        // A child in a user namespace forks the real init process and then exits. Read its reports first, so that this
        // is not mistaken for the container's exit.
        self.read_child_reports(container);
        let Some(process) = &container.process else { return };
        match sys::try_reap(&process.descriptor) {
            Ok(None) => {}
            Ok(Some(status)) => self.reaped(container, to_termination(status)),
            Err(error) if error.raw_os_error() == Some(libc::ECHILD) => self.recovered_process_exited(container),
            Err(error) => {
                eprintln!("failed to reap {}: {error}", container.record.id);
                self.reaped(container, Termination::Unknown);
            }
        }
    }

    /// Handles the exit of a process that an earlier keeper started, and so is not this one's child. Its exit status is
    /// in `/proc` until its parent reaps it, and is available through the pidfd afterwards.
    fn recovered_process_exited(&mut self, container: &mut Container) {
        let Some(process) = &container.process else { return };
        let record = &container.record;
        let from_proc = record.start_ticks.and_then(|ticks| unreaped_exit(record.pid, ticks));
        if let Some(status) = from_proc.or_else(|| sys::pidfd_exit_status(&process.descriptor)) {
            return self.reaped(container, to_termination(status));
        }
        if self.base.host.facts.kernel < PIDFD_EXIT_INFO_KERNEL {
            return self.reaped(container, Termination::Unknown);
        }
        // The process is being reaped, so neither source has the status yet. The pidfd stays readable, so wait only for
        // the hangup, which signals that it was reaped.
        let poller = &self.base.poller;
        match poller.set_interest(&process.descriptor, process.token, Interest::HangupOnly) {
            Ok(()) => self
                .base
                .timers
                .add(REAPING_MAX, TimerKind::ExitUnknown(container.serial)),
            Err(_) => self.reaped(container, Termination::Unknown),
        }
    }

    /// Stops waiting for the parent of a recovered process to reap it.
    pub(super) fn stop_waiting_for_exit_status(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            let Some(process) = &container.process else { return };
            let termination = sys::pidfd_exit_status(&process.descriptor).map_or(Termination::Unknown, to_termination);
            keeper.reaped(container, termination);
        });
        self.clean_up(serial);
    }

    /// Handles the last reports and output of an init process that has exited, and then records the exit.
    fn reaped(&mut self, container: &mut Container, termination: Termination) {
        self.read_child_reports(container);
        let poller = &mut self.base.poller;
        let id = &container.record.id;
        container
            .streams
            .close(poller, &mut self.attachments, id, &mut self.output_buffer);
        if let Some(process) = container.process.take() {
            process.close(poller);
        }
        self.record_exit(container, termination);
    }

    /// Records the exit status and notifies the clients. A container whose creation failed is discarded instead.
    fn record_exit(&mut self, container: &mut Container, mut termination: Termination) {
        let base = &mut self.base;
        let oom_kills = oom_kills_at_exit(base, container, termination);
        // Any OOM kill causes an event, but the exit status reports it only if the container has a memory limit.
        let oom_killed = container.record.memory_limited && oom_kills > 0;
        container.kill_members_in_shared_pid_namespace(base);
        self.background
            .start_hooks(base, &container.record, HookStage::Poststop);

        let last_phase = std::mem::replace(&mut container.phase, Phase::Exited);
        let mut failed_start = None;
        if let Phase::Failing {
            mut request,
            termination: failure_status,
        } = last_phase
        {
            let Some(failure_status) = failure_status else {
                // The request that failed had also created the container, so nothing of it is kept.
                if oom_killed {
                    attribute_to_oom(&mut request.failure);
                }
                container.phase = Phase::Discarding { request: Some(request) };
                return;
            };
            // A separate start request has failed. The container stays, as one that has exited without ever starting.
            termination = failure_status;
            container.record.started_at = None;
            failed_start = Some(request);
        }

        let status = ExitStatus {
            termination,
            oom_killed,
            started_at: container.record.started_at,
            finished_at: Timestamp::now(),
        };
        container.record.exit = Some(status.clone());
        let id = container.record.id.clone();
        if let Err(error) = base.records.mark_exited(&id, &status) {
            eprintln!("failed to record the exit of {id}: {error}");
        }
        let has_unreported_oom_kill = oom_kills > container.oom_kills;
        if has_unreported_oom_kill {
            base.broadcast(&Event::OomKilled { id: id.clone() });
        }
        base.broadcast(&Event::Exited { id, status });
        if let Some(request) = failed_start {
            base.send_failure(request.reply, request.failure);
        }
    }

    /// Tries to remove the cgroup of a container that has exited, and completes a deletion that waited for that.
    pub(super) fn clean_up(&mut self, serial: Serial) {
        self.on_container(serial, Container::try_remove_cgroup);
        self.finish_deletion_if_ready(serial);
    }

    /// Drops a container's state once its cgroup is removed, if it was deleted or its creation failed.
    fn finish_deletion_if_ready(&mut self, serial: Serial) {
        let Some(container) = self.containers.remove_if_finished(serial) else {
            return;
        };
        self.base.records.remove(&container.record.id);
        if let Phase::Discarding { request: Some(request) } = container.phase {
            self.base.send_failure(request.reply, request.failure);
        }
        for reply in container.deleting {
            self.base.send_done(reply);
        }
    }
}

/// Reads the cgroup's count of OOM kills if the container has a memory limit, or if SIGKILL ended it, as happens when
/// the whole host runs out of memory. Otherwise returns 0.
fn oom_kills_at_exit(base: &Base, container: &Container, termination: Termination) -> u64 {
    let was_killed = termination.code() == 128 + libc::SIGKILL;
    if container.record.memory_limited || was_killed {
        cgroup::oom_kills(&container.cgroup(base))
    } else {
        0
    }
}

/// A child that is OOM-killed exits without a report, which shows as a failure at `Stage::Protocol`. This makes such a
/// failure name the memory limit. Other failures stay as they are.
fn attribute_to_oom(failure: &mut Failure) {
    if let Failure::Start(start) = failure
        && start.stage == Stage::Protocol
    {
        start.errno = libc::ENOMEM;
        start.detail = "the memory limit is too small for the container to start; raise resources.memory".to_owned();
    }
}

/// The first kernel that reports exit status through a pidfd.
const PIDFD_EXIT_INFO_KERNEL: KernelVersion = KernelVersion(6, 15);
/// How long to wait for another parent to reap a process. Orphan reapers do so promptly.
const REAPING_MAX: Duration = Duration::from_secs(2);
