//! Sets up a container's init process, from the host's namespaces to its own root.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::process::{fchdir, getcwd};

use crate::cgroup;
use crate::failure::{Stage, StartFailure};
use crate::init_process::bind_sources::BindSources;
use crate::init_process::blank_namespace;
use crate::init_process::channel::{CgroupEntry, Channel};
use crate::init_process::console::Terminal;
use crate::init_process::detached::{new_mount, open_directory};
use crate::init_process::failure::{AtStage, cgroup_failure, stage_failure};
use crate::init_process::namespaces::{Namespaces, become_root};
use crate::init_process::prepared::PreparedProcess;
use crate::init_process::root::Root;
use crate::init_process::seccomp::Listener;
use crate::init_process::user_namespace::Remap;
use crate::init_process::{
    apparmor, credentials, devices, hooks, masked_paths, mounts, rootfs, scheduling, stdio, user,
};
use crate::plan::{ProcessPlan, StartPlan};
use crate::sys::{self, SingleThread};

/// Creates the container's environment for this process. `descriptors` are those that `Work::Start` describes.
///
/// The setup has five phases. Each one's comment says which steps belong in it.
pub(super) fn start(
    single: &SingleThread,
    channel: &Channel,
    plan: StartPlan,
    entry: CgroupEntry,
    mut descriptors: impl Iterator<Item = OwnedFd>,
) -> Result<PreparedProcess, StartFailure> {
    // 1. On the host: whatever needs the host's paths or its root user. The cgroup comes first, because it limits the
    // CPU affinity and becomes the root of the cgroup namespace.
    enter_cgroup(&plan, entry)?;
    scheduling::reset_affinity();
    credentials::use_host_privileges(&plan.process)?;
    let mut listener = Listener::connect(&plan.process)?;
    if let Some(hooks) = &plan.hooks {
        hooks::write_config(hooks)?;
    }
    let namespaces = Namespaces::open(single, &plan.namespaces, &mut descriptors)?;
    let mut hook_runner = None;
    if plan.hooks.is_some() {
        let missing = || stage_failure(Stage::Protocol, "the task is missing a descriptor");
        hook_runner = Some(descriptors.next().ok_or_else(missing)?);
    }
    let blank_mount_namespace = descriptors.next();

    // 2. Enter the namespaces. That may continue in a new process, so whatever names this process comes afterwards: its
    // AppArmor attribute, and its PID for the seccomp listener. Both need `/proc`, which is still the host's.
    let (sources, root) = enter_namespaces(single, channel, &plan, &namespaces, blank_mount_namespace)?;
    let root = root.creating_link_targets(plan.root.creates_link_targets);
    let runs_init_or_hooks = plan.init || plan.hooks.as_ref().is_some_and(|hooks| hooks.runs_in_container());
    let profile_change = apparmor::prepare(&plan.process, runs_init_or_hooks)?;
    if let Some(listener) = &mut listener {
        listener.set_pid()?;
    }
    if namespaces.user.is_some() {
        become_root()?;
    }

    // 3. Populate the root: whatever writes to it. The mounts come first, because they may supply `/dev` and
    // `/etc/passwd`. Changes such as making a mount read-only are deferred to the next phase.
    let deferred_mount_changes = mounts::mount_all(single, &root, &plan, sources)?;
    set_host_and_domain_name(&plan)?;
    sysctls(&plan)?;
    let identity = user::resolve(&root, &plan.process)?;
    let terminal = create_default_devices_and_terminal(&root, &plan)?;
    devices::create(&root, &plan, &identity)?;
    if let Some((hooks, runner)) = plan.hooks.as_ref().zip(hook_runner) {
        // Hooks expect the root as their working directory, and need it writable.
        fchdir(&root).at(Stage::Rootfs, || "entering the root".to_owned())?;
        hooks::create(hooks, runner, namespaces.user.is_some())?;
    }
    let cwd = Path::new(&plan.process.cwd);
    root.directory(cwd)
        .at(Stage::WorkingDirectory, || plan.process.cwd.clone())?;

    // 4. Restrict the mounts. From here on, any path may be read-only or masked.
    deferred_mount_changes.finish()?;
    masked_paths::read_only(&root, &plan.readonly)?;
    masked_paths::mask(&root, &plan.masked)?;

    // 5. Switch to the container's root. The host's paths are out of reach afterwards.
    let root = rootfs::change_root(single, channel, &plan, root, namespaces.joined(libc::CLONE_NEWNS))?;
    enter_directory(&root, &plan.process)?;
    if namespaces.user.is_none() {
        // Only without a user namespace could the container's root user chmod or chown the host's `/dev/null`.
        stdio::reopen_null(&root)?;
    }
    drop(namespaces);
    let StartPlan {
        process, init, hooks, ..
    } = plan;
    Ok(PreparedProcess {
        process,
        identity,
        terminal,
        init,
        hooks,
        profile_change,
        listener,
    })
}

/// Populates `/dev` and opens the terminal, if the plan has them. With both, the terminal also becomes `/dev/console`.
fn create_default_devices_and_terminal(root: &Root, plan: &StartPlan) -> Result<Option<Terminal>, StartFailure> {
    let dev = if plan.default_devices {
        Some(devices::populate(root, plan)?)
    } else {
        None
    };
    if !plan.process.terminal {
        return Ok(None);
    }
    let terminal = Terminal::open(root, &plan.process)?;
    if let Some(dev) = dev {
        terminal.bind_console(&dev)?;
    }
    Ok(Some(terminal))
}

fn enter_cgroup(plan: &StartPlan, entry: CgroupEntry) -> Result<(), StartFailure> {
    let cgroup = &plan.cgroup;
    match entry {
        CgroupEntry::Inside => Ok(()),
        // The process is already in a cgroup that was created in advance, which now becomes the container's.
        CgroupEntry::Rename(precreated) => {
            cgroup::rename(&precreated, &cgroup.location).and_then(|()| cgroup::apply(&cgroup.limits))
        }
        CgroupEntry::Move => cgroup::apply(cgroup.steps()).and_then(|()| cgroup::enter(&cgroup.location)),
    }
    .map_err(|error| cgroup_failure(&error))
}

/// Enters all namespaces, and returns the sources of the mounts and the mounted root.
///
/// `blank` is a mount namespace without the host's mounts, if the parent has sent one. Copying it is faster than
/// copying the host's, but works only if the root can be created as a detached mount.
///
/// With both a user and a PID namespace, this returns in a new process: see [`Namespaces::create`].
fn enter_namespaces(
    single: &SingleThread,
    channel: &Channel,
    plan: &StartPlan,
    namespaces: &Namespaces<'_>,
    blank: Option<OwnedFd>,
) -> Result<(BindSources, Root), StartFailure> {
    let user = namespaces.user.as_ref();
    // Open the sources in the host's mount namespace so that their submounts stay in the host's peer groups.
    let mut sources = BindSources::open(single, plan, namespaces.joined(libc::CLONE_NEWIPC), user)?;
    if let Some(blank) = blank
        && let Some(root) = rootfs::open_detached(plan)
    {
        blank_namespace::enter_copy(single, &blank, namespaces, &root)?;
        sources = sources.record_blank_namespace();
        namespaces.create(channel)?;
        return Ok((sources, root));
    }

    // Otherwise, mount the root in a copy of the host's mount namespace, while still the host's root user.
    namespaces.join_and_unshare_mounts()?;
    let remap = match (user, plan.namespaces.root_ids()) {
        (Some(namespace), Some(root)) if plan.root.id_mapped => Some(Remap {
            namespace: namespace.as_fd(),
            root,
        }),
        _ => None,
    };
    sources.open_overlays(plan, remap)?;
    let root = rootfs::mount(plan, remap)?;
    if user.is_none() {
        namespaces.create(channel)?;
        return Ok((sources, root));
    }

    // Entering the user namespace copies the mount namespace again, and open descriptors still refer to the old mounts.
    // So stage the mounts under the working directory, which follows the copy, and reopen them from there.
    let detail = || "moving the mounts into the user namespace".to_owned();
    let staged = sources.stage(root).at(Stage::Mount, detail)?;
    namespaces.create(channel)?;
    staged.reopen().at(Stage::Mount, detail)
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

/// Sets the sysctls through a private procfs, because the container's may be missing, read-only or mounted over.
fn sysctls(plan: &StartPlan) -> Result<(), StartFailure> {
    if plan.sysctls.is_empty() {
        return Ok(());
    }
    // A user namespace cannot mount the procfs of a PID namespace that it does not own, so fall back to the host's.
    let proc = new_mount("proc", &[], sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC)
        .or_else(|_| open_directory("/proc").map_err(io::Error::from));
    let proc = Root::new(proc.at(Stage::Sysctl, || "/proc".to_owned())?);
    for (name, value) in &plan.sysctls {
        let detail = || format!("{name} = {value}");
        if name == "kernel/domainname" {
            // Only the host's root may write to this file. The system call also works in a user namespace.
            sys::set_domain_name(value).at(Stage::Sysctl, detail)?;
            continue;
        }
        let file = proc
            .open_no_symlinks(&Path::new("/sys").join(name), OFlags::WRONLY)
            .at(Stage::Sysctl, || name.clone())?;
        rustix::io::write(file, value.as_bytes()).at(Stage::Sysctl, detail)?;
    }
    Ok(())
}

/// Enters the working directory and verifies that it is inside the root. With a leaked host descriptor, getcwd would
/// return an unreachable path.
pub(super) fn enter_directory(root: &Root, process: &ProcessPlan) -> Result<(), StartFailure> {
    let detail = || process.cwd.clone();
    let cwd = root
        .open(Path::new(&process.cwd), OFlags::PATH | OFlags::DIRECTORY)
        .at(Stage::WorkingDirectory, detail)?;
    fchdir(cwd).at(Stage::WorkingDirectory, detail)?;
    let seen = getcwd(Vec::new()).at(Stage::WorkingDirectory, detail)?;
    if !seen.as_bytes().starts_with(b"/") {
        return Err(stage_failure(
            Stage::WorkingDirectory,
            format!("{} is not inside the container", process.cwd),
        ));
    }
    Ok(())
}
