//! Reaps the keeper's background children, whose exits no client is told about. There are two kinds:
//!
//! - The processes that run OCI hooks.
//! - Exec processes and pre-forked children from before a takeover, in which the keeper executes a new binary. The old
//!   binary is called its *previous program*.
//!
//! They must still be reaped, because a container's init process cannot finish exiting while a zombie remains in its PID
//! namespace. The keeper waits for them only when it shuts down.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::init_process::{ChildTask, HookRun, ToChild, Work};
use crate::keeper::base::Base;
use crate::keeper::handover::ChildHandover;
use crate::keeper::poll::{Poller, Source, WatchedFd};
use crate::keeper::record::Record;
use crate::keeper::spawn::{SpawnOptions, kill_and_reap, spawn};
use crate::limits::HOOK_TIMEOUT;
use crate::plan::HookPlan;
use crate::spec::HookStage;
use crate::sys;

#[derive(Debug, Default)]
pub(super) struct BackgroundChildren {
    by_pid: HashMap<u32, BackgroundChild>,
}

#[derive(Debug)]
struct BackgroundChild {
    pidfd: WatchedFd,
    /// The terminal master of an exec process; closing it would hang the process up.
    terminal: Option<OwnedFd>,
}

impl BackgroundChildren {
    /// Starts the runner of the hooks that precede pivot_root. Returns the socket on which it waits for the init
    /// process `pid`.
    pub(super) fn start_creation_hooks(&mut self, base: &mut Base, plan: HookPlan, pid: u32) -> io::Result<OwnedFd> {
        let (init_end, runner_end) = UnixStream::pair()?;
        let stages = vec![HookStage::Prestart, HookStage::CreateRuntime];
        self.spawn_hook_runner(base, HookRun { plan, stages, pid }, &[runner_end.as_fd()])?;
        Ok(init_end.into())
    }

    /// Starts a container's `Poststart` or `Poststop` hooks, if it has any. Failures are logged.
    pub(super) fn start_hooks(&mut self, base: &mut Base, record: &Record, stage: HookStage) {
        if !record.has_hooks {
            return;
        }
        if let Err(error) = self.try_start_hooks(base, record, stage) {
            eprintln!("failed to start the {stage:?} hooks of {}: {error}", record.id);
        }
    }

    fn try_start_hooks(&mut self, base: &mut Base, record: &Record, stage: HookStage) -> io::Result<()> {
        let spec = base.records.read_spec(&record.id)?;
        let Some(plan) = HookPlan::new(&spec).map_err(io::Error::other)? else {
            return Ok(());
        };
        if plan.of(&[stage]).next().is_none() {
            return Ok(());
        }
        let run = HookRun {
            plan,
            stages: vec![stage],
            pid: record.pid,
        };
        self.spawn_hook_runner(base, run, &[])
    }

    fn spawn_hook_runner(&mut self, base: &mut Base, run: HookRun, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let child = spawn(&base.single, &SpawnOptions::default())?;
        let task = ChildTask {
            work: Work::Hooks(Box::new(run)),
            stdio: [false; 3],
        };
        let sent = child.control.send(&ToChild::Task(Box::new(task)), descriptors);
        let outcome = sent.and_then(|()| self.watch(&mut base.poller, child.pid, None));
        if outcome.is_err() {
            kill_and_reap(child);
        }
        outcome
    }

    /// Takes over a child from the keeper's previous program.
    pub(super) fn inherit(&mut self, poller: &mut Poller, child: &ChildHandover) -> io::Result<()> {
        let terminal = child.terminal.map(sys::inherit_descriptor).transpose()?;
        self.watch(poller, child.pid, terminal)
    }

    fn watch(&mut self, poller: &mut Poller, pid: u32, terminal: Option<OwnedFd>) -> io::Result<()> {
        let process = Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidData)?;
        let descriptor = pidfd_open(process, PidfdFlags::empty())?;
        let token = poller.watch(&descriptor, Source::BackgroundChild(pid))?;
        let pidfd = WatchedFd { descriptor, token };
        self.by_pid.insert(pid, BackgroundChild { pidfd, terminal });
        Ok(())
    }

    /// Reaps a child if it has exited.
    pub(super) fn reap(&mut self, poller: &mut Poller, pid: u32) {
        let Some(child) = self.by_pid.get(&pid) else { return };
        let is_running = matches!(sys::try_reap(&child.pidfd.descriptor), Ok(None));
        if is_running {
            return;
        }
        if let Some(child) = self.by_pid.remove(&pid) {
            child.pidfd.close(poller);
        }
    }

    /// Lets the hook runners finish before the keeper exits, because they are in its cgroup.
    pub(super) fn wait_for_all(&self) {
        let limit = Timespec {
            tv_sec: HOOK_TIMEOUT.as_secs().cast_signed(),
            tv_nsec: 0,
        };
        for child in self.by_pid.values() {
            // The outcome is ignored: a child that remains keeps the cgroup from being removed, and that is reported.
            let _exited = poll(&mut [PollFd::new(&child.pidfd.descriptor, PollFlags::IN)], Some(&limit));
        }
    }

    /// Lists the children for the keeper's next program.
    pub(super) fn handover(&self) -> impl Iterator<Item = ChildHandover> {
        self.by_pid.iter().map(|(pid, child)| ChildHandover {
            pid: *pid,
            terminal: child.terminal.as_ref().map(AsRawFd::as_raw_fd),
        })
    }
}
