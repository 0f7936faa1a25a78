//! Creates a container's device nodes: the standard ones with their symlinks, and those of the plan. Where the kernel
//! allows no new nodes, as in a user namespace, the host's are bind-mounted.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid, chownat, fstat, makedev, mknodat, openat, statat, symlinkat,
};
use rustix::io::Errno;

use crate::failure::{Stage, StartFailure};
use crate::init_process::detached::{attach, clone_path};
use crate::init_process::failure::AtStage;
use crate::init_process::root::Root;
use crate::init_process::user::ResolvedUser;
use crate::plan::{PlannedDevice, StartPlan};
use crate::sys::{self, Propagate};

/// Adds the standard files to `/dev`, except where the plan has its own, and returns that directory.
pub(super) fn populate(root: &Root, plan: &StartPlan) -> Result<OwnedFd, StartFailure> {
    let dev = root
        .real_directory(Path::new("/dev"))
        .at(Stage::Device, || "/dev".to_owned())?;
    for &(name, major, minor) in NODES {
        let path = Path::new("/dev").join(name);
        let is_in_plan =
            plan.devices.iter().any(|node| node.path == path) || plan.mounts.iter().any(|mount| mount.target == path);
        if !is_in_plan {
            let mode = libc::S_IFCHR | 0o666;
            let node = PlannedDevice {
                path,
                mode,
                major,
                minor,
                uid: None,
                gid: None,
                exclusive: false,
            };
            create_node(&dev, name.as_ref(), &node, plan).at(Stage::Device, || format!("/dev/{name}"))?;
        }
    }
    // `/dev/core` is created only if the kernel has `/proc/kcore`. Before pivot_root, that path is the host's.
    let core = Path::new("/proc/kcore").exists().then_some(&("core", "/proc/kcore"));
    for (name, target) in LINKS.iter().chain(core) {
        match symlinkat(*target, &dev, *name) {
            Err(Errno::EXIST) => {}
            outcome => outcome.at(Stage::Device, || format!("/dev/{name}"))?,
        }
    }
    Ok(dev)
}

/// Creates the planned nodes.
pub(super) fn create(root: &Root, plan: &StartPlan, identity: &ResolvedUser) -> Result<(), StartFailure> {
    for node in &plan.devices {
        create_with_owner(root, node, plan, identity).at(Stage::Device, || node.path.display().to_string())?;
    }
    Ok(())
}

fn create_with_owner(root: &Root, node: &PlannedDevice, plan: &StartPlan, identity: &ResolvedUser) -> io::Result<()> {
    let (parent, name) = root.parent(&node.path)?;
    let is_new = create_node(&parent, name, node, plan)?;
    if is_new {
        let uid = node.uid.unwrap_or(identity.uid);
        let gid = node.gid.unwrap_or(identity.gid);
        let uid = Uid::from_raw_unchecked(uid);
        let gid = Gid::from_raw_unchecked(gid);
        chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

/// Creates a node, or bind-mounts the host's if that is not permitted. Returns whether a new node was created. Only
/// then may the caller change its owner: any other node exists from an earlier run, or is the host's.
fn create_node(parent: &OwnedFd, name: &OsStr, node: &PlannedDevice, plan: &StartPlan) -> io::Result<bool> {
    let kind = FileType::from_raw_mode(node.mode);
    // In a user namespace, mknod(2) creates FIFOs but no devices.
    let may_create = plan.namespaces.user.is_none() || kind == FileType::Fifo;
    if may_create {
        let device = makedev(node.major, node.minor);
        match mknodat(parent, name, kind, Mode::from_raw_mode(node.mode), device) {
            Ok(()) => return Ok(true),
            Err(Errno::EXIST) => {
                // An exclusive node accepts an existing file only if that is the same device.
                if node.exclusive && !is_node(&statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?, node) {
                    return Err(Errno::EXIST.into());
                }
                return Ok(false);
            }
            Err(Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    bind_host_node(parent, name, node)?;
    Ok(false)
}

/// Bind-mounts the host's node for the same device, which is looked for at the same path and then by its numbers.
fn bind_host_node(parent: &OwnedFd, name: &OsStr, node: &PlannedDevice) -> io::Result<()> {
    let kind = FileType::from_raw_mode(node.mode);
    let by_number = format!(
        "/dev/{}/{}:{}",
        if kind.is_block_device() { "block" } else { "char" },
        node.major,
        node.minor
    );
    let mut candidates = [node.path.clone(), PathBuf::from(by_number)]
        .into_iter()
        .flat_map(|path| clone_path(path, false));
    let source = candidates.find(|source| fstat(source).is_ok_and(|stat| is_node(&stat, node)));
    let source = source.ok_or_else(|| io::Error::other("it cannot be created here, and the host has no such node"))?;
    sys::set_attributes(&source, Propagate::Private.change(false))?;
    attach(source, mount_point(parent, name)?)
}

/// Opens the file `name` without following a symlink, after creating it if it is missing.
pub(super) fn mount_point(parent: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    match mknodat(parent, name, FileType::RegularFile, Mode::from_raw_mode(0o600), 0) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(openat(
        parent,
        name,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

fn is_node(stat: &Stat, node: &PlannedDevice) -> bool {
    let kind = FileType::from_raw_mode(node.mode);
    FileType::from_raw_mode(stat.st_mode) == kind
        && (kind == FileType::Fifo || stat.st_rdev == makedev(node.major, node.minor))
}

/// The name, major number and minor number of each standard node in `/dev`.
const NODES: &[(&str, u32, u32)] = &[
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];

const LINKS: &[(&str, &str)] = &[
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
