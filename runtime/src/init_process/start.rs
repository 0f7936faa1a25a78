//! Sets up a container's init process, from the host's namespaces to its own root.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::process::{fchdir, getcwd, pivot_root};

use crate::cgroup;
use crate::failure::{Stage, StartFailure};
use crate::init_process::bind_sources::BindSources;
use crate::init_process::channel::CgroupEntry;
use crate::init_process::console::Terminal;
use crate::init_process::failure::{AtStage, cgroup_failure, stage_failure};
use crate::init_process::mounts::Devices;
use crate::init_process::prepared::PreparedProcess;
use crate::init_process::root::Root;
use crate::init_process::{credentials, devices, hooks, masked_paths, mounts, rootfs, user};
use crate::plan::{ProcessPlan, StartPlan};
use crate::sys::{self, SingleThread};

/// Creates the container's environment for this process. `descriptors` are those that `Work::Start` describes.
pub(super) fn start(
    single: &SingleThread,
    plan: StartPlan,
    entry: CgroupEntry,
    mut descriptors: impl Iterator<Item = OwnedFd>,
) -> Result<PreparedProcess, StartFailure> {
    let joins: Vec<(i32, OwnedFd)> = plan.joins.iter().map(|(flag, _)| *flag).zip(&mut descriptors).collect();
    let hook_runner = descriptors.next();
    if joins.len() != plan.joins.len() || hook_runner.is_some() != plan.hooks.is_some() {
        return Err(stage_failure(Stage::Protocol, "the task is missing a descriptor"));
    }
    enter_cgroup(&plan, entry)?;
    credentials::set_oom_score_adj(&plan.process)?;
    // Open the sources in the host's mount namespace so that their submounts stay in the host's peer groups.
    let mut sources = BindSources::open(single, &plan, &joins)?;
    enter_namespaces(single, &plan, joins)?;
    sources.open_overlays(&plan)?;
    let root = rootfs::mount(&plan.rootfs)?;
    let dev = mounts::mount_all(&root, &plan, sources)?;
    set_host_and_domain_name(&plan)?;
    sysctls(&root, &plan)?;
    let identity = user::resolve(&root, &plan.process)?;
    let terminal = terminal(&root, &plan.process, dev.as_ref())?;
    devices::create(&root, &plan.devices, &identity)?;
    if let Some((hooks, runner)) = plan.hooks.as_ref().zip(hook_runner) {
        // Hooks expect the root as their working directory, and need it writable.
        fchdir(&root).at(Stage::Rootfs, || "entering the root".to_owned())?;
        hooks::create(hooks, runner)?;
    }
    let cwd = root.directory(Path::new(&plan.process.cwd)).at(Stage::WorkingDirectory, || plan.process.cwd.clone())?;
    masked_paths::read_only(&root, &plan.readonly)?;
    masked_paths::mask(&root, &plan.masked)?;
    if plan.rootfs.read_only {
        rootfs::make_read_only(&root)?;
    }
    change_root(&root)?;
    enter_directory(&cwd, &plan.process)?;
    Ok(PreparedProcess { process: plan.process, identity, terminal, init: plan.init, hooks: plan.hooks })
}

fn enter_cgroup(plan: &StartPlan, entry: CgroupEntry) -> Result<(), StartFailure> {
    let cgroup = &plan.cgroup;
    match entry {
        CgroupEntry::Inside => Ok(()),
        CgroupEntry::Rename(parked) => {
            cgroup::rename(&parked, &cgroup.location).and_then(|()| cgroup::apply(&cgroup.limits))
        }
        CgroupEntry::Move => cgroup::apply(cgroup.steps()).and_then(|()| cgroup::enter(&cgroup.location)),
    }
    .map_err(|error| cgroup_failure(&error))
}

/// Enters the remaining namespaces; new PID, IPC and UTS namespaces were created by clone. The cgroup namespace is
/// created here because its root is its creator's current cgroup.
fn enter_namespaces(single: &SingleThread, plan: &StartPlan, joins: Vec<(i32, OwnedFd)>) -> Result<(), StartFailure> {
    for (flag, pidfd) in joins {
        sys::join_namespaces(single, pidfd, flag).at(Stage::Namespace, || "those of another container".to_owned())?;
    }
    if let Some(path) = &plan.network {
        let file = std::fs::File::open(path).at(Stage::Namespace, || format!("network {}", path.display()))?;
        sys::join_namespaces(single, &file, libc::CLONE_NEWNET)
            .at(Stage::Namespace, || format!("network {}", path.display()))?;
    }
    let cgroup = if plan.new_cgroup { libc::CLONE_NEWCGROUP } else { 0 };
    sys::unshare_namespaces(single, libc::CLONE_NEWNS | cgroup)
        .at(Stage::Namespace, || "mount and cgroup".to_owned())?;
    // Do this before the first mount so that no mount propagates to the host.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .at(Stage::Namespace, || "setting slave mount propagation".to_owned())
}

fn set_host_and_domain_name(plan: &StartPlan) -> Result<(), StartFailure> {
    if let Some(name) = &plan.hostname {
        sys::set_host_name(name).at(Stage::Hostname, || name.clone())?;
    }
    if let Some(name) = &plan.domainname {
        sys::set_domain_name(name).at(Stage::Hostname, || name.clone())?;
    }
    Ok(())
}

fn sysctls(root: &Root, plan: &StartPlan) -> Result<(), StartFailure> {
    for (name, value) in &plan.sysctls {
        let path = format!("/proc/sys/{name}");
        let file = root.open_no_symlinks(Path::new(&path), OFlags::WRONLY).at(Stage::Sysctl, || name.clone())?;
        masked_paths::expect_proc(&file).at(Stage::Sysctl, || name.clone())?;
        rustix::io::write(&file, value.as_bytes()).at(Stage::Sysctl, || format!("{name} = {value}"))?;
    }
    Ok(())
}

fn terminal(root: &Root, process: &ProcessPlan, devices: Option<&Devices>) -> Result<Option<Terminal>, StartFailure> {
    if !process.terminal {
        return Ok(None);
    }
    let terminal = Terminal::open(root, process)?;
    if let Some(devices) = devices {
        terminal.bind_console(devices)?;
    }
    Ok(Some(terminal))
}

/// Pivots to the container's root and detaches the host's.
fn change_root(root: &Root) -> Result<(), StartFailure> {
    fchdir(root).at(Stage::Rootfs, || "entering the root".to_owned())?;
    // With identical arguments, the old root ends up mounted over the new one and can be unmounted from there.
    pivot_root(".", ".").at(Stage::Rootfs, || "pivot_root".to_owned())?;
    unmount(".", UnmountFlags::DETACH).at(Stage::Rootfs, || "detaching the host's root".to_owned())?;
    rustix::process::chdir("/").at(Stage::Rootfs, || "entering the new root".to_owned())
}

/// Enters the working directory and verifies that it is inside the root. With a leaked host descriptor, getcwd would
/// return an unreachable path.
pub(super) fn enter_directory(cwd: impl AsFd, process: &ProcessPlan) -> Result<(), StartFailure> {
    let detail = || process.cwd.clone();
    fchdir(cwd).at(Stage::WorkingDirectory, detail)?;
    let seen = getcwd(Vec::new()).at(Stage::WorkingDirectory, detail)?;
    if !seen.as_bytes().starts_with(b"/") {
        return Err(stage_failure(Stage::WorkingDirectory, format!("{} is not inside the container", process.cwd)));
    }
    Ok(())
}
