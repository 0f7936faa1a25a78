//! Creates and attaches detached mounts, which disappear when their descriptors close.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, fstatfs, open};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_string,
    fsmount, fsopen, move_mount, open_tree,
};

/// Attaches a detached mount to a directory or file.
pub(super) fn attach(mount: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(mount, "", target, "", flags)?)
}

/// Creates a detached bind mount of a file or directory in this mount namespace.
pub(super) fn clone_mount(target: impl AsFd, recursive: bool) -> io::Result<OwnedFd> {
    Ok(open_tree(
        target,
        "",
        clone_flags(recursive) | OpenTreeFlags::AT_EMPTY_PATH,
    )?)
}

/// Like `clone_mount`, for a trusted path.
pub(super) fn clone_path(path: impl AsRef<Path>, recursive: bool) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, path.as_ref(), clone_flags(recursive))?)
}

fn clone_flags(recursive: bool) -> OpenTreeFlags {
    let below = if recursive {
        OpenTreeFlags::AT_RECURSIVE
    } else {
        OpenTreeFlags::empty()
    };
    OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | below
}

/// Creates a detached mount of a new filesystem.
pub(super) fn new_mount(kind: &str, options: &[(&str, &str)], attributes: u64) -> io::Result<OwnedFd> {
    let fs = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    // Without a source, `mount` and `df` show "none".
    fsconfig_set_string(&fs, "source", kind)?;
    for (name, value) in options {
        fsconfig_set_string(&fs, *name, *value)?;
    }
    fsconfig_create(&fs)?;
    Ok(fsmount(
        &fs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::from_bits_retain(attributes as u32),
    )?)
}

/// Opens a trusted path.
pub(super) fn open_directory(path: impl AsRef<Path>) -> rustix::io::Result<OwnedFd> {
    open(
        path.as_ref(),
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

pub(super) fn is_directory(descriptor: impl AsFd) -> io::Result<bool> {
    Ok(FileType::from_raw_mode(fstat(descriptor)?.st_mode).is_dir())
}

/// Returns whether a descriptor is on a filesystem with this magic number.
pub(super) fn has_magic(descriptor: impl AsFd, magic: i64) -> io::Result<bool> {
    #[expect(
        clippy::useless_conversion,
        reason = "the field's type differs between architectures"
    )]
    Ok(i64::from(fstatfs(descriptor)?.f_type) == magic)
}

/// Whether a descriptor is on a procfs.
pub(super) fn is_proc(descriptor: impl AsFd) -> io::Result<bool> {
    has_magic(descriptor, PROC_SUPER_MAGIC)
}

const PROC_SUPER_MAGIC: i64 = 0x9fa0;
