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

// Whether a change of attributes or propagation also applies to the mounts below.
const RECURSIVE: bool = true;
const THIS_MOUNT_ONLY: bool = false;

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
        let field = |name: &str| field_name(index, name);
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
        // Only a procfs may be mounted on /proc itself. Whether a bind mount's source is one cannot be known here, so
        // the init process checks that.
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
            let bind = PlannedKind::Bind(self.plan_bind(source, &options, id_map));
            return Ok(vec![PlannedMount {
                changes: options.propagation,
                ..PlannedMount::new(target, bind)
            }]);
        }
        self.plan_filesystem(index, kind, source, target, options)
    }

    /// Plans the mount at position `index` if it is not a bind mount: a new file system, a remount or the cgroup.
    fn plan_filesystem(
        &self,
        index: usize,
        kind: &str,
        source: Option<&Path>,
        target: PathBuf,
        options: MountOptions<'_>,
    ) -> Result<Vec<PlannedMount>, Failure> {
        let flags = options.flags.set;
        let is_remount = flags & libc::MS_REMOUNT != 0;
        if kind.is_empty() && !is_remount {
            return Err(Failure::invalid(
                field_name(index, "type"),
                "",
                "specify a file system type, or the option bind",
            ));
        }
        // These become bind mounts of the host's cgroup directories. `cgroup2` on a v1 host is an ordinary mount.
        let is_host_cgroup = kind == "cgroup" || (kind == "cgroup2" && self.cgroup.v2);
        let mut planned = if is_host_cgroup && !is_remount {
            let is_writable = flags & libc::MS_RDONLY == 0;
            cgroup_mounts(&target, &self.visible_cgroup(), is_writable)
        } else {
            let source = source.unwrap_or(Path::new(kind)).to_owned();
            let plain = PlannedFilesystem::new(kind, flags, options.data.join(","));
            // The kernel truncates longer data without an error.
            if plain.data.len() >= PAGE_BYTES {
                return Err(Failure::invalid(
                    field_name(index, "options"),
                    plain.data,
                    "use less than 4096 bytes",
                ));
            }
            let filesystem = PlannedFilesystem {
                source,
                copy_up: options.copy_up,
                ..plain
            };
            vec![PlannedMount::filesystem(target, filesystem)]
        };
        // The options apply to the mount at the destination. Any further mounts of a v1 cgroup lie below that one.
        if let Some(at_destination) = planned.first_mut() {
            at_destination.changes = options.propagation;
            if let Some(change) = options.recursive.attributes(RECURSIVE) {
                at_destination.last_changes.push(change);
            }
        }
        Ok(planned)
    }

    /// Plans a bind mount. As with mount(8), the flags and data of a file system have no effect on it.
    fn plan_bind(&self, source: &Path, options: &MountOptions<'_>, id_map: Option<IdMap>) -> PlannedBind {
        let source = self.bundle.join(source);
        // A source inside the root file system is looked up in the container, where it shows the earlier mounts. An
        // ID-mapped mount always takes its source from the host.
        let path_in_container = match source.strip_prefix(self.root) {
            Ok(rest) if id_map.is_none() && !rest.starts_with("..") => Some(Path::new("/").join(rest)),
            Ok(_) | Err(_) => None,
        };
        // A new bind mount is in its source's peer group, so mounts below it would propagate to the host. That is
        // allowed only if the root is shared. Otherwise it first becomes private or a slave.
        let wants_slave = options
            .propagation
            .iter()
            .any(|change| change.propagation == Some(Propagate::Slave));
        let isolation = match self.root_propagation {
            Propagate::Shared => None,
            Propagate::Private if !wants_slave => Some(Propagate::Private.change(RECURSIVE)),
            Propagate::Private | Propagate::Slave | Propagate::Unbindable => Some(Propagate::Slave.change(RECURSIVE)),
        };
        let changes = [
            isolation,
            options.flags.attributes(THIS_MOUNT_ONLY),
            options.recursive.attributes(RECURSIVE),
        ];
        PlannedBind {
            in_root: path_in_container.is_some(),
            source: path_in_container.unwrap_or(source),
            recursive: options.flags.set & libc::MS_REC != 0,
            beneath: None,
            changes: changes.into_iter().flatten().collect(),
            id_map,
        }
    }

    /// Returns how a mount maps IDs: by its own mappings if it has any, or else, with the option `idmap` or `ridmap`,
    /// by those of the container's user namespace. Returns `None` if the mount is not ID-mapped.
    fn id_map(&self, field: &str, mount: &Mount, options: &MountOptions<'_>) -> Result<Option<IdMap>, Failure> {
        let mappings = id_mappings(mount.uid_mappings().as_deref(), mount.gid_mappings().as_deref());
        // `options.id_map` is `Some(false)` for `idmap`, and `Some(true)` for `ridmap`.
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

    /// Returns the cgroup that a cgroup mount shows, which is normally the container's own. On v2 without a cgroup
    /// namespace it is the hierarchy's root, because programs then look for their cgroup by its full path.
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

/// Names a field of the mount at position `index`, for an error message.
fn field_name(index: usize, name: &str) -> String {
    format!("mounts[{index}].{name}")
}

pub(super) fn plan_device(device: &LinuxDevice) -> Result<PlannedDevice, Failure> {
    let kind = match device.typ() {
        LinuxDeviceType::B => libc::S_IFBLK,
        LinuxDeviceType::C | LinuxDeviceType::U => libc::S_IFCHR,
        LinuxDeviceType::P => libc::S_IFIFO,
        LinuxDeviceType::A => return Err(Failure::invalid("linux.devices.type", "a", "use c, b, u or p")),
    };
    Ok(PlannedDevice {
        path: device.path().clone(),
        mode: kind | (device.file_mode().unwrap_or(0o666) & 0o7777),
        major: device_number("major", device.major(), MAJOR_BITS)?,
        minor: device_number("minor", device.minor(), MINOR_BITS)?,
        uid: Some(device.uid().unwrap_or(0)),
        gid: Some(device.gid().unwrap_or(0)),
        exclusive: true,
    })
}

/// Validates a major or minor device number, which must fit in `bits`.
fn device_number(name: &str, value: i64, bits: u32) -> Result<u32, Failure> {
    let largest: u32 = (1 << bits) - 1;
    match u32::try_from(value) {
        Ok(number) if number <= largest => Ok(number),
        _ => Err(Failure::invalid(
            format!("linux.devices.{name}"),
            value,
            format!("use 0 to {largest}"),
        )),
    }
}

// The widths of the two parts of a device number in the kernel.
const MAJOR_BITS: u32 = 12;
const MINOR_BITS: u32 = 20;

/// mount(2) reads at most one page of data.
const PAGE_BYTES: usize = 4096;
