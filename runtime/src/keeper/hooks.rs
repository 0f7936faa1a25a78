//! Starts the processes that run a container's OCI hooks on the host. The keeper never waits for a hook.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use crate::init_process::{ChildTask, HookRun, ToChild, Work};
use crate::keeper::handover::ChildHandover;
use crate::keeper::record::Record;
use crate::keeper::run::Keeper;
use crate::keeper::spawn::{SpawnOptions, kill_and_reap, spawn};
use crate::plan::HookPlan;
use crate::spec::HookStage;

impl Keeper {
    /// Starts the runner of the hooks that precede pivot_root. Returns the socket on which it waits for the init
    /// process `pid`.
    pub(super) fn start_creation_hooks(&mut self, plan: HookPlan, pid: u32) -> io::Result<OwnedFd> {
        let (init, runner) = UnixStream::pair()?;
        let stages = vec![HookStage::Prestart, HookStage::CreateRuntime];
        self.spawn_hook_runner(HookRun { plan, stages, pid }, &[runner.as_fd()])?;
        Ok(init.into())
    }

    /// Starts a container's `Poststart` or `Poststop` hooks, if it has any. Failures are logged.
    pub(super) fn start_hooks(&mut self, record: &Record, stage: HookStage) {
        let mut start = || -> io::Result<()> {
            let plan = HookPlan::new(&self.records.read_spec(&record.id)?).map_err(io::Error::other)?;
            match plan.filter(|plan| plan.of(&[stage]).next().is_some()) {
                Some(plan) => self.spawn_hook_runner(
                    HookRun {
                        plan,
                        stages: vec![stage],
                        pid: record.pid,
                    },
                    &[],
                ),
                None => Ok(()),
            }
        };
        if record.has_hooks
            && let Err(error) = start()
        {
            eprintln!("failed to start the {stage:?} hooks of {}: {error}", record.id);
        }
    }

    fn spawn_hook_runner(&mut self, work: HookRun, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let child = spawn(&self.single, &SpawnOptions::default())?;
        let task = ChildTask {
            work: Work::Hooks(Box::new(work)),
            stdio: [false; 3],
        };
        let sent = child.control.send(&ToChild::Task(Box::new(task)), descriptors);
        sent.and_then(|()| {
            self.inherit_child(&ChildHandover {
                pid: child.pid,
                terminal: None,
            })
        })
        .inspect_err(|_| kill_and_reap(child))
    }
}
