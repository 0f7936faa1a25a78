//! Plans the mounts of a `ContainerSpec` and their order. They are added to Docker's default ones or replace them.

use std::path::{Path, PathBuf};

use super::mount_steps::{
    HARDENED, IdMap, PlannedBind, PlannedDevice, PlannedFilesystem, PlannedKind, PlannedMount, cgroup_mounts,
    check_proc, propagation,
};
use super::path::{normalize_target, require_absolute};
use crate::cgroup::CgroupLocation;
use crate::failure::Failure;
use crate::spec::{
    BindFlags, BindMount, ContainerSpec, DeviceKind, DeviceNode, Mount, MountKind, Namespace, Propagation, TmpfsMount,
};
use crate::sys::{self, MountAttributes, Propagate};

/// Returns all mounts in mount order, with each parent before its submounts.
pub(super) fn plan_mounts(spec: &ContainerSpec, cgroup: &CgroupLocation) -> Result<Vec<PlannedMount>, Failure> {
    let mut requested = Vec::new();
    for mount in &spec.mounts {
        let planned = plan_mount(mount, spec.namespaces.user.is_some())?;
        if requested
            .iter()
            .any(|known: &PlannedMount| known.target == planned.target)
        {
            return Err(Failure::invalid(
                "mounts.target",
                planned.target.display(),
                "mount each target only once",
            ));
        }
        requested.push(planned);
    }
    requested.sort_by_key(|mount| mount.target.components().count());
    defer_read_only_overlays(&mut requested);
    let is_replaced = |target: &Path| requested.iter().any(|mount| target.starts_with(&mount.target));
    let mut all: Vec<PlannedMount> = default_mounts(spec, cgroup)
        .into_iter()
        .filter(|mount| !is_replaced(&mount.target))
        .collect();
    all.extend(requested);
    Ok(all)
}

/// Keeps each read-only overlay that has submounts writable until all mounts exist, because its image may lack their
/// mount points. `mounts` must list each parent before its submounts.
fn defer_read_only_overlays(mounts: &mut [PlannedMount]) {
    let mut remaining = mounts;
    while let [mount, later_mounts @ ..] = remaining {
        if let PlannedKind::Overlay(overlay) = &mut mount.kind {
            let has_submount = later_mounts.iter().any(|later| later.target.starts_with(&mount.target));
            if has_submount && !overlay.writable {
                overlay.writable = true;
                mount.last_changes.push(MountAttributes {
                    set: sys::ATTR_RDONLY,
                    ..MountAttributes::default()
                });
            }
        }
        remaining = later_mounts;
    }
}

/// Returns the mounts that every container gets by default.
fn default_mounts(spec: &ContainerSpec, cgroup: &CgroupLocation) -> Vec<PlannedMount> {
    let mount = |target: &str, kind, flags, data: &str| {
        PlannedMount::filesystem(target, PlannedFilesystem::new(kind, flags, data))
    };
    let sysfs_flags = if spec.writable_sysfs {
        HARDENED
    } else {
        HARDENED | libc::MS_RDONLY
    };
    let mut mounts = vec![
        mount("/proc", "proc", HARDENED, ""),
        mount(
            "/dev",
            "tmpfs",
            libc::MS_NOSUID | libc::MS_STRICTATIME,
            "mode=755,size=65536k",
        ),
        mount(
            "/dev/pts",
            "devpts",
            libc::MS_NOSUID | libc::MS_NOEXEC,
            "newinstance,ptmxmode=0666,mode=0620,gid=5",
        ),
        mount("/sys", "sysfs", sysfs_flags, ""),
    ];
    mounts.extend(cgroup_mounts(
        Path::new("/sys/fs/cgroup"),
        cgroup,
        spec.writable_cgroups,
    ));
    // An mqueue mount shows the queues of the mounting process's IPC namespace, which may be the host's.
    mounts.push(mount("/dev/mqueue", "mqueue", HARDENED, ""));
    if let Some(shm) = shm_mount(spec) {
        mounts.push(shm);
    }
    mounts
}

/// Plans the `/dev/shm` that belongs to the container's IPC namespace. A new namespace gets none if its size is zero.
fn shm_mount(spec: &ContainerSpec) -> Option<PlannedMount> {
    match spec.namespaces.ipc {
        Namespace::New if spec.shm_size == 0 => None,
        Namespace::New => {
            let tmpfs = PlannedFilesystem::new("tmpfs", HARDENED, format!("mode=1777,size={}", spec.shm_size));
            Some(PlannedMount::filesystem("/dev/shm", tmpfs))
        }
        Namespace::Host => {
            let host_shm = BindMount::new("/dev/shm", false);
            let has_user_namespace = spec.namespaces.user.is_some();
            Some(PlannedMount::new("/dev/shm", plan_bind(&host_shm, has_user_namespace)))
        }
        Namespace::Container(_) => Some(PlannedMount::new("/dev/shm", PlannedKind::JoinedShm)),
    }
}

pub(super) fn plan_device(node: &DeviceNode) -> PlannedDevice {
    let DeviceNode {
        path,
        kind,
        major,
        minor,
        mode,
        uid,
        gid,
    } = node.clone();
    let kind = if kind == DeviceKind::Block {
        libc::S_IFBLK
    } else {
        libc::S_IFCHR
    };
    PlannedDevice {
        path,
        mode: kind | (mode & 0o777),
        major,
        minor,
        uid,
        gid,
        exclusive: false,
    }
}

/// Validates the lower directories of an overlay.
pub(super) fn check_layers(field: &str, lower: &[PathBuf]) -> Result<(), Failure> {
    if lower.is_empty() {
        return Err(Failure::invalid(field, "[]", "specify at least one layer"));
    }
    for path in lower {
        require_absolute(field, path)?;
    }
    Ok(())
}

fn plan_mount(mount: &Mount, has_user_namespace: bool) -> Result<PlannedMount, Failure> {
    let target = normalize_target(&mount.target).ok_or_else(|| {
        Failure::invalid(
            "mounts.target",
            mount.target.display(),
            "use an absolute path in the container other than /",
        )
    })?;
    check_proc("mounts.target", &target)?;
    Ok(match &mount.kind {
        MountKind::Bind(bind) => {
            require_absolute("mounts.source", &bind.source)?;
            PlannedMount::new(target, plan_bind(bind, has_user_namespace))
        }
        MountKind::Tmpfs(tmpfs) => {
            let changes = tmpfs
                .options
                .iter()
                .flat_map(|words| words.split(','))
                .filter_map(propagation)
                .collect();
            PlannedMount {
                changes,
                ..PlannedMount::filesystem(target, plan_tmpfs(tmpfs)?)
            }
        }
        MountKind::Overlay(overlay) => {
            check_layers("mounts.lower", &overlay.lower)?;
            PlannedMount::new(target, PlannedKind::Overlay(overlay.clone()))
        }
    })
}

fn plan_bind(bind: &BindMount, has_user_namespace: bool) -> PlannedKind {
    let propagate = match bind.propagation {
        Propagation::Private | Propagation::Rprivate => Propagate::Private,
        Propagation::Slave | Propagation::Rslave => Propagate::Slave,
        Propagation::Shared | Propagation::Rshared => Propagate::Shared,
    };
    let is_recursive = matches!(
        bind.propagation,
        Propagation::Rprivate | Propagation::Rslave | Propagation::Rshared
    );
    let mut changes = vec![propagate.change(is_recursive)];
    let BindFlags { nosuid, nodev, noexec } = bind.flags;
    let flags = [
        (bind.read_only, sys::ATTR_RDONLY),
        (nosuid, sys::ATTR_NOSUID),
        (nodev, sys::ATTR_NODEV),
        (noexec, sys::ATTR_NOEXEC),
    ];
    let mut set = 0;
    for (is_on, flag) in flags {
        if is_on {
            set |= flag;
        }
    }
    if set != 0 {
        changes.push(MountAttributes {
            set,
            recursive: !bind.writable_below,
            ..MountAttributes::default()
        });
    }
    PlannedKind::Bind(PlannedBind {
        source: bind.source.clone(),
        in_root: false,
        recursive: bind.recursive,
        beneath: bind.beneath.clone(),
        changes,
        id_map: (bind.id_mapped && has_user_namespace).then_some(IdMap {
            mappings: None,
            recursive: false,
        }),
    })
}

fn plan_tmpfs(tmpfs: &TmpfsMount) -> Result<PlannedFilesystem, Failure> {
    let mut flags = HARDENED;
    let mut data = vec![format!("mode={:o}", tmpfs.mode.unwrap_or(0o1777) & 0o7777)];
    if let Some(size) = tmpfs.size {
        data.push(format!("size={size}"));
    }
    let words = tmpfs.options.iter().flat_map(|list| list.split(','));
    for word in words.filter(|word| !word.is_empty()) {
        match word {
            "ro" => flags |= libc::MS_RDONLY,
            "rw" => flags &= !libc::MS_RDONLY,
            "exec" => flags &= !libc::MS_NOEXEC,
            "noexec" => flags |= libc::MS_NOEXEC,
            "suid" => flags &= !libc::MS_NOSUID,
            "nosuid" => flags |= libc::MS_NOSUID,
            "dev" => flags &= !libc::MS_NODEV,
            "nodev" => flags |= libc::MS_NODEV,
            "noatime" => flags = (flags & !libc::MS_STRICTATIME) | libc::MS_NOATIME,
            "strictatime" => flags = (flags & !libc::MS_NOATIME) | libc::MS_STRICTATIME,
            "atime" => flags &= !libc::MS_NOATIME,
            "nostrictatime" => flags &= !libc::MS_STRICTATIME,
            "nodiratime" => flags |= libc::MS_NODIRATIME,
            "diratime" => flags &= !libc::MS_NODIRATIME,
            // These ask for what a new mount has anyway. As with mount(2), `norelatime` alone changes nothing.
            "relatime" | "norelatime" | "nomand" | "defaults" => {}
            // `plan_mount` turns these into changes of the attached mount.
            _ if propagation(word).is_some() => {}
            "noswap" | "inode64" | "sync" | "async" | "dirsync" => data.push(word.to_owned()),
            _ => match word.split_once('=') {
                Some((name, _)) if TMPFS_OPTIONS.contains(&name) => {
                    data.retain(|known| known.split('=').next() != Some(name));
                    data.push(word.to_owned());
                }
                _ => return Err(Failure::invalid("mounts.options", word, "unknown tmpfs option")),
            },
        }
    }
    Ok(PlannedFilesystem::new("tmpfs", flags, data.join(",")))
}

/// The `NAME=value` options that are passed on to tmpfs. A later value replaces an earlier one.
const TMPFS_OPTIONS: &[&str] = &["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks", "mpol", "huge"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode64_is_a_tmpfs_flag() {
        let tmpfs = TmpfsMount {
            size: None,
            mode: None,
            options: vec!["inode64".to_owned()],
        };
        assert!(plan_tmpfs(&tmpfs).is_ok());
    }
}
