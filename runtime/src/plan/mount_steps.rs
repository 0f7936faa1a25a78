//! The mounts and device nodes of a plan, in the kernel's terms, and the rules that apply to those of every container.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::path::{Target, is_below, normalize_target};
use crate::cgroup::CgroupLocation;
use crate::failure::Failure;
use crate::spec::{IdMappings, OverlayMount};
use crate::sys::{self, MountAttributes, Propagate};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedMount {
    pub(crate) target: Target,
    pub(crate) kind: PlannedKind,
    /// Applied in order once the mount is attached.
    pub(crate) changes: Vec<MountAttributes>,
    /// Applied once all mount points and devices exist.
    pub(crate) last_changes: Vec<MountAttributes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlannedKind {
    Filesystem(PlannedFilesystem),
    Bind(PlannedBind),
    /// The `/dev/shm` of the container whose IPC namespace this one joins.
    JoinedShm,
    Overlay(OverlayMount),
    /// A symlink with this content, for a controller that shares its cgroup hierarchy with others.
    Symlink(String),
}

/// The arguments of mount(2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedFilesystem {
    pub(crate) kind: String,
    pub(crate) source: PathBuf,
    /// `MS_*` flags.
    pub(crate) flags: u64,
    pub(crate) data: String,
    /// Copies the files that the mount covers into it.
    pub(crate) copy_up: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PlannedBind {
    pub(crate) source: PathBuf,
    /// The source is a path in the container, as the earlier mounts have left it.
    pub(crate) in_root: bool,
    pub(crate) recursive: bool,
    /// An ancestor of `source` below which no symlink is followed.
    pub(crate) beneath: Option<PathBuf>,
    /// Applied in order while the mount is detached, so that the container can never use it without them.
    pub(crate) changes: Vec<MountAttributes>,
    pub(crate) id_map: Option<IdMap>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdMap {
    /// `None` selects the mappings of the container's user namespace.
    pub(crate) mappings: Option<IdMappings>,
    pub(crate) recursive: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedDevice {
    pub(crate) path: PathBuf,
    /// The file type and the permission bits.
    pub(crate) mode: u32,
    pub(crate) major: u32,
    pub(crate) minor: u32,
    /// The owner defaults to the user and group of the container's process.
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    /// Fails if another file is at the path, instead of leaving that file.
    pub(crate) exclusive: bool,
}

impl PlannedMount {
    pub(super) fn new(target: impl Into<Target>, kind: PlannedKind) -> Self {
        Self {
            target: target.into(),
            kind,
            changes: Vec::new(),
            last_changes: Vec::new(),
        }
    }

    /// Plans a new file system. A tmpfs becomes read-only last, because later steps create files in it.
    pub(super) fn filesystem(target: impl Into<Target>, mut filesystem: PlannedFilesystem) -> Self {
        let mut last_changes = Vec::new();
        let is_read_only = filesystem.flags & libc::MS_RDONLY != 0;
        let is_remount = filesystem.flags & libc::MS_REMOUNT != 0;
        if filesystem.kind == "tmpfs" && is_read_only && !is_remount {
            filesystem.flags &= !libc::MS_RDONLY;
            last_changes.push(MountAttributes {
                set: sys::ATTR_RDONLY,
                ..MountAttributes::default()
            });
        }
        Self {
            last_changes,
            ..Self::new(target, PlannedKind::Filesystem(filesystem))
        }
    }
}

impl PlannedFilesystem {
    /// Returns a file system that needs no source.
    pub(super) fn new(kind: &str, flags: u64, data: impl Into<String>) -> Self {
        Self {
            kind: kind.to_owned(),
            source: kind.into(),
            flags,
            data: data.into(),
            copy_up: false,
        }
    }
}

/// Plans bind mounts of a cgroup: on v2 its directory, and on v1 a tmpfs with a directory for each hierarchy.
pub(super) fn cgroup_mounts(target: &Path, cgroup: &CgroupLocation, writable: bool) -> Vec<PlannedMount> {
    let read_only_flag = if writable { 0 } else { libc::MS_RDONLY };
    if cgroup.v2 {
        return cgroup
            .directories
            .iter()
            .map(|(directory, _)| bind_cgroup_directory(target.to_owned(), directory, writable))
            .collect();
    }
    let mut mounts = vec![PlannedMount::filesystem(
        target,
        PlannedFilesystem::new("tmpfs", HARDENED | read_only_flag, "mode=755"),
    )];
    for (directory, controllers) in &cgroup.directories {
        // A hierarchy's directory is named after its controllers, as in `cpu,cpuacct`. `name=systemd` is `systemd`.
        let joined = controllers.join(",");
        let name = joined.strip_prefix("name=").unwrap_or(&joined);
        mounts.push(bind_cgroup_directory(target.join(name), directory, writable));
        // Each controller of a shared hierarchy gets a symlink, such as `cpu` to `cpu,cpuacct`.
        for controller in name.split(',').filter(|controller| *controller != name) {
            mounts.push(PlannedMount::new(
                target.join(controller),
                PlannedKind::Symlink(name.to_owned()),
            ));
        }
    }
    mounts
}

/// Plans a bind mount of the host's cgroup directory `source`.
fn bind_cgroup_directory(target: PathBuf, source: &Path, writable: bool) -> PlannedMount {
    let read_only = if writable { 0 } else { sys::ATTR_RDONLY };
    let change = MountAttributes {
        set: read_only | sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC,
        // Under systemd the source is shared. Unless the copy is private, mounts on top of it appear on the host.
        propagation: Some(Propagate::Private),
        ..MountAttributes::default()
    };
    let bind = PlannedBind {
        source: source.to_owned(),
        changes: vec![change],
        ..PlannedBind::default()
    };
    PlannedMount::new(target, PlannedKind::Bind(bind))
}

/// Returns the nodes to create, one for each path. A bind mount shows the host's files, so none is created there.
pub(super) fn plan_devices(
    field: &str,
    devices: impl IntoIterator<Item = PlannedDevice>,
    mounts: &[PlannedMount],
) -> Result<Vec<PlannedDevice>, Failure> {
    let mut nodes = BTreeMap::new();
    for node in devices {
        let path = normalize_target(&node.path).ok_or_else(|| {
            Failure::invalid(
                field,
                node.path.display(),
                "use an absolute path in the container other than /",
            )
        })?;
        if !is_in_bind(&path, mounts) {
            nodes.insert(path.clone(), PlannedDevice { path, ..node });
        }
    }
    Ok(nodes.into_values().collect())
}

/// Returns whether the last mount at or above `path` is a bind mount.
pub(super) fn is_in_bind(path: &Path, mounts: &[PlannedMount]) -> bool {
    let is_remount = |mount: &PlannedMount| {
        let PlannedKind::Filesystem(filesystem) = &mount.kind else {
            return false;
        };
        filesystem.flags & libc::MS_REMOUNT != 0
    };
    let visible_mount = mounts
        .iter()
        .rfind(|mount| path.starts_with(&mount.target) && !is_remount(mount));
    visible_mount.is_some_and(|mount| matches!(mount.kind, PlannedKind::Bind(_)))
}

/// Rejects mounts on or under /proc, except over a few harmless files. The runtime and the container must be able to
/// trust its contents.
pub(super) fn check_proc(field: &str, target: &Target) -> Result<(), Failure> {
    if !is_below(target, "/proc") || PROC_FILES.iter().any(|file| target == Path::new(file)) {
        return Ok(());
    }
    let remedy = "mounts under /proc are allowed only on certain files, such as /proc/uptime";
    Err(Failure::invalid(field, target.display(), remedy))
}

impl fmt::Display for PlannedMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.target.display())?;
        let mut bind_changes: &[MountAttributes] = &[];
        match &self.kind {
            PlannedKind::Filesystem(PlannedFilesystem { kind, flags, data, .. }) => {
                write!(f, "{kind} {flags:#x} {data:?}")?
            }
            PlannedKind::Bind(bind) => {
                write!(
                    f,
                    "{} {}",
                    if bind.recursive { "rbind" } else { "bind" },
                    bind.source.display()
                )?;
                bind_changes = &bind.changes;
            }
            other => write!(f, "{other:?}")?,
        }
        for change in bind_changes.iter().chain(&self.changes).chain(&self.last_changes) {
            write!(f, ", {}", if change.recursive { "recursively " } else { "" })?;
            match change.propagation {
                Some(propagation) if change.set == 0 => write!(f, "{propagation:?}")?,
                _ => write!(f, "+{:#x} -{:#x}", change.set, change.clear)?,
            }
        }
        Ok(())
    }
}

/// The flags of a file system that must not provide setuid files, device nodes or programs.
pub(super) const HARDENED: u64 = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;

/// The files under /proc that may be mounted over, for tools such as lxcfs. The list is runc's.
const PROC_FILES: &[&str] = &[
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/meminfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/slabinfo",
    "/proc/net/dev",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/sys/crypto/fips_enabled",
];

/// Parses a propagation type, with or without the `r` prefix.
pub(super) fn propagation(word: &str) -> Option<MountAttributes> {
    PROPAGATIONS
        .iter()
        .find(|(name, _)| *name == word)
        .map(|(_, kind)| kind.change(word.starts_with('r')))
}

pub(super) const PROPAGATIONS: &[(&str, Propagate)] = &[
    ("private", Propagate::Private),
    ("rprivate", Propagate::Private),
    ("slave", Propagate::Slave),
    ("rslave", Propagate::Slave),
    ("shared", Propagate::Shared),
    ("rshared", Propagate::Shared),
    ("unbindable", Propagate::Unbindable),
    ("runbindable", Propagate::Unbindable),
];
