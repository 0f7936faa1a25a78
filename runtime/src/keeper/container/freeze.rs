//! Freezes and thaws a container's cgroup.
//!
//! A *pause* lasts until a client ends it. A *freeze* is a pause with a time limit: the keeper ends it by itself, and
//! does not list the container as paused. A marker file records a freeze, so that the next keeper ends it too.

use std::fs;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::Container;
use crate::cgroup;
use crate::failure::Failure;
use crate::keeper::base::Base;
use crate::keeper::clients::ReplyTo;
use crate::keeper::error::system_failure;
use crate::keeper::record::FROZEN;
use crate::keeper::timers::TimerKind;
use crate::limits::FREEZE_TIMEOUT;
use crate::state::ContainerState;

#[derive(Debug, Default)]
pub(super) struct FreezeState {
    /// The pause and freeze requests that are waiting for the processes to stop, oldest first.
    waiting: Vec<WaitingPause>,
    /// When the keeper ends the current freeze.
    deadline: Option<Instant>,
}

#[derive(Debug)]
struct WaitingPause {
    reply: ReplyTo,
    arrived_at: Instant,
}

impl Container {
    pub(in crate::keeper) fn is_paused(&self, base: &Base) -> bool {
        self.is_running() && cgroup::is_frozen(&self.cgroup(base))
    }

    /// Returns the state as reported to clients, for whom a freeze does not count as a pause.
    pub(in crate::keeper) fn state(&self, base: &Base) -> ContainerState {
        let paused = self.freeze.deadline.is_none() && self.is_paused(base);
        self.record.state(paused)
    }

    /// Begins a pause of a running container or, with a `limit`, a freeze. Responds once all of its processes have
    /// stopped.
    pub(in crate::keeper) fn pause(&mut self, base: &mut Base, reply: ReplyTo, limit: Option<Duration>) {
        let deadline = limit.map(|limit| Instant::now() + limit);
        match self.set_freeze_deadline(base, deadline) {
            Ok(()) => self.freeze.waiting.push(WaitingPause {
                reply,
                arrived_at: Instant::now(),
            }),
            Err(failure) => base.send_failure(reply, failure),
        }
        if let Some(limit) = limit {
            base.timers.add(limit, TimerKind::FreezeLimit(self.serial));
        }
        self.continue_pause(base);
    }

    /// Responds to the waiting requests if the container is frozen, and otherwise tries again later.
    pub(in crate::keeper) fn continue_pause(&mut self, base: &mut Base) {
        let Some(oldest) = self.freeze.waiting.first() else {
            return;
        };
        let arrived_at = oldest.arrived_at;
        if !self.is_running() {
            return self.fail_pause(base, self.wrong_status("paused"));
        }
        let is_frozen = match cgroup::freeze(&self.cgroup(base)) {
            Ok(is_frozen) => is_frozen,
            Err(error) => return self.fail_pause(base, system_failure(FREEZING)(error)),
        };
        if is_frozen {
            self.watch_for_kill(base);
            self.answer_waiting(base, &Ok(()));
        } else if arrived_at.elapsed() < FREEZE_TIMEOUT {
            base.timers.add(FREEZE_POLL, TimerKind::Freeze(self.serial));
        } else {
            self.fail_pause(base, system_failure(FREEZING)(Errno::TIMEDOUT.into()));
        }
    }

    fn fail_pause(&mut self, base: &mut Base, failure: Failure) {
        self.answer_waiting(base, &Err(failure));
        self.thaw_or_log(base);
    }

    fn answer_waiting(&mut self, base: &mut Base, outcome: &Result<(), Failure>) {
        for waiting in std::mem::take(&mut self.freeze.waiting) {
            base.send_result(waiting.reply, outcome.clone());
        }
    }

    /// Sets or clears the deadline, and keeps the marker file in step with it.
    fn set_freeze_deadline(&mut self, base: &Base, deadline: Option<Instant>) -> Result<(), Failure> {
        let marker = || base.records.path(&self.record.id, FROZEN);
        let marked = match (self.freeze.deadline, deadline) {
            (None, Some(_)) => fs::write(marker(), ""),
            (Some(_), None) => fs::remove_file(marker()),
            (None, None) | (Some(_), Some(_)) => Ok(()),
        };
        if let Err(error) = marked {
            return Err(system_failure("record the freeze")(error));
        }
        self.freeze.deadline = deadline;
        Ok(())
    }

    pub(in crate::keeper) fn unpause(&mut self, base: &mut Base) -> Result<(), Failure> {
        if !self.is_running() {
            return Err(self.wrong_status("unpaused"));
        }
        self.thaw(base)
    }

    /// Ends a freeze. Fails unless the container has been frozen without interruption.
    pub(in crate::keeper) fn end_freeze(&mut self, base: &mut Base) -> Result<(), Failure> {
        if self.freeze.deadline.is_none() {
            return Err(self.wrong_status("thawed"));
        }
        self.thaw(base)
    }

    /// Ends a freeze that has reached its limit.
    pub(in crate::keeper) fn end_expired_freeze(&mut self, base: &mut Base) {
        if self.freeze.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            self.thaw_or_log(base);
        }
    }

    /// Ends a freeze that an earlier keeper began.
    pub(in crate::keeper) fn end_inherited_freeze(&mut self, base: &mut Base) {
        if base.records.path(&self.record.id, FROZEN).exists() {
            self.freeze.deadline = Some(Instant::now());
            self.end_expired_freeze(base);
        }
    }

    /// Thaws the container and cancels a pause that is in progress. A kill needs this too, because on cgroup v1 not
    /// even SIGKILL affects a frozen process.
    pub(super) fn thaw(&mut self, base: &mut Base) -> Result<(), Failure> {
        if !self.freeze.waiting.is_empty() {
            let cancelled = system_failure(FREEZING)(Errno::CANCELED.into());
            self.answer_waiting(base, &Err(cancelled));
        }
        cgroup::thaw(&self.cgroup(base)).map_err(system_failure("thaw the container"))?;
        self.set_freeze_deadline(base, None)
    }

    fn thaw_or_log(&mut self, base: &mut Base) {
        if let Err(failure) = self.thaw(base) {
            eprintln!("{}: {failure}", self.record.id);
        }
    }

    /// Schedules a check for a pending SIGKILL, if the container is paused in a shared PID namespace on cgroup v1.
    ///
    /// When the init process of a PID namespace exits, the kernel kills the other processes and waits for them. On cgroup
    /// v1 a frozen process cannot die, so it would block the exit of the namespace's owner until it is thawed.
    pub(in crate::keeper) fn watch_for_kill(&self, base: &mut Base) {
        let can_block_another = self.record.host_pids && !self.cgroup(base).v2;
        if can_block_another && self.is_paused(base) {
            base.timers.add(KILL_POLL, TimerKind::ThawIfKilled(self.serial));
        }
    }

    /// Thaws the container if it has been sent SIGKILL, so that it can die. Otherwise schedules the next check.
    pub(in crate::keeper) fn thaw_if_killed(&mut self, base: &mut Base) {
        if self.is_running() && has_pending_kill(self.record.pid) {
            self.thaw_or_log(base);
        } else {
            self.watch_for_kill(base);
        }
    }
}

/// Returns whether SIGKILL is among the signals that are pending for the process as a whole.
fn has_pending_kill(pid: u32) -> bool {
    const SIGKILL_BIT: u128 = 1 << (libc::SIGKILL - 1);
    let bytes = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    // The process's name need not be UTF-8.
    let status = String::from_utf8_lossy(&bytes);
    let Some(pending) = status.lines().find_map(|line| line.strip_prefix("ShdPnd:")) else {
        return false;
    };
    u128::from_str_radix(pending.trim(), 16).is_ok_and(|mask| mask & SIGKILL_BIT != 0)
}

/// The operation that the failure of a pause names.
const FREEZING: &str = "freeze the container";
/// How long a paused container can delay the exit of the container whose PID namespace it shares.
const KILL_POLL: Duration = Duration::from_millis(200);
/// Delay between checks of a cgroup that is being frozen. Its processes usually stop within a scheduler tick.
const FREEZE_POLL: Duration = Duration::from_millis(2);
