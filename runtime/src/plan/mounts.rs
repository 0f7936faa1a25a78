//! Plans a container's mounts and their order. The spec's mounts are added to the default ones or replace them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::path::{Target, normalize_target};
use crate::failure::Failure;
use crate::plan::path::{is_below, require_absolute};
use crate::spec::{BindMount, ContainerSpec, DeviceNode, Mount, MountKind, Namespace, OverlayMount, TmpfsMount};
use crate::sys;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedMount {
    pub(crate) target: Target,
    pub(crate) kind: PlannedKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlannedKind {
    Proc,
    Sysfs {
        writable: bool,
    },
    /// A small tmpfs with the device nodes and links that programs expect.
    Devices,
    /// A private devpts instance.
    Terminals,
    MessageQueues,
    /// The container's own cgroup directories.
    Cgroups {
        writable: bool,
    },
    /// The `/dev/shm` of the container whose IPC namespace this one joins.
    JoinedShm,
    Tmpfs(PlannedTmpfs),
    Bind(BindMount),
    Overlay(OverlayMount),
}

/// A tmpfs: mount attributes (`sys::ATTR_*`) and the file system's own options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedTmpfs {
    pub(crate) attributes: u64,
    pub(crate) options: Vec<(String, Option<String>)>,
}

/// Returns all mounts in mount order, with each parent before its submounts.
pub(super) fn plan_mounts(spec: &ContainerSpec) -> Result<Vec<PlannedMount>, Failure> {
    let mut requested = Vec::new();
    for mount in &spec.mounts {
        let planned = plan_mount(mount)?;
        if requested.iter().any(|known: &PlannedMount| known.target == planned.target) {
            return Err(invalid("mounts.target", &planned.target, "mount each target only once"));
        }
        requested.push(planned);
    }
    requested.sort_by_key(|mount| mount.target.components().count());
    let replaced = |target: &Path| requested.iter().any(|mount| target.starts_with(&mount.target));
    let mut all: Vec<PlannedMount> =
        default_mounts(spec).into_iter().filter(|mount| !replaced(&mount.target)).collect();
    all.extend(requested);
    Ok(all)
}

/// Returns the mounts that every container gets by default.
fn default_mounts(spec: &ContainerSpec) -> Vec<PlannedMount> {
    let mount = |target: &str, kind| PlannedMount { target: PathBuf::from(target), kind };
    let own_shm = PlannedKind::Tmpfs(PlannedTmpfs {
        attributes: sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC,
        options: vec![
            ("mode".to_owned(), Some("1777".to_owned())),
            ("size".to_owned(), Some(spec.shm_size.to_string())),
        ],
    });
    let shm = match spec.namespaces.ipc {
        Namespace::New => (spec.shm_size > 0).then_some(own_shm),
        Namespace::Host => Some(PlannedKind::Bind(BindMount::new("/dev/shm", false))),
        Namespace::Container(_) => Some(PlannedKind::JoinedShm),
    };
    let mut mounts = vec![
        mount("/proc", PlannedKind::Proc),
        mount("/dev", PlannedKind::Devices),
        mount("/dev/pts", PlannedKind::Terminals),
        mount("/sys", PlannedKind::Sysfs { writable: spec.writable_sysfs }),
        mount("/sys/fs/cgroup", PlannedKind::Cgroups { writable: spec.writable_cgroups }),
        // An mqueue mount shows the queues of the mounting process's IPC namespace, which may be the host's.
        mount("/dev/mqueue", PlannedKind::MessageQueues),
    ];
    mounts.extend(shm.map(|kind| mount("/dev/shm", kind)));
    mounts
}

/// Returns the device nodes to create, one for each path. A bind mount shows the host's files, so none is created there.
pub(super) fn plan_devices(spec: &ContainerSpec, mounts: &[PlannedMount]) -> Result<Vec<DeviceNode>, Failure> {
    let mut nodes = BTreeMap::new();
    for node in &spec.devices {
        let path = normalize_target(&node.path)
            .ok_or_else(|| invalid("devices.path", &node.path, "use an absolute path in the container other than /"))?;
        if !mounts.iter().any(|mount| matches!(mount.kind, PlannedKind::Bind(_)) && path.starts_with(&mount.target)) {
            nodes.insert(path.clone(), DeviceNode { path, ..node.clone() });
        }
    }
    Ok(nodes.into_values().collect())
}

/// Validates the lower directories of an overlay.
pub(super) fn check_layers(field: &str, lower: &[PathBuf]) -> Result<(), Failure> {
    if lower.is_empty() {
        return Err(invalid(field, Path::new("[]"), "specify at least one layer"));
    }
    lower.iter().try_for_each(|path| require_absolute(field, path).map(drop))
}

fn plan_mount(mount: &Mount) -> Result<PlannedMount, Failure> {
    let clean = normalize_target(&mount.target)
        .ok_or_else(|| invalid("mounts.target", &mount.target, "use an absolute path in the container other than /"))?;
    check_proc(&clean)?;
    let kind = match &mount.kind {
        MountKind::Bind(bind) => {
            PlannedKind::Bind(BindMount { source: require_absolute("mounts.source", &bind.source)?, ..bind.clone() })
        }
        MountKind::Tmpfs(tmpfs) => PlannedKind::Tmpfs(plan_tmpfs(tmpfs)?),
        MountKind::Overlay(overlay) => {
            check_layers("mounts.lower", &overlay.lower)?;
            PlannedKind::Overlay(overlay.clone())
        }
    };
    Ok(PlannedMount { target: clean, kind })
}

/// Rejects mounts on or under /proc, except over a few harmless files. The runtime and the container must be able to
/// trust its contents.
fn check_proc(target: &Target) -> Result<(), Failure> {
    if !is_below(target, "/proc") || PROC_FILES.iter().any(|file| target == Path::new(file)) {
        return Ok(());
    }
    Err(invalid("mounts.target", target, "mounts under /proc are allowed only on certain files, such as /proc/uptime"))
}

fn plan_tmpfs(tmpfs: &TmpfsMount) -> Result<PlannedTmpfs, Failure> {
    let mut attributes = sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC;
    let mut options = vec![("mode".to_owned(), Some(format!("{:o}", tmpfs.mode.unwrap_or(0o1777) & 0o7777)))];
    options.extend(tmpfs.size.map(|size| ("size".to_owned(), Some(size.to_string()))));
    for word in tmpfs.options.iter().flat_map(|words| words.split(',')).filter(|word| !word.is_empty()) {
        match word {
            "ro" => attributes |= sys::ATTR_RDONLY,
            "rw" => attributes &= !sys::ATTR_RDONLY,
            "exec" => attributes &= !sys::ATTR_NOEXEC,
            "noexec" => attributes |= sys::ATTR_NOEXEC,
            "suid" => attributes &= !sys::ATTR_NOSUID,
            "nosuid" => attributes |= sys::ATTR_NOSUID,
            "dev" => attributes &= !sys::ATTR_NODEV,
            "nodev" => attributes |= sys::ATTR_NODEV,
            "noatime" => attributes = (attributes & !sys::ATTR_ATIME_MODE) | sys::ATTR_NOATIME,
            "strictatime" => attributes = (attributes & !sys::ATTR_ATIME_MODE) | sys::ATTR_STRICTATIME,
            "atime" => attributes &= !sys::ATTR_NOATIME,
            "nostrictatime" => attributes &= !sys::ATTR_STRICTATIME,
            "nodiratime" => attributes |= sys::ATTR_NODIRATIME,
            "diratime" => attributes &= !sys::ATTR_NODIRATIME,
            // These describe a new mount already. As with mount(2), `norelatime` alone leaves the kernel's default.
            "relatime" | "norelatime" | "nomand" | "private" | "rprivate" | "defaults" => {}
            "noswap" | "sync" | "async" | "dirsync" => options.push((word.to_owned(), None)),
            _ => match word.split_once('=') {
                Some((name, value)) if TMPFS_OPTIONS.contains(&name) => {
                    options.retain(|(known, _)| known != name);
                    options.push((name.to_owned(), Some(value.to_owned())));
                }
                _ => return Err(invalid("mounts.options", Path::new(word), "unknown tmpfs option")),
            },
        }
    }
    Ok(PlannedTmpfs { attributes, options })
}

fn invalid(field: &str, value: &Path, remedy: &str) -> Failure {
    Failure::Invalid { field: field.to_owned(), value: value.display().to_string(), remedy: remedy.to_owned() }
}

const TMPFS_OPTIONS: &[&str] = &["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks", "mpol", "huge", "inode64"];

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
