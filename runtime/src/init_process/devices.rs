//! Creates a container's device nodes: the standard ones with their symlinks in a new `/dev`, and those of the plan.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, Uid, chownat, makedev, mkdirat, mknodat, symlinkat};
use rustix::io::Errno;

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::init_process::root::Root;
use crate::init_process::user::ResolvedUser;
use crate::spec::{DeviceKind, DeviceNode};

/// Fills an empty `/dev`. Standard nodes that `planned` replaces are left out.
pub(super) fn populate(dev: &OwnedFd, planned: &[DeviceNode]) -> Result<(), StartFailure> {
    let is_replaced = |name: &str| planned.iter().any(|node| node.path.strip_prefix("/dev") == Ok(Path::new(name)));
    for (name, major, minor) in NODES.iter().filter(|(name, ..)| !is_replaced(name)) {
        mknodat(dev, *name, FileType::CharacterDevice, Mode::from_raw_mode(0o666), makedev(*major, *minor))
            .at(Stage::Device, || format!("/dev/{name}"))?;
    }
    // Not every kernel has the file. This runs before pivot_root, so the path resolves on the host.
    let core = Path::new("/proc/kcore").exists().then_some(&("core", "/proc/kcore"));
    for (name, target) in LINKS.iter().chain(core) {
        symlinkat(*target, dev, *name).at(Stage::Device, || format!("/dev/{name}"))?;
    }
    for name in DIRECTORIES {
        mkdirat(dev, *name, Mode::from_raw_mode(0o755)).at(Stage::Device, || format!("/dev/{name}"))?;
    }
    Ok(())
}

/// Creates the planned nodes. An existing file, such as a node outside `/dev` from an earlier run, is left as it is.
pub(super) fn create(root: &Root, nodes: &[DeviceNode], identity: &ResolvedUser) -> Result<(), StartFailure> {
    let create = |node: &DeviceNode| -> io::Result<()> {
        let (parent, name) = node.path.parent().zip(node.path.file_name()).ok_or(Errno::INVAL)?;
        let parent = root.directory(parent)?;
        let kind = match node.kind {
            DeviceKind::Character => FileType::CharacterDevice,
            DeviceKind::Block => FileType::BlockDevice,
        };
        match mknodat(&parent, name, kind, Mode::from_raw_mode(node.mode & 0o777), makedev(node.major, node.minor)) {
            Err(Errno::EXIST) => return Ok(()),
            outcome => outcome?,
        }
        let (uid, gid) = (node.uid.unwrap_or(identity.uid), node.gid.unwrap_or(identity.gid));
        let (uid, gid) = (Uid::from_raw_unchecked(uid), Gid::from_raw_unchecked(gid));
        Ok(chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
    };
    nodes.iter().try_for_each(|node| create(node).at(Stage::Device, || node.path.display().to_string()))
}

const NODES: &[(&str, u32, u32)] =
    &[("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];

const LINKS: &[(&str, &str)] = &[
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

const DIRECTORIES: &[&str] = &["pts", "mqueue"];
