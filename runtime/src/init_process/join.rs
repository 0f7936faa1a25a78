//! Joins an exec process to a running container.

use std::os::fd::OwnedFd;

use crate::cgroup;
use crate::failure::{Stage, StartFailure};
use crate::init_process::console::Terminal;
use crate::init_process::detached::open_directory;
use crate::init_process::failure::{AtStage, cgroup_failure};
use crate::init_process::namespaces::become_root;
use crate::init_process::prepared::PreparedProcess;
use crate::init_process::root::Root;
use crate::init_process::scheduling::{reset_affinity, set_affinity};
use crate::init_process::seccomp::Listener;
use crate::init_process::start::enter_directory;
use crate::init_process::{apparmor, credentials, rootfs, stdio, user};
use crate::plan::ExecPlan;
use crate::sys::{self, SingleThread};

/// Joins the container whose init process `pidfd` refers to. The process was already created in its PID namespace.
pub(super) fn join(single: &SingleThread, plan: ExecPlan, pidfd: &OwnedFd) -> Result<PreparedProcess, StartFailure> {
    let process = plan.process;
    // An exec process runs neither the minimal init nor hooks.
    let has_helpers = false;
    let profile_change = apparmor::prepare(&process, has_helpers)?;
    credentials::use_host_privileges(&process)?;
    let mut listener = Listener::connect(&process)?;
    if let Some(listener) = &mut listener {
        listener.set_pid()?;
    }

    // OCI's `execCPUAffinity` has one set of CPUs for before the process enters the cgroup, and one for after.
    set_affinity(&plan.initial_cpus)?;
    cgroup::enter(&plan.cgroup).map_err(|error| cgroup_failure(&error))?;
    if plan.initial_cpus.is_empty() {
        reset_affinity();
    }
    set_affinity(&plan.final_cpus)?;

    let detail = || "the container's root".to_owned();
    // Joining the mount namespace does not lead to the root of a container that entered it with chroot(2). Open such a
    // root now, through the host's /proc.
    let chroot = match plan.root_of {
        Some(pid) => Some(open_directory(format!("/proc/{pid}/root")).at(Stage::Rootfs, detail)?),
        None => None,
    };
    // One call joins all namespaces. It fails if the process has exited, so the PID above has not been reused.
    sys::join_namespaces(single, pidfd, plan.namespaces)
        .at(Stage::Namespace, || "the container's namespaces".to_owned())?;
    if let Some(directory) = chroot {
        rootfs::enter(directory).at(Stage::Rootfs, detail)?;
    }
    let has_user_namespace = plan.namespaces & libc::CLONE_NEWUSER != 0;
    if has_user_namespace {
        become_root()?;
    }

    let root = Root::new(open_directory("/").at(Stage::Rootfs, detail)?);
    if !has_user_namespace {
        stdio::reopen_null(&root)?;
    }
    let identity = user::resolve(&root, &process)?;
    let terminal = if process.terminal {
        Some(Terminal::open(&root, &process)?)
    } else {
        None
    };
    enter_directory(&root, &process)?;
    Ok(PreparedProcess {
        process,
        identity,
        terminal,
        init: false,
        hooks: None,
        profile_change,
        listener,
    })
}
