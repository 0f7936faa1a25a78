//! Joins an exec process to a running container.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};

use crate::cgroup;
use crate::failure::{Stage, StartFailure};
use crate::init_process::console::Terminal;
use crate::init_process::failure::{AtStage, cgroup_failure};
use crate::init_process::prepared::PreparedProcess;
use crate::init_process::root::Root;
use crate::init_process::start::enter_directory;
use crate::init_process::{credentials, user};
use crate::plan::ExecPlan;
use crate::sys::{self, SingleThread};

/// Joins the container whose init process `pidfd` refers to. The process was already created in its PID namespace.
pub(super) fn join(single: &SingleThread, plan: ExecPlan, pidfd: &OwnedFd) -> Result<PreparedProcess, StartFailure> {
    credentials::set_oom_score_adj(&plan.process)?;
    cgroup::enter(&plan.cgroup).map_err(|error| cgroup_failure(&error))?;
    // One setns call joins all namespaces, and a pidfd is safe against PID reuse.
    let namespaces =
        libc::CLONE_NEWNS | libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS | libc::CLONE_NEWCGROUP;
    sys::join_namespaces(single, pidfd, namespaces).at(Stage::Namespace, || "the container's namespaces".to_owned())?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = Root::new(openat(CWD, "/", flags, Mode::empty()).at(Stage::Rootfs, || "/".to_owned())?);
    let process = plan.process;
    let identity = user::resolve(&root, &process)?;
    let terminal = if process.terminal { Some(Terminal::open(&root, &process)?) } else { None };
    let cwd = root
        .open(Path::new(&process.cwd), OFlags::PATH | OFlags::DIRECTORY)
        .at(Stage::WorkingDirectory, || process.cwd.clone())?;
    enter_directory(cwd, &process)?;
    Ok(PreparedProcess { process, identity, terminal, init: false, hooks: None })
}
