//! Plans the start of one container.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::path::require_absolute;
use crate::cgroup::{CgroupPlan, Hierarchy};
use crate::failure::Failure;
use crate::plan::mounts::{check_layers, plan_devices, plan_mounts};
use crate::plan::process::{ProcessPlan, plan_process};
use crate::plan::sysctl::check_sysctl;
use crate::plan::{HookPlan, PlannedMount};
use crate::seccomp::{Arch, KernelVersion};
use crate::spec::{
    AppArmorProfile, ContainerId, ContainerSpec, DeviceNode, Layers, Namespace, Namespaces, NetworkNamespace, RootFs,
};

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
    /// The `new_*` fields select which namespaces are created for the process.
    pub(crate) new_pid: bool,
    pub(crate) new_ipc: bool,
    pub(crate) new_uts: bool,
    pub(crate) new_cgroup: bool,
    /// The running container in whose PID namespace the process is created.
    pub(crate) join_pid: Option<ContainerId>,
    /// The other namespaces of running containers to join, as `CLONE_NEW*` flags.
    pub(crate) joins: Vec<(i32, ContainerId)>,
    /// The path of the network namespace to join.
    pub(crate) network: Option<PathBuf>,
    pub(crate) rootfs: RootFs,
    pub(crate) mounts: Vec<PlannedMount>,
    pub(crate) devices: Vec<DeviceNode>,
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

impl StartPlan {
    /// Plans a start with a seccomp program from `SeccompCache::compile`.
    ///
    /// # Errors
    /// Fails with the first invalid field.
    pub(crate) fn new(spec: &ContainerSpec, host: &HostFacts, filter: Option<Vec<u64>>) -> Result<Self, Failure> {
        let parent = spec.cgroup_parent.as_deref().unwrap_or(&host.cgroup_parent);
        let cgroup = CgroupPlan::new(&host.cgroups, parent, spec.id.as_str(), &spec.resources)?;
        let namespaces = &spec.namespaces;
        let is_new = |namespace: &Namespace| *namespace == Namespace::New;
        let network = match &namespaces.network {
            NetworkNamespace::Host | NetworkNamespace::Container(_) => None,
            NetworkNamespace::Path(path) => Some(require_absolute("namespaces.network", path)?),
        };
        let has_network = namespaces.network != NetworkNamespace::Host;
        let mut sysctls = Vec::new();
        for (name, value) in &spec.sysctls {
            sysctls.push((check_sysctl(name, value, has_network, namespaces)?, value.clone()));
        }
        let masked =
            spec.masked_paths.iter().map(|path| require_absolute("masked_paths", path)).collect::<Result<_, _>>()?;
        let readonly = spec
            .readonly_paths
            .iter()
            .map(|path| require_absolute("readonly_paths", path))
            .collect::<Result<_, _>>()?;
        let mounts = plan_mounts(spec)?;
        Ok(Self {
            cgroup,
            new_pid: is_new(&namespaces.pid),
            new_ipc: is_new(&namespaces.ipc),
            new_uts: is_new(&namespaces.uts),
            new_cgroup: is_new(&namespaces.cgroup),
            join_pid: joined(&namespaces.pid),
            joins: joins(namespaces),
            network,
            rootfs: check_rootfs(&spec.rootfs)?,
            devices: plan_devices(spec, &mounts)?,
            mounts,
            hooks: HookPlan::new(spec)?,
            masked,
            readonly,
            sysctls,
            hostname: check_uts_name("hostname", spec.hostname.as_deref(), &namespaces.uts)?,
            domainname: check_uts_name("domainname", spec.domainname.as_deref(), &namespaces.uts)?,
            process: ProcessPlan {
                apparmor: check_apparmor(&spec.apparmor, host.apparmor)?,
                ends_with_keeper: spec.leased,
                ..plan_process(&spec.process, filter)?
            },
            init: spec.init,
        })
    }
}

fn joined(namespace: &Namespace) -> Option<ContainerId> {
    match namespace {
        Namespace::Container(id) => Some(id.clone()),
        Namespace::New | Namespace::Host => None,
    }
}

fn joins(namespaces: &Namespaces) -> Vec<(i32, ContainerId)> {
    let network = match &namespaces.network {
        NetworkNamespace::Container(id) => Some(id.clone()),
        NetworkNamespace::Host | NetworkNamespace::Path(_) => None,
    };
    let all = [
        (libc::CLONE_NEWNET, network),
        (libc::CLONE_NEWIPC, joined(&namespaces.ipc)),
        (libc::CLONE_NEWUTS, joined(&namespaces.uts)),
        (libc::CLONE_NEWCGROUP, joined(&namespaces.cgroup)),
    ];
    all.into_iter().filter_map(|(flag, id)| Some((flag, id?))).collect()
}

fn check_rootfs(rootfs: &RootFs) -> Result<RootFs, Failure> {
    match &rootfs.layers {
        Layers::Directory(path) => drop(require_absolute("rootfs.layers.directory", path)?),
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
    let Some(name) = profile.name(enabled) else { return Ok(None) };
    let remedy = if !enabled {
        "AppArmor is not enabled on this host; enable it or remove the option"
    } else if name.trim().is_empty() || name.len() > PROFILE_NAME_BYTES_MAX || name.contains(char::is_control) {
        "use the name of a loaded profile, as shown by aa-status"
    } else {
        return Ok(Some(name.to_owned()));
    };
    Err(Failure::Invalid { field: "AppArmor profile".to_owned(), value: name.to_owned(), remedy: remedy.to_owned() })
}

fn check_uts_name(field: &str, name: Option<&str>, uts: &Namespace) -> Result<Option<String>, Failure> {
    let reject = |value: &str, remedy: &str| {
        Err(Failure::Invalid { field: field.to_owned(), value: value.to_owned(), remedy: remedy.to_owned() })
    };
    match name {
        None | Some("") => Ok(None),
        Some(name) if *uts != Namespace::New => {
            reject(name, "it cannot be set when the container does not have its own UTS namespace; omit it")
        }
        Some(name) if name.len() > HOST_NAME_BYTES_MAX || name.contains('\0') => reject(name, "use at most 64 bytes"),
        Some(name) => Ok(Some(name.to_owned())),
    }
}

impl fmt::Display for StartPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cgroup)?;
        let flags = [("pid", self.new_pid), ("ipc", self.new_ipc), ("uts", self.new_uts), ("cgroup", self.new_cgroup)];
        for (name, new) in flags {
            writeln!(f, "namespace {name} {}", if new { "new" } else { "shared" })?;
        }
        match &self.network {
            Some(path) => writeln!(f, "namespace network {}", path.display())?,
            None => writeln!(f, "namespace network shared")?,
        }
        for (flag, id) in self
            .join_pid
            .iter()
            .map(|id| (&libc::CLONE_NEWPID, id))
            .chain(self.joins.iter().map(|(flag, id)| (flag, id)))
        {
            writeln!(f, "join namespace {flag:#x} of {id}")?;
        }
        writeln!(f, "root {:?} on {}", self.rootfs.layers, self.rootfs.mountpoint.display())?;
        for mount in &self.mounts {
            writeln!(f, "mount {}: {:?}", mount.target.display(), mount.kind)?;
        }
        for node in &self.devices {
            writeln!(f, "device {} {:?} {}:{}", node.path.display(), node.kind, node.major, node.minor)?;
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
/// The kernel truncates a request at one page, which could select another profile.
const PROFILE_NAME_BYTES_MAX: usize = 1024;

#[cfg(test)]
mod tests;
