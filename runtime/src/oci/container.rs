//! An existing container: its status, its hooks after creation, and its removal.

use std::fmt;
use std::os::fd::OwnedFd;
use std::path::Path;

use oci_spec::runtime::Spec;

use crate::cgroup;
use crate::init_process::run_hooks;
use crate::limits::KILL_TIMEOUT;
use crate::oci::arguments::Global;
use crate::oci::error::{Context, Error, Result};
use crate::oci::record::{Record, wait_for_exit};
use crate::oci::store::StateDirectory;
use crate::oci::{bundle, cgroups};
use crate::plan::HookPlan;
use crate::plan::oci::hook_plan;
use crate::signal::Signal;
use crate::spec::{ContainerId, HookStage};
use crate::sys::{self, SignalError};

/// The PID in the OCI state of a container that has no init process.
const NO_PID: u32 = 0;

#[derive(Debug)]
pub(super) struct Container {
    pub(super) id: ContainerId,
    pub(super) directory: StateDirectory,
    pub(super) record: Record,
    /// A pidfd of the init process, if that was alive when the container was opened.
    pub(super) init: Option<OwnedFd>,
    /// Another command is still creating the container.
    is_creating: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Creating,
    Created,
    Running,
    Paused,
    Stopped,
}

impl Container {
    /// Opens a container without locking it.
    pub(super) fn open(root: &Path, id: ContainerId) -> Result<Self> {
        let directory = StateDirectory::open(root, &id)?;
        let record = directory.read_record()?;
        if record.init.is_some() {
            return Self::new(id, directory, record);
        }
        // The record names no init process yet. If the directory is locked, `create` is still at work. Otherwise
        // `create` was killed, or has finished since the record was read, so read the record again.
        let is_creating = directory.is_locked();
        let record = if is_creating { record } else { directory.read_record()? };
        Ok(Self {
            is_creating,
            ..Self::new(id, directory, record)?
        })
    }

    /// Opens a container once no other command is changing it. It stays locked until it is dropped.
    pub(super) fn lock(root: &Path, id: ContainerId) -> Result<Self> {
        let directory = StateDirectory::open(root, &id)?;
        directory.lock()?;
        let record = directory.read_record()?;
        Self::new(id, directory, record)
    }

    pub(super) fn new(id: ContainerId, directory: StateDirectory, record: Record) -> Result<Self> {
        let init = match &record.init {
            Some(identity) => identity.open().context("find the init process")?,
            None => None,
        };
        Ok(Self {
            id,
            directory,
            record,
            init,
            is_creating: false,
        })
    }

    pub(super) fn status(&self) -> Status {
        match &self.init {
            None if self.is_creating => Status::Creating,
            None => Status::Stopped,
            Some(_) if cgroup::is_frozen(&self.record.cgroup) => Status::Paused,
            Some(_) if self.directory.waits_for_start() => Status::Created,
            Some(_) => Status::Running,
        }
    }

    /// Returns the host PID of the init process, or [`NO_PID`] if it has exited.
    pub(super) fn pid(&self) -> u32 {
        match &self.record.init {
            Some(identity) if self.init.is_some() => identity.pid,
            _ => NO_PID,
        }
    }

    /// Returns the configuration as it was when the container was created.
    pub(super) fn config(&self) -> Result<Spec> {
        let path = self.directory.config();
        let bytes = bundle::read(&path)?;
        let mut ignored_warnings = Vec::new();
        bundle::parse(&path, &bytes, &mut ignored_warnings)
    }

    /// Sends a signal to the init process.
    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        match sys::send_signal(self.init.as_ref().ok_or(Error::NotRunning)?, signal) {
            Ok(()) => Ok(()),
            Err(SignalError::Exited) => Err(Error::NotRunning),
            Err(SignalError::Other(error)) => Err(error).context(format_args!("send {signal}")),
        }
    }

    /// Kills all of the container's processes, without waiting for them.
    pub(super) fn kill(&self) -> Result<()> {
        match self.signal(Signal::KILL) {
            Err(Error::NotRunning) if self.ends_with_init() => return Ok(()),
            Ok(()) | Err(Error::NotRunning) => {}
            Err(error) => return Err(error),
        }
        if !self.ends_with_init() {
            cgroup::kill(&self.record.cgroup).context("kill the cgroup")?;
        }
        // On cgroup v1, a killed process does not exit while it is frozen, so resume a paused container.
        cgroup::thaw(&self.record.cgroup).context("thaw the cgroup")
    }

    /// Returns whether all processes end with the init process, as they do in a PID namespace of their own.
    fn ends_with_init(&self) -> bool {
        self.record.own_pid_namespace && self.record.init.is_some()
    }

    /// Kills the container, removes everything of it, and runs its poststop hooks. The caller holds the lock.
    pub(super) fn destroy(&self, global: &Global) -> Result<()> {
        self.kill()?;
        if let Some(init) = &self.init
            && !wait_for_exit(init, KILL_TIMEOUT).context("wait for the init process")?
        {
            return Err(Error::refused(
                "container init still running: it is blocked in the kernel; try again later",
            ));
        }
        cgroups::remove(&self.record, self.ends_with_init())?;
        // The hooks are read from the state directory, so plan them before it is removed.
        let hooks = self.late_hooks();
        self.directory.remove()?;
        self.directory.unlock();
        report_hooks(global, hooks, HookStage::Poststop, NO_PID);
        Ok(())
    }

    pub(super) fn run_poststart_hooks(&self, global: &Global) {
        let pid = self.record.init.as_ref().map_or(NO_PID, |init| init.pid);
        report_hooks(global, self.late_hooks(), HookStage::Poststart, pid);
    }

    /// Plans the hooks from the stored configuration. Returns `None` if there is no `poststart` or `poststop` hook.
    fn late_hooks(&self) -> Result<Option<HookPlan>> {
        if !self.record.has_late_hooks {
            return Ok(None);
        }
        Ok(hook_plan(&self.config()?, self.id.as_str(), &self.record.bundle)?)
    }
}

/// Runs hooks whose failure, according to the specification, is only a warning.
fn report_hooks(global: &Global, hooks: Result<Option<HookPlan>>, stage: HookStage, pid: u32) {
    match hooks {
        Ok(Some(plan)) => {
            for failure in run_hooks(&plan, stage, pid) {
                global.warn(failure);
            }
        }
        Ok(None) => {}
        Err(error) => global.warn(error),
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Creating => "creating",
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
        })
    }
}
