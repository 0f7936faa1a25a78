//! The top-level container spec, container IDs and namespaces. Sibling modules define the other parts.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::defaults;
use crate::seccomp::SeccompProfile;
use crate::signal::Signal;
use crate::spec::{AppArmorProfile, DeviceNode, Hooks, LogSpec, Mount, ProcessSpec, Resources, RootFs, UserNamespace};

/// Everything needed to create a container. No field refers to state that only `shoald` has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Names the container, its cgroup and its state file. Unique on the host, across daemons.
    pub id: ContainerId,
    pub rootfs: RootFs,
    pub process: ProcessSpec,
    /// The name returned by `gethostname`. If unset and the UTS namespace is shared, it is the host's.
    #[serde(default)]
    pub hostname: Option<String>,
    /// NIS domain name.
    #[serde(default)]
    pub domainname: Option<String>,
    /// Mounts in addition to the default ones (`/proc`, `/dev`, `/sys` and their submounts). A mount with the same
    /// target replaces the default. `resolv.conf`, `hosts` and `hostname` are ordinary file bind mounts.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// Device nodes in addition to the default ones. A later node replaces an earlier or default one at the same path.
    /// Nodes at or below the target of a bind mount are not created.
    #[serde(default)]
    pub devices: Vec<DeviceNode>,
    /// Mounts `/sys` writable.
    #[serde(default)]
    pub writable_sysfs: bool,
    /// Mounts the container's cgroups writable.
    #[serde(default)]
    pub writable_cgroups: bool,
    /// Size of `/dev/shm` in bytes, or zero to have none. A shared IPC namespace comes with its own `/dev/shm`.
    #[serde(default = "defaults::shm_size")]
    pub shm_size: u64,
    /// Sysctl values by name, such as `net.core.somaxconn`. Only sysctls of namespaces that the container does not
    /// share with the host are accepted.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// Paths hidden from the container.
    #[serde(default = "defaults::masked_paths")]
    pub masked_paths: Vec<PathBuf>,
    /// Paths that the container may read but not change.
    #[serde(default = "defaults::readonly_paths")]
    pub readonly_paths: Vec<PathBuf>,
    #[serde(default)]
    pub seccomp: SeccompProfile,
    /// Also applies to exec processes. A spec from before format version 3 has no such field, and its container runs
    /// unconfined.
    #[serde(default = "AppArmorProfile::unconfined")]
    pub apparmor: AppArmorProfile,
    /// Which namespaces are new and which are shared or joined.
    #[serde(default)]
    pub namespaces: Namespaces,
    #[serde(default)]
    pub resources: Resources,
    /// An absolute cgroup path, relative to the hierarchy's root. The container's cgroup is `<cgroup_parent>/<id>`. If
    /// unset, the keeper's setting applies, which defaults to `/shoal`.
    #[serde(default)]
    pub cgroup_parent: Option<String>,
    /// Runs the process as the child of a minimal init (PID 1) that forwards signals and reaps zombies.
    #[serde(default)]
    pub init: bool,
    /// Where stdout and stderr are logged. If unset, only attached clients receive them.
    #[serde(default)]
    pub log: Option<LogSpec>,
    /// The signal that `stop` sends if the caller specifies none.
    #[serde(default = "defaults::stop_signal")]
    pub stop_signal: Signal,
    /// The grace period, in seconds, when the container is stopped without a daemon (`keeper::cleanup`).
    #[serde(default)]
    pub stop_timeout_s: Option<u64>,
    /// If set, the container is killed when the lease that clients renew with the keeper expires, or when the keeper
    /// exits.
    #[serde(default)]
    pub leased: bool,
    #[serde(default)]
    pub hooks: Option<Hooks>,
}

impl ContainerSpec {
    /// Creates a spec with Docker's defaults for all other fields.
    pub fn new(id: ContainerId, rootfs: RootFs, process: ProcessSpec) -> Self {
        Self {
            id,
            rootfs,
            process,
            hostname: None,
            domainname: None,
            mounts: Vec::new(),
            devices: Vec::new(),
            writable_sysfs: false,
            writable_cgroups: false,
            shm_size: defaults::shm_size(),
            sysctls: BTreeMap::new(),
            masked_paths: defaults::masked_paths(),
            readonly_paths: defaults::readonly_paths(),
            seccomp: SeccompProfile::default(),
            apparmor: AppArmorProfile::Default,
            namespaces: Namespaces::default(),
            resources: Resources::default(),
            cgroup_parent: None,
            init: false,
            log: None,
            stop_signal: defaults::stop_signal(),
            stop_timeout_s: None,
            leased: false,
            hooks: None,
        }
    }
}

/// The container's namespaces. By default it uses the host's network namespace and new ones for everything else.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Namespaces {
    #[serde(default)]
    pub network: NetworkNamespace,
    #[serde(default)]
    pub pid: Namespace,
    /// System V IPC and POSIX message queues.
    #[serde(default)]
    pub ipc: Namespace,
    /// Hostname and NIS domain name.
    #[serde(default)]
    pub uts: Namespace,
    #[serde(default)]
    pub cgroup: Namespace,
    /// If set, the container sees its layers and the bind mounts with `id_mapped` through ID-mapped mounts, so that IDs
    /// on disk are the container's. A network namespace to join must come from `Keeper::create_network_namespace`.
    #[serde(default)]
    pub user: Option<UserNamespace>,
}

/// Whether a namespace is private to the container or shared.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Namespace {
    /// Created for this container.
    #[default]
    New,
    /// Shared with the host.
    Host,
    /// That of another container, which must be running. For IPC, it may also be waiting for its start.
    Container(ContainerId),
}

/// The container's network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkNamespace {
    /// The host's network namespace (`--network host`).
    #[default]
    Host,
    /// A new one with only the loopback interface.
    New,
    /// A network namespace that is bind-mounted at this path on the host.
    Path(PathBuf),
    /// That of another container, which must be running.
    Container(ContainerId),
}

/// A container ID: 1 to 128 characters from `[a-zA-Z0-9_.-]`, starting with a letter or digit.
///
/// The character set is restricted because the ID is used as a file name and a cgroup name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContainerId(String);

/// An invalid container ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid container ID {value:?}: use 1 to 128 characters from [a-zA-Z0-9_.-], starting with a letter or digit")]
pub struct ContainerIdError {
    /// The invalid input, truncated to 64 characters.
    pub value: String,
}

impl ContainerId {
    /// Validates an ID.
    ///
    /// # Errors
    /// Fails if it is empty, too long or contains an invalid character.
    pub fn new(value: impl Into<String>) -> Result<Self, ContainerIdError> {
        let value = value.into();
        let is_valid = (1..=128).contains(&value.len())
            && value.as_bytes()[0].is_ascii_alphanumeric()
            && value
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
        if is_valid {
            Ok(Self(value))
        } else {
            Err(ContainerIdError {
                value: value.chars().take(64).collect(),
            })
        }
    }

    /// Returns the ID of the container that runs a managed plugin. Fails like [`Self::new`].
    pub fn for_plugin(plugin: &str) -> Result<Self, ContainerIdError> {
        Self::new(format!("plugin-{plugin}"))
    }

    /// Returns the ID of the managed plugin that this container runs, if any.
    pub fn plugin(&self) -> Option<&str> {
        self.0.strip_prefix("plugin-")
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ContainerId {
    type Error = ContainerIdError;
    fn try_from(value: String) -> Result<Self, Self::Error> {
        Self::new(value)
    }
}

impl From<ContainerId> for String {
    fn from(id: ContainerId) -> Self {
        id.0
    }
}

impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_a_safe_file_name() {
        for good in ["a", "0f", "web.1.abc", "a_b-c", &"a".repeat(128)] {
            assert_eq!(ContainerId::new(good).unwrap().as_str(), good);
        }
        for bad in ["", ".", "..", ".a", "-a", "a/b", "a\0", "a b", "ä", &"a".repeat(129)] {
            assert!(ContainerId::new(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
