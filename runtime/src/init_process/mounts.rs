//! Mounts under the container's root. Each mount is attached to a descriptor of its target.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, fstat, fstatfs, mkdirat, openat, symlinkat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use crate::failure::{Stage, StartFailure};
use crate::init_process::bind_sources::BindSources;
use crate::init_process::devices;
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;
use crate::plan::{PlannedKind, PlannedMount, StartPlan};
use crate::sys::{self, MountAttributes};

/// The container's `/dev`, which no other process can write to yet.
#[derive(Debug)]
pub(super) struct Devices(pub(super) OwnedFd);

/// Performs all mounts in order. Returns the new `/dev`, if one was created.
pub(super) fn mount_all(root: &Root, plan: &StartPlan, sources: BindSources) -> Result<Option<Devices>, StartFailure> {
    let mut binds = sources.binds;
    let mut cgroups = Some(sources.cgroups);
    let mut devices = None;
    for planned in &plan.mounts {
        match &planned.kind {
            PlannedKind::Bind(_) | PlannedKind::JoinedShm | PlannedKind::Overlay(_) => {
                let source = binds
                    .remove(&planned.target)
                    .ok_or_else(|| stage_failure(Stage::Protocol, "a planned bind mount has no source"))?;
                bind(root, planned, &source)?;
            }
            PlannedKind::Cgroups { .. } => mount_cgroups(root, planned, plan, cgroups.take().unwrap_or_default())?,
            PlannedKind::Devices => {
                let mount = mount_virtual_filesystem(root, planned)?;
                devices::populate(&mount, &plan.devices)?;
                devices = Some(Devices(mount));
            }
            _ => drop(mount_virtual_filesystem(root, planned)?),
        }
    }
    Ok(devices)
}

/// Attaches a detached mount to a directory or file.
pub(super) fn attach(mount: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(mount, "", target, "", flags)?)
}

/// Creates a detached bind mount of a file or directory in this mount namespace.
pub(super) fn clone_mount(target: impl AsFd, recursive: bool) -> io::Result<OwnedFd> {
    let below = if recursive { OpenTreeFlags::AT_RECURSIVE } else { OpenTreeFlags::empty() };
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(open_tree(target, "", flags | below)?)
}

/// Creates a detached mount of a new filesystem.
pub(super) fn new_mount(kind: &str, options: &[(&str, Option<&str>)], attributes: u64) -> io::Result<OwnedFd> {
    let fs = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    // Without a source, `mount` and `df` show "none".
    fsconfig_set_string(&fs, "source", kind)?;
    for (name, value) in options {
        match value {
            Some(value) => fsconfig_set_string(&fs, *name, *value)?,
            None => fsconfig_set_flag(&fs, *name)?,
        }
    }
    fsconfig_create(&fs)?;
    let attributes = MountAttrFlags::from_bits_retain(attributes as u32);
    Ok(fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

fn mount_virtual_filesystem(root: &Root, planned: &PlannedMount) -> Result<OwnedFd, StartFailure> {
    let detail = || format!("{:?} on {}", planned.kind, planned.target.display());
    let hardened = sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC;
    let mount = match &planned.kind {
        PlannedKind::Proc => new_mount("proc", &[], hardened),
        PlannedKind::Sysfs { writable } => new_mount("sysfs", &[], hardened | read_only_unless(*writable)),
        PlannedKind::Devices => new_mount(
            "tmpfs",
            &[("mode", Some("755")), ("size", Some("65536k"))],
            sys::ATTR_NOSUID | sys::ATTR_STRICTATIME,
        ),
        PlannedKind::Terminals => {
            let options =
                [("newinstance", None), ("ptmxmode", Some("0666")), ("mode", Some("0620")), ("gid", Some("5"))];
            new_mount("devpts", &options, sys::ATTR_NOSUID | sys::ATTR_NOEXEC)
        }
        PlannedKind::MessageQueues => new_mount("mqueue", &[], hardened),
        PlannedKind::Tmpfs(tmpfs) => {
            let options: Vec<_> = tmpfs.options.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
            new_mount("tmpfs", &options, tmpfs.attributes)
        }
        PlannedKind::Cgroups { .. } | PlannedKind::Bind(_) | PlannedKind::JoinedShm | PlannedKind::Overlay(_) => {
            Err(io::ErrorKind::Unsupported.into())
        }
    }
    .at(Stage::Mount, detail)?;
    let target = match &planned.kind {
        // Do not follow symlinks for kernel filesystems, or an image could redirect where they are mounted.
        PlannedKind::Tmpfs(_) => root.directory(&planned.target),
        _ => root.real_directory(&planned.target),
    }
    .at(Stage::Mount, detail)?;
    check_target(&planned.target, &target)?;
    attach(&mount, &target).at(Stage::Mount, detail)?;
    Ok(mount)
}

fn bind(root: &Root, planned: &PlannedMount, source: &OwnedFd) -> Result<(), StartFailure> {
    let detail = || format!("bind on {}", planned.target.display());
    let is_directory = FileType::from_raw_mode(fstat(source).at(Stage::Mount, detail)?.st_mode).is_dir();
    let target = if is_directory { root.directory(&planned.target) } else { root.file(&planned.target) };
    let mut target = target.at(Stage::Mount, detail)?;
    if !is_directory && is_proc(&target).at(Stage::Mount, detail)? {
        // If the target is a symlink into /proc, as `/etc/mtab` is, the mount covers the link itself.
        target = root.open(&planned.target, OFlags::PATH | OFlags::NOFOLLOW).at(Stage::Mount, detail)?;
    }
    check_target(&planned.target, &target)?;
    attach(source, &target).at(Stage::Mount, detail)
}

/// Rejects a target that a symlink redirects into /proc. The plan checks only the literal path.
fn check_target(path: &Path, target: &OwnedFd) -> Result<(), StartFailure> {
    let inside_proc = is_proc(target).at(Stage::Mount, || path.display().to_string())?;
    if inside_proc && !path.starts_with("/proc") {
        return Err(stage_failure(
            Stage::Mount,
            format!("{} resolves into /proc, where mounts are not allowed", path.display()),
        ));
    }
    Ok(())
}

/// Mounts the container's cgroups: on v1 a tmpfs with one directory per hierarchy, on v2 the single directory.
fn mount_cgroups(
    root: &Root,
    planned: &PlannedMount,
    plan: &StartPlan,
    sources: Vec<(String, OwnedFd)>,
) -> Result<(), StartFailure> {
    let detail = || format!("cgroups on {}", planned.target.display());
    let target = match root.open_no_symlinks(&planned.target, OFlags::PATH | OFlags::DIRECTORY) {
        // Skip this if sysfs has no such directory, because it cannot be created there.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        outcome => outcome.at(Stage::Mount, detail)?,
    };
    if plan.cgroup.location.v2 {
        return sources.iter().try_for_each(|(_, source)| attach(source, &target).at(Stage::Mount, detail));
    }
    let attributes = sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC;
    let tmpfs = new_mount("tmpfs", &[("mode", Some("755"))], attributes).at(Stage::Mount, detail)?;
    attach(&tmpfs, &target).at(Stage::Mount, detail)?;
    for (name, source) in &sources {
        mkdirat(&tmpfs, name, Mode::from_raw_mode(0o755)).at(Stage::Mount, detail)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mount_point = openat(&tmpfs, name, flags, Mode::empty()).at(Stage::Mount, detail)?;
        attach(source, &mount_point).at(Stage::Mount, detail)?;
        for single in name.split(',').filter(|single| single != name) {
            symlinkat(name, &tmpfs, single).at(Stage::Mount, detail)?;
        }
    }
    let writable = planned.kind == PlannedKind::Cgroups { writable: true };
    let change = MountAttributes { set: read_only_unless(writable), ..MountAttributes::default() };
    sys::set_attributes(&tmpfs, change).at(Stage::Mount, detail)
}

/// Returns the mount attribute for a mount that is `writable` or not.
pub(super) fn read_only_unless(writable: bool) -> u64 {
    if writable { 0 } else { sys::ATTR_RDONLY }
}

/// Returns whether a descriptor is on a filesystem with this magic number.
pub(super) fn has_magic(descriptor: impl AsFd, magic: i64) -> io::Result<bool> {
    #[expect(clippy::useless_conversion, reason = "the field's type differs between architectures")]
    Ok(i64::from(fstatfs(descriptor)?.f_type) == magic)
}

/// Whether a descriptor is on a procfs.
pub(super) fn is_proc(descriptor: impl AsFd) -> io::Result<bool> {
    has_magic(descriptor, PROC_SUPER_MAGIC)
}

const PROC_SUPER_MAGIC: i64 = 0x9fa0;
