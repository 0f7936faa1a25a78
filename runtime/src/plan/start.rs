//! Plans the start of one container.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::path::require_absolute;
use crate::cgroup::{CgroupPlan, Hierarchy};
use crate::failure::Failure;
use crate::plan::hooks::HookPlan;
use crate::plan::mount_steps::{PlannedDevice, PlannedKind, PlannedMount, is_in_bind, plan_devices};
use crate::plan::mounts::{check_layers, plan_device, plan_mounts};
use crate::plan::namespaces::NamespacePlan;
use crate::plan::process::{ProcessPlan, check_profile_name, plan_process};
use crate::plan::sysctl::check_sysctl;
use crate::seccomp::{Arch, KernelVersion};
use crate::spec::{AppArmorProfile, ContainerSpec, Layers, RootFs};
use crate::sys::{MountAttributes, Propagate};

/// The properties of the host that plans depend on.
#[derive(Debug, Clone)]
pub(crate) struct HostFacts {
    pub(crate) cgroups: Hierarchy,
    /// The cgroup parent to use if the spec sets none.
    pub(crate) cgroup_parent: String,
    pub(crate) kernel: KernelVersion,
    /// `None` on an architecture without a system call table, where only unconfined containers can run.
    pub(crate) arch: Option<Arch>,
    pub(crate) apparmor: bool,
    /// The default AppArmor profile's rules about socket families are enforced.
    pub(crate) apparmor_mediates_sockets: bool,
}

/// Every step of starting a container, in order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StartPlan {
    pub(crate) cgroup: CgroupPlan,
    pub(crate) namespaces: NamespacePlan,
    pub(crate) rootfs: RootFs,
    pub(crate) root: RootOptions,
    pub(crate) mounts: Vec<PlannedMount>,
    /// Whether the standard nodes and symlinks are created in `/dev`.
    pub(crate) default_devices: bool,
    pub(crate) devices: Vec<PlannedDevice>,
    pub(crate) hooks: Option<HookPlan>,
    pub(crate) masked: Vec<PathBuf>,
    pub(crate) readonly: Vec<PathBuf>,
    /// Pairs of a path relative to `/proc/sys` and a value.
    pub(crate) sysctls: Vec<(String, String)>,
    pub(crate) hostname: Option<String>,
    pub(crate) domainname: Option<String>,
    pub(crate) process: ProcessPlan,
    /// Whether a minimal init runs as PID 1.
    pub(crate) init: bool,
}

/// How the root file system is mounted and entered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootOptions {
    pub(crate) propagation: MountAttributes,
    /// Moves the root over the host's instead of calling pivot_root, which fails if the host runs from its initramfs.
    pub(crate) no_pivot: bool,
    /// The IDs in the layers are those of the user namespace, not the host's.
    pub(crate) id_mapped: bool,
    /// A mount point that is a dangling symlink gets its target created in the root, instead of being an error.
    pub(crate) creates_link_targets: bool,
}

impl StartPlan {
    /// Plans a start with a seccomp program from `SeccompCache::compile`.
    ///
    /// # Errors
    /// Fails with the first invalid field.
    pub(crate) fn new(spec: &ContainerSpec, host: &HostFacts, filter: Option<Vec<u64>>) -> Result<Self, Failure> {
        let parent = spec.cgroup_parent.as_deref().unwrap_or(&host.cgroup_parent);
        let cgroup = CgroupPlan::new(&host.cgroups, parent, spec.id.as_str(), &spec.resources)?;
        let namespaces = NamespacePlan::of(&spec.namespaces)?;
        let mut sysctls = Vec::new();
        for (name, value) in &spec.sysctls {
            // Of the joined namespaces, only network and IPC namespaces may be configured.
            let configurable = namespaces.new | (namespaces.entered() & (libc::CLONE_NEWNET | libc::CLONE_NEWIPC));
            let (path, _) = check_sysctl(name, value, configurable)?;
            sysctls.push((path, value.clone()));
        }
        let masked = spec
            .masked_paths
            .iter()
            .map(|path| require_absolute("masked_paths", path))
            .collect::<Result<_, _>>()?;
        let readonly = spec
            .readonly_paths
            .iter()
            .map(|path| require_absolute("readonly_paths", path))
            .collect::<Result<_, _>>()?;
        let mounts = plan_mounts(spec, &cgroup.location)?;
        let has_uts = namespaces.new & libc::CLONE_NEWUTS != 0;
        Ok(Self {
            cgroup,
            rootfs: check_rootfs(&spec.rootfs)?,
            root: RootOptions {
                propagation: Propagate::Private.change(true),
                no_pivot: false,
                id_mapped: namespaces.user.is_some(),
                creates_link_targets: false,
            },
            namespaces,
            default_devices: !is_in_bind(Path::new("/dev"), &mounts),
            devices: plan_devices("devices.path", spec.devices.iter().map(plan_device), &mounts)?,
            mounts,
            hooks: HookPlan::new(spec)?,
            masked,
            readonly,
            sysctls,
            hostname: check_uts_name("hostname", spec.hostname.as_deref(), has_uts)?,
            domainname: check_uts_name("domainname", spec.domainname.as_deref(), has_uts)?,
            process: ProcessPlan {
                apparmor: check_apparmor(&spec.apparmor, host.apparmor)?,
                ends_with_keeper: spec.leased,
                ..plan_process(&spec.process, filter)?
            },
            init: spec.init,
        })
    }

    /// Whether the child needs the host's mounts in its own mount namespace: to run hooks, or to assemble mounts there.
    pub(crate) fn needs_host_mounts(&self) -> bool {
        let has_image_mount = self
            .mounts
            .iter()
            .any(|mount| matches!(mount.kind, PlannedKind::Overlay(_)));
        self.hooks.is_some() || self.namespaces.user.is_some() || has_image_mount
    }
}

fn check_rootfs(rootfs: &RootFs) -> Result<RootFs, Failure> {
    match &rootfs.layers {
        Layers::Directory(path) => {
            require_absolute("rootfs.layers.directory", path)?;
        }
        Layers::Overlay { lower, upper, work } => {
            check_layers("rootfs.layers.overlay.lower", lower)?;
            require_absolute("rootfs.layers.overlay.upper", upper)?;
            require_absolute("rootfs.layers.overlay.work", work)?;
        }
    }
    require_absolute("rootfs.mountpoint", &rootfs.mountpoint)?;
    Ok(rootfs.clone())
}

fn check_apparmor(profile: &AppArmorProfile, enabled: bool) -> Result<Option<String>, Failure> {
    let Some(name) = profile.name(enabled) else {
        return Ok(None);
    };
    if !enabled {
        let remedy = "AppArmor is not enabled on this host; enable it or remove the option";
        return Err(Failure::invalid("AppArmor profile", name, remedy));
    }
    check_profile_name(name).map(Some)
}

/// Validates a host or domain name, which needs a UTS namespace other than the host's. An empty name counts as unset.
pub(super) fn check_uts_name(field: &str, name: Option<&str>, has_uts: bool) -> Result<Option<String>, Failure> {
    let reject = |value: &str, remedy: &str| {
        Err(Failure::Invalid {
            field: field.to_owned(),
            value: value.to_owned(),
            remedy: remedy.to_owned(),
        })
    };
    match name {
        None | Some("") => Ok(None),
        Some(name) if !has_uts => reject(
            name,
            "it cannot be set when the container does not have its own UTS namespace; omit it",
        ),
        Some(name) if name.len() > HOST_NAME_BYTES_MAX || name.contains('\0') => reject(name, "use at most 64 bytes"),
        Some(name) => Ok(Some(name.to_owned())),
    }
}

impl fmt::Display for StartPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.cgroup, self.namespaces)?;
        writeln!(
            f,
            "root {:?} on {}",
            self.rootfs.layers,
            self.rootfs.mountpoint.display()
        )?;
        for mount in &self.mounts {
            writeln!(f, "mount {mount}")?;
        }
        for node in &self.devices {
            writeln!(
                f,
                "device {} {:o} {}:{}",
                node.path.display(),
                node.mode,
                node.major,
                node.minor
            )?;
        }
        for (name, value) in &self.sysctls {
            writeln!(f, "sysctl {name} = {value:?}")?;
        }
        for path in &self.readonly {
            writeln!(f, "read-only {}", path.display())?;
        }
        for path in &self.masked {
            writeln!(f, "mask {}", path.display())?;
        }
        if self.rootfs.read_only {
            writeln!(f, "read-only /")?;
        }
        for (what, name) in [("hostname", &self.hostname), ("domainname", &self.domainname)] {
            if let Some(name) = name {
                writeln!(f, "{what} {name}")?;
            }
        }
        if self.init {
            writeln!(f, "init")?;
        }
        write!(f, "{}", self.process)
    }
}

/// The kernel's limit (__NEW_UTS_LEN).
const HOST_NAME_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests;
