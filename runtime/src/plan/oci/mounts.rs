//! Plans the `mounts` and `linux.devices` of an OCI configuration. Mounts keep their order.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxDevice, LinuxDeviceType, Mount};

use super::mount_options::MountOptions;
use super::namespaces::id_mappings;
use crate::cgroup::CgroupLocation;
use crate::failure::Failure;
use crate::plan::mount_steps::{
    IdMap, PlannedBind, PlannedDevice, PlannedFilesystem, PlannedKind, PlannedMount, cgroup_mounts, check_proc,
};
use crate::plan::namespaces::{NamespacePlan, check_mappings};
use crate::plan::path::normalize_target;
use crate::spec::IdMappings;
use crate::sys::Propagate;

/// The parts of a container that its mounts depend on.
pub(super) struct MountContext<'a> {
    pub(super) bundle: &'a Path,
    pub(super) root: &'a Path,
    pub(super) root_propagation: Propagate,
    pub(super) namespaces: &'a NamespacePlan,
    pub(super) cgroup: &'a CgroupLocation,
}

impl MountContext<'_> {
    /// Plans the mount at position `index`. A cgroup mount becomes several.
    pub(super) fn plan(&self, index: usize, mount: &Mount) -> Result<Vec<PlannedMount>, Failure> {
        let field = |name: &str| format!("mounts[{index}].{name}");
        let target = normalize_target(Path::new("/").join(mount.destination())).ok_or_else(|| {
            Failure::invalid(
                field("destination"),
                mount.destination().display(),
                "use a path other than /",
            )
        })?;
        let options = MountOptions::parse(mount.options().as_deref().unwrap_or_default());
        let kind = mount.typ().as_deref().unwrap_or_default();
        let flags = options.flags.set;
        let is_remount = flags & libc::MS_REMOUNT != 0;
        let names_bind = flags & libc::MS_BIND != 0 || kind == "bind";
        let is_bind = names_bind && !is_remount;
        // The init process checks that the source of such a bind mount is a procfs.
        let may_be_procfs = kind == "proc" || is_bind || is_remount;
        let is_proc_itself = target == Path::new("/proc") && may_be_procfs;
        if !is_proc_itself {
            check_proc(&field("destination"), &target)?;
        }
        let id_map = self.id_map(&field("uidMappings"), mount, &options)?;
        if id_map.is_some() && !is_bind {
            return Err(Failure::invalid(
                field("type"),
                kind,
                "only a bind mount can have ID mappings",
            ));
        }
        let is_new_tmpfs = kind == "tmpfs" && !is_bind && !is_remount;
        if options.copy_up && !is_new_tmpfs {
            return Err(Failure::invalid(
                field("options"),
                "tmpcopyup",
                "use it only for a new tmpfs",
            ));
        }
        let source = mount
            .source()
            .as_deref()
            .filter(|source| !source.as_os_str().is_empty());
        if is_bind {
            let source = source.ok_or_else(|| Failure::invalid(field("source"), "", "specify the path to bind"))?;
            let bind = PlannedKind::Bind(self.bind(source, &options, id_map));
            return Ok(vec![PlannedMount {
                changes: options.propagation,
                ..PlannedMount::new(target, bind)
            }]);
        }
        let mut planned = match kind {
            "" if !is_remount => {
                return Err(Failure::invalid(
                    field("type"),
                    "",
                    "specify a file system type, or the option bind",
                ));
            }
            "cgroup" | "cgroup2" if !is_remount && (kind == "cgroup" || self.cgroup.v2) => {
                cgroup_mounts(&target, &self.visible_cgroup(), flags & libc::MS_RDONLY == 0)
            }
            _ => {
                let source = source.unwrap_or(Path::new(kind)).to_owned();
                let plain = PlannedFilesystem::new(kind, flags, options.data.join(","));
                // The kernel truncates longer data without an error.
                if plain.data.len() >= PAGE_BYTES {
                    return Err(Failure::invalid(
                        field("options"),
                        plain.data,
                        "use less than 4096 bytes",
                    ));
                }
                vec![PlannedMount::filesystem(
                    target,
                    PlannedFilesystem {
                        source,
                        copy_up: options.copy_up,
                        ..plain
                    },
                )]
            }
        };
        if let Some(top) = planned.first_mut() {
            top.changes = options.propagation;
            top.last_changes.extend(options.recursive.attributes(true));
        }
        Ok(planned)
    }

    /// As with mount(8), the flags and data of a file system have no effect on a bind mount.
    fn bind(&self, source: &Path, options: &MountOptions<'_>, id_map: Option<IdMap>) -> PlannedBind {
        let source = self.bundle.join(source);
        let inside = source
            .strip_prefix(self.root)
            .ok()
            .filter(|rest| id_map.is_none() && !rest.starts_with(".."));
        // The copy starts in the source's peer group, which it may stay in only if the root is shared.
        let wants_slave = options
            .propagation
            .iter()
            .any(|change| change.propagation == Some(Propagate::Slave));
        let isolation = match self.root_propagation {
            Propagate::Shared => None,
            Propagate::Private if !wants_slave => Some(Propagate::Private.change(true)),
            Propagate::Private | Propagate::Slave | Propagate::Unbindable => Some(Propagate::Slave.change(true)),
        };
        let changes = [
            isolation,
            options.flags.attributes(false),
            options.recursive.attributes(true),
        ];
        PlannedBind {
            in_root: inside.is_some(),
            source: inside.map_or_else(|| source.clone(), |rest| Path::new("/").join(rest)),
            recursive: options.flags.set & libc::MS_REC != 0,
            beneath: None,
            changes: changes.into_iter().flatten().collect(),
            id_map,
        }
    }

    fn id_map(&self, field: &str, mount: &Mount, options: &MountOptions<'_>) -> Result<Option<IdMap>, Failure> {
        let mappings = id_mappings(mount.uid_mappings().as_deref(), mount.gid_mappings().as_deref());
        let recursive = options.id_map == Some(true);
        if mappings != IdMappings::default() {
            check_mappings(field, &mappings)?;
            return Ok(Some(IdMap {
                mappings: Some(mappings),
                recursive,
            }));
        }
        if options.id_map.is_some() && self.namespaces.user.is_none() {
            return Err(Failure::invalid(
                field,
                "[]",
                "idmap and ridmap need mappings or a user namespace",
            ));
        }
        Ok(options.id_map.map(|recursive| IdMap {
            mappings: None,
            recursive,
        }))
    }

    /// Without a cgroup namespace, programs look for their v2 cgroup by its path from the hierarchy's root.
    fn visible_cgroup(&self) -> CgroupLocation {
        let mut cgroup = self.cgroup.clone();
        if cgroup.v2 && self.namespaces.entered() & libc::CLONE_NEWCGROUP == 0 {
            let depth = cgroup.path.split('/').filter(|name| !name.is_empty()).count();
            for (directory, _) in &mut cgroup.directories {
                *directory = directory.ancestors().nth(depth).map(PathBuf::from).unwrap_or_default();
            }
        }
        cgroup
    }
}

pub(super) fn plan_device(device: &LinuxDevice) -> Result<PlannedDevice, Failure> {
    let kind = match device.typ() {
        LinuxDeviceType::B => libc::S_IFBLK,
        LinuxDeviceType::C | LinuxDeviceType::U => libc::S_IFCHR,
        LinuxDeviceType::P => libc::S_IFIFO,
        LinuxDeviceType::A => return Err(Failure::invalid("linux.devices.type", "a", "use c, b, u or p")),
    };
    let number = |name: &str, value: i64, bits: u32| {
        u32::try_from(value)
            .ok()
            .filter(|number| number >> bits == 0)
            .ok_or_else(|| {
                Failure::invalid(
                    format!("linux.devices.{name}"),
                    value,
                    format!("use 0 to {}", (1 << bits) - 1),
                )
            })
    };
    Ok(PlannedDevice {
        path: device.path().clone(),
        mode: kind | (device.file_mode().unwrap_or(0o666) & 0o7777),
        major: number("major", device.major(), 12)?,
        minor: number("minor", device.minor(), 20)?,
        uid: Some(device.uid().unwrap_or(0)),
        gid: Some(device.gid().unwrap_or(0)),
        exclusive: true,
    })
}

const PAGE_BYTES: usize = 4096;
