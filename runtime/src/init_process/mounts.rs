//! Mounts under the container's root. Each mount is attached to a descriptor of its target.

use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use rustix::fs::{OFlags, fstat, symlinkat};
use rustix::io::Errno;
use rustix::mount::MountFlags;

use crate::failure::{Stage, StartFailure};
use crate::init_process::bind_sources::BindSources;
use crate::init_process::copy_up::copy_up;
use crate::init_process::detached::{attach, clone_path, is_directory, is_proc};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;
use crate::plan::{PlannedBind, PlannedFilesystem, PlannedKind, PlannedMount, StartPlan};
use crate::sys::{self, MountAttributes, SingleThread};

/// The mounts whose `last_changes` are still to be applied. Such changes, like making a mount read-only, wait until the
/// setup has created its files in them.
pub(super) struct Unfinished<'a>(Vec<(&'a PlannedMount, OwnedFd)>);

impl Unfinished<'_> {
    pub(super) fn finish(self) -> Result<(), StartFailure> {
        for (planned, mount) in &self.0 {
            apply_changes(planned, mount, &planned.last_changes)?;
        }
        Ok(())
    }
}

/// Performs all mounts in order.
pub(super) fn mount_all<'a>(
    single: &SingleThread,
    root: &Root,
    plan: &'a StartPlan,
    mut sources: BindSources,
) -> Result<Unfinished<'a>, StartFailure> {
    let mut unfinished = Vec::new();
    for (index, planned) in plan.mounts.iter().enumerate() {
        let source = sources
            .take(index)
            .at(Stage::Mount, || planned.target.display().to_string())?;
        let mount = match (&planned.kind, source) {
            (PlannedKind::Bind(bind), source) => {
                Some(mount_bind(single, root, &sources, &planned.target, bind, source)?)
            }
            // An overlay mount or another container's `/dev/shm`, which is already open.
            (_, Some(source)) => Some(attach_source(root, &planned.target, source)?),
            (PlannedKind::Filesystem(filesystem), None) => {
                mount_filesystem(root, planned, filesystem, plan.namespaces.user.is_some())?
            }
            (PlannedKind::Symlink(content), None) => {
                let (parent, name) = root.parent(&planned.target).at(Stage::Mount, || content.clone())?;
                symlinkat(content, parent, name).at(Stage::Mount, || planned.target.display().to_string())?;
                None
            }
            _ => return Err(stage_failure(Stage::Protocol, "a planned bind mount has no source")),
        };
        // There is no descriptor for a symlink, or for a file system that needs no changes.
        let Some(mount) = mount else { continue };
        apply_changes(planned, &mount, &planned.changes)?;
        if !planned.last_changes.is_empty() {
            unfinished.push((planned, mount));
        }
    }
    Ok(Unfinished(unfinished))
}

/// Bind-mounts a source on `target` and returns the mount. The source is opened now, unless it was `opened_earlier`.
fn mount_bind(
    single: &SingleThread,
    root: &Root,
    sources: &BindSources,
    target: &Path,
    bind: &PlannedBind,
    opened_earlier: Option<OwnedFd>,
) -> Result<OwnedFd, StartFailure> {
    let source = match opened_earlier {
        Some(source) => source,
        None => sources.open_late(single, root, bind)?,
    };
    let outcome = attach_source(root, target, source);
    // The kernel refuses a source that has the file of a mount namespace mounted below it, such as snapd's in `/run`.
    // Try again without those files.
    let has_namespace_loop = outcome.as_ref().is_err_and(|failure| failure.errno == libc::ELOOP);
    if has_namespace_loop && let Some(reopened) = sources.reopen_without_namespaces(single, bind) {
        return attach_source(root, target, reopened?);
    }
    outcome
}

fn apply_changes(planned: &PlannedMount, mount: &OwnedFd, changes: &[MountAttributes]) -> Result<(), StartFailure> {
    let detail = || format!("the options of {}", planned.target.display());
    changes
        .iter()
        .try_for_each(|change| sys::set_attributes(mount, *change).at(Stage::Mount, detail))
}

/// Mounts with mount(2), which takes the options of every file system. Returns the mount if later steps need it.
fn mount_filesystem(
    root: &Root,
    planned: &PlannedMount,
    filesystem: &PlannedFilesystem,
    in_user_namespace: bool,
) -> Result<Option<OwnedFd>, StartFailure> {
    let path = &planned.target;
    let kind = filesystem.kind.as_str();
    let detail = || format!("{kind} on {} with options {:?}", path.display(), filesystem.data);
    let (target, data) = open_target(root, path, filesystem).at(Stage::Mount, detail)?;
    let target = checked_target(root, path, target)?;
    let flags = MountFlags::from_bits_retain(filesystem.flags as u32);
    // mount(2) takes a path. Name the open target through `/proc/self/fd`, which is still the host's, so that the
    // untrusted path is not resolved again.
    match rustix::mount::mount(
        &filesystem.source,
        shoal_fs::descriptor_path(&target),
        kind,
        flags,
        data.as_c_str(),
    ) {
        // Only the user namespace that owns the network namespace may mount a sysfs, so use the host's instead.
        Err(Errno::PERM) if kind == "sysfs" && in_user_namespace => {
            bind_host_sysfs(&target, filesystem.flags).at(Stage::Mount, detail)?;
        }
        outcome => outcome.at(Stage::Mount, detail)?,
    }
    if planned.changes.is_empty() && planned.last_changes.is_empty() && !filesystem.copy_up {
        return Ok(None);
    }
    // `target` still refers to the covered directory, so open the path again to get the new mount.
    let mount = root.open(path, OFlags::PATH).at(Stage::Mount, detail)?;
    if filesystem.copy_up {
        copy_up(&target, &mount).at(Stage::Mount, || format!("copying {} into its tmpfs", path.display()))?;
    }
    Ok(Some(mount))
}

/// Returns the mount point and the mount data. A tmpfs without a mode gets that of the directory that it covers.
fn open_target(root: &Root, path: &Path, filesystem: &PlannedFilesystem) -> io::Result<(OwnedFd, CString)> {
    let kind = filesystem.kind.as_str();
    let mut data = filesystem.data.clone();
    let is_remount = filesystem.flags & libc::MS_REMOUNT != 0;
    let has_mode = data.split(',').any(|option| option.starts_with("mode="));
    let inherits_mode = kind == "tmpfs" && !is_remount && !has_mode;
    if inherits_mode && let Ok(covered) = root.open(path, OFlags::PATH | OFlags::DIRECTORY) {
        data = format!("mode={:o},{data}", fstat(covered)?.st_mode & 0o7777);
    }
    let target = if is_remount {
        root.open(path, OFlags::PATH)?
    } else if ["proc", "sysfs", "devpts", "mqueue"].contains(&kind) || path == Path::new("/dev") {
        // An image must not redirect where these are mounted.
        root.real_directory(path)?
    } else {
        root.directory(path)?
    };
    Ok((target, CString::new(data)?))
}

fn bind_host_sysfs(target: &OwnedFd, flags: u64) -> io::Result<()> {
    let recursive = true;
    let mount = clone_path("/sys", recursive)?;
    let read_only = if flags & libc::MS_RDONLY == 0 {
        0
    } else {
        sys::ATTR_RDONLY
    };
    let set = read_only | sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC;
    sys::set_attributes(
        &mount,
        MountAttributes {
            set,
            ..sys::Propagate::Private.change(recursive)
        },
    )?;
    attach(&mount, target)
}

/// Attaches the detached mount `source` at `path`, which is created if it is missing. Returns the mount.
fn attach_source(root: &Root, path: &Path, source: OwnedFd) -> Result<OwnedFd, StartFailure> {
    let detail = || format!("bind on {}", path.display());
    let is_directory = is_directory(&source).at(Stage::Mount, detail)?;
    let target = if path == Path::new("/proc") {
        if !is_proc(&source).at(Stage::Mount, detail)? {
            return Err(stage_failure(Stage::Mount, "only a procfs can be mounted on /proc"));
        }
        root.real_directory(path)
    } else if is_directory {
        root.directory(path)
    } else {
        root.file(path)
    };
    let mut target = target.at(Stage::Mount, detail)?;
    if !is_directory && is_proc(&target).at(Stage::Mount, detail)? {
        // If the target is a symlink into /proc, as `/etc/mtab` is, the mount covers the link itself.
        target = root
            .open(path, OFlags::PATH | OFlags::NOFOLLOW)
            .at(Stage::Mount, detail)?;
    }
    let target = checked_target(root, path, target)?;
    attach(&source, &target).at(Stage::Mount, detail)?;
    Ok(source)
}

/// Rejects a target that a symlink redirects into /proc. The plan checks only the literal path.
///
/// A target in another procfs is allowed, such as the host's below a bind mount of `/`. To be sure that it is not the
/// container's own, its path must have neither symlinks nor `..`, because only these could lead it into /proc.
fn checked_target(root: &Root, path: &Path, target: OwnedFd) -> Result<OwnedFd, StartFailure> {
    let inside_proc = is_proc(&target).at(Stage::Mount, || path.display().to_string())?;
    if !inside_proc || path.starts_with("/proc") {
        return Ok(target);
    }
    let is_literal = path.has_root() && !path.components().any(|part| part == Component::ParentDir);
    match root.open_no_symlinks(path, OFlags::PATH) {
        Ok(target) if is_literal => Ok(target),
        Ok(_) | Err(_) => Err(stage_failure(
            Stage::Mount,
            format!("{} resolves into /proc, where mounts are not allowed", path.display()),
        )),
    }
}
