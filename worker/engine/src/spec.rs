//! [`ContainerSpec`]: all of the settings that a client can specify for a container.
//!
//! To support another field of Docker's `Config` or `HostConfig`, add it here, fill it in the API conversion, and apply
//! it in `plan`. It is stored without further changes. Serialized field names are part of the disk format.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_network::{ContainerInterface, EndpointConfig, HostPort, PortRequest};
use shoal_proto::model::{
    ContainerKey, DnsConfig, HealthCheck, Labels, LogDriver, Mount, PortConfig, Privileges, Resources, SensitiveBytes,
    Ulimit,
};

use crate::limits::PORTS_MAX;
use crate::{ContainerError, KeptLayer};

/// Describes a container. A field that is empty or `None` falls back to the image, and then to the daemon's default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Unique on this host.
    pub name: String,
    /// The image reference, as the user wrote it.
    pub image: String,
    pub labels: Labels,
    /// Passed to OCI hooks, as part of the container's state.
    pub annotations: Labels,
    /// `ONBUILD` triggers, for an image that is committed from the container.
    pub on_build: Vec<String>,

    /// Replaces the image's entrypoint and discards the image's command. `[""]` means no entrypoint.
    #[serde(rename = "command")]
    pub entrypoint: Vec<String>,
    /// Runs the command without any entrypoint.
    pub clear_entrypoint: bool,
    #[serde(rename = "args")]
    pub cmd: Vec<String>,
    /// `NAME=value`, or `NAME` to unset a variable of the image.
    pub env: Vec<String>,
    #[serde(rename = "dir")]
    pub working_dir: Option<String>,
    /// `USER[:GROUP]`, as names or numbers.
    pub user: Option<String>,
    /// Supplementary groups.
    pub groups: Vec<String>,
    /// Runs a minimal init as process 1.
    pub init: Option<bool>,
    pub tty: bool,
    /// The initial size of the terminal, as `(rows, columns)`.
    pub console_size: Option<(u16, u16)>,
    pub open_stdin: bool,
    /// Closes standard input when the first attached client closes it.
    pub stdin_once: bool,

    pub stop_signal: Option<String>,
    /// The time between the stop signal and SIGKILL.
    #[serde(rename = "stop_grace_period")]
    pub stop_timeout: Option<Duration>,
    #[serde(rename = "restart")]
    pub restart_policy: RestartPolicy,
    /// Removes the container and its anonymous volumes when it exits.
    pub auto_remove: bool,
    pub health_check: Option<HealthCheck>,
    /// Runs `CMD-SHELL` health checks.
    pub shell: Vec<String>,
    /// Options without a driver name extend the daemon's default driver.
    pub log_driver: Option<LogDriver>,

    pub privileges: Privileges,
    /// Grants all capabilities and all of the host's devices, and lifts the default confinement.
    pub privileged: bool,
    /// Mounts `/sys/fs/cgroup` writable. Defaults to `privileged`.
    pub writable_cgroups: Option<bool>,
    /// Overrides the daemon's `no-new-privileges` default.
    pub allow_new_privileges: bool,
    /// An AppArmor profile that the operator has loaded. It overrides `privileges`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apparmor_profile: Option<String>,
    /// `CAP_NAME` or `ALL`.
    pub capability_add: Vec<String>,
    pub capability_drop: Vec<String>,
    /// Replaces the default list, even if it is empty.
    pub masked_paths: Option<Vec<String>>,
    /// Replaces the default list, even if it is empty.
    pub readonly_paths: Option<Vec<String>>,
    pub host_namespaces: HostNamespaces,
    /// The container whose PID namespace this one joins. It must be running when this one starts.
    pub pid_container: Option<String>,
    /// Applies unless the container shares the host's IPC namespace.
    pub ipc_mode: IpcMode,
    pub sysctls: BTreeMap<String, String>,

    pub resources: Resources,
    /// CPU limits other than `NanoCpus`.
    pub cpu: CpuOptions,
    pub blkio: BlkioOptions,
    /// Makes processes wait at the memory limit instead of being killed. Only cgroup v1 supports it.
    pub oom_kill_disable: bool,
    pub ulimits: Vec<Ulimit>,
    pub oom_score_adj: i32,
    /// An absolute cgroup path, a path below the daemon's cgroup parent, or the name of a systemd slice.
    pub cgroup_parent: Option<String>,

    pub devices: Vec<DeviceMapping>,
    /// Additional devices that the container may use, such as `c 189:* rwm`.
    pub device_cgroup_rules: Vec<String>,
    pub device_requests: Vec<DeviceRequest>,

    /// Makes the root file system read-only.
    pub read_only: bool,
    /// All mounts, including those that `binds`, `volumes` and `tmpfs` describe.
    pub mounts: Vec<Mount>,
    /// Additional options for tmpfs mounts, by target, in mount(8) syntax.
    pub tmpfs: Labels,
    /// `HostConfig.Binds`, for inspect. They are also the first entries of `mounts`.
    pub binds: Vec<String>,
    /// The targets of the bind mounts that explicitly asked for `rprivate`. They keep it even if they overlap the data
    /// root, where the default is `rslave`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub private_binds: Vec<String>,
    /// The keys of `Config.Volumes`, for inspect.
    pub volumes: Vec<String>,
    /// The driver of the volumes in `binds` and `volumes`, and of those that the image declares.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub volume_driver: String,
    /// `CONTAINER[:ro|rw]`: the containers whose volumes and bind mounts this one also mounts.
    pub volumes_from: Vec<String>,
    /// The mounts that `volumes_from` named when the container was created.
    pub inherited_mounts: Vec<Mount>,
    pub image_mounts: Vec<ImageMount>,
    /// Options of the writable layer.
    pub storage_opt: Labels,
    /// The size of `/dev/shm` in bytes.
    pub shm_size: Option<u64>,

    /// `default`, `bridge`, `host`, `none`, `container:ID`, or the name of a network.
    #[serde(rename = "mode")]
    pub network_mode: String,
    /// The networks to attach to, in interface order. Empty in the modes `host`, `none` and `container:ID`.
    pub networks: Vec<EndpointConfig>,
    /// `HostConfig.Links`, as `CONTAINER[:ALIAS]`.
    pub links: Vec<String>,
    /// Host ports that are published while the container runs.
    pub ports: Vec<PortRequest>,
    /// Exposed in addition to the image's ports, as `80/tcp`.
    pub exposed_ports: Vec<String>,
    /// For inspect. `ports` already includes the exposed ports.
    pub publish_all_ports: bool,
    /// For inspect. `network_mode` is then `none`.
    pub network_disabled: bool,
    pub hostname: Option<String>,
    /// The NIS domain name. It also qualifies the host name in `/etc/hosts`.
    pub domainname: Option<String>,
    /// Additional lines of `/etc/hosts`: an address, then names.
    #[serde(rename = "hosts")]
    pub extra_hosts: Vec<String>,
    pub dns: DnsConfig,

    /// Fields of the create request that only inspect shows, by Docker's names. The engine stores them unread.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub inspect_only: serde_json::Value,

    /// Set by a client that supervises the container itself. The engine derives the container's ID from this key,
    /// records it, and includes it in [notifications](crate::Notification).
    ///
    /// The owner keeps the spec, so the engine does not store it and the container can run only once. To run it again,
    /// the owner creates it again, which keeps its files and anonymous volumes. The owner also provides the network:
    /// `sandbox` replaces `networks` and `ports`.
    #[serde(skip)]
    pub owner: Option<ContainerKey>,
    /// The local image to use, if the client has already resolved `image`.
    #[serde(skip)]
    pub image_id: Option<String>,
    /// The network namespace that the owner has set up; `None` for the host's.
    #[serde(skip)]
    pub sandbox: Option<Sandbox>,
    /// Files that must never be written to disk. Requires an owner.
    #[serde(skip)]
    pub files: Vec<MemoryFile>,
    /// Bind mount sources that the container may open if they are block devices. Requires an owner.
    #[serde(skip)]
    pub block_devices: Vec<PathBuf>,
    /// The keeper kills the container when [the lease](crate::Engine::hold_lease) expires. Requires an owner.
    #[serde(skip)]
    pub leased: bool,
    /// A writable layer that outlives the container. Requires an owner.
    #[serde(skip)]
    pub kept_layer: Option<KeptLayer>,
}

/// When the engine restarts a container that has exited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartPolicy {
    #[default]
    No,
    /// After every exit. A container that the user stopped is started again when the daemon starts.
    Always,
    /// After every exit, unless the user stopped the container.
    UnlessStopped,
    /// After a non-zero exit, at most this many times. Zero means no limit.
    OnFailure(u32),
}

/// Which namespaces a container shares with the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostNamespaces {
    pub pid: bool,
    pub ipc: bool,
    pub uts: bool,
    pub cgroup: bool,
    /// Exempts the container from `--userns-remap`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub user: bool,
}

/// A container's IPC namespace and `/dev/shm`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpcMode {
    #[default]
    Private,
    /// Its own namespace and `/dev/shm`, which other containers may join.
    Shareable,
    /// Its own namespace, without `/dev/shm`.
    None,
    /// The namespace and `/dev/shm` of the named container, which must be shareable, and running when this one starts.
    Container(String),
}

/// Settings of the cpu and cpuset cgroup controllers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuOptions {
    /// Relative weight; 1024 is neutral.
    pub shares: Option<u64>,
    /// Microseconds of CPU time per period; -1 is unlimited.
    pub quota: Option<i64>,
    /// In microseconds.
    pub period: Option<u64>,
    /// Microseconds of real-time scheduling per real-time period; -1 is unlimited.
    pub realtime_runtime: Option<i64>,
    /// In microseconds.
    pub realtime_period: Option<u64>,
    /// A list such as `0-3,7`.
    pub cpuset_cpus: Option<String>,
    /// A list of NUMA nodes.
    pub cpuset_mems: Option<String>,
}

/// Block I/O weights and limits. Each list holds pairs of a block device's path on the host and a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlkioOptions {
    /// Relative weight, from 10 to 1000.
    pub weight: Option<u16>,
    pub weight_devices: Vec<(String, u16)>,
    /// Bytes per second.
    pub read_bps: Vec<(String, u64)>,
    pub write_bps: Vec<(String, u64)>,
    /// Operations per second.
    pub read_iops: Vec<(String, u64)>,
    pub write_iops: Vec<(String, u64)>,
}

/// A device of the host, or a directory of devices, that appears in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceMapping {
    pub host_path: String,
    /// Empty means `host_path`.
    pub container_path: String,
    /// Any of `r` (read), `w` (write) and `m` (mknod). Empty means all three.
    pub permissions: String,
}

/// A request for CDI devices or for GPUs, as in Docker's `DeviceRequests`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceRequest {
    /// `cdi`, `nvidia`, `amd`, or empty to choose by `capabilities`.
    pub driver: String,
    /// The number of GPUs; -1 means all.
    pub count: i64,
    /// Qualified CDI names for the driver `cdi`; otherwise the indexes or UUIDs of GPUs.
    pub device_ids: Vec<String>,
    /// Alternatives, each a list of required capabilities such as `gpu`.
    pub capabilities: Vec<Vec<String>>,
    pub options: Labels,
}

/// A read-only mount of an image's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageMount {
    /// The image reference, as the user wrote it.
    pub source: String,
    /// The image that `source` named when the container was created.
    pub image_id: String,
    pub target: String,
    /// Mounts only this path of the image.
    pub subpath: Option<String>,
}

/// A configured network namespace for a container to join.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sandbox {
    pub namespace: PathBuf,
    pub interfaces: Vec<ContainerInterface>,
    /// The address that `host-gateway` resolves to, if the host is reachable.
    pub host_gateway: Option<IpAddr>,
    /// The ports that the owner has published.
    pub ports: Vec<PortConfig>,
    /// The ports that the engine has published for [`ContainerSpec::ports`].
    pub bindings: Vec<HostPort>,
}

/// A read-only file that is held in memory, such as a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryFile {
    /// The absolute path in the container.
    pub path: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub data: SensitiveBytes,
}

impl ContainerSpec {
    /// The container whose network namespace this one joins.
    #[must_use]
    pub fn network_container(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }

    /// Whether the container has a network namespace of its own.
    pub(crate) fn has_endpoint(&self) -> bool {
        self.network_mode != "host" && self.network_container().is_none()
    }

    /// The containers whose namespaces this one joins. They must be running when it starts.
    pub(crate) fn joined_containers(&self) -> impl Iterator<Item = &str> {
        let ipc = match &self.ipc_mode {
            IpcMode::Container(id) => Some(id.as_str()),
            _ => None,
        };
        [self.network_container(), self.pid_container.as_deref(), ipc]
            .into_iter()
            .flatten()
    }

    /// Checks the name, the number of ports, the restart policy and the CPU sets. Planning checks the rest.
    pub(crate) fn check(&self) -> Result<(), ContainerError> {
        check_name(&self.name)?;
        if self.ports.len() > PORTS_MAX {
            let remedy = format!("at most {PORTS_MAX} are possible");
            return Err(ContainerError::invalid(
                "published ports",
                self.ports.len().to_string(),
                remedy,
            ));
        }
        if self.auto_remove && self.restart_policy != RestartPolicy::No {
            let message = "can't create 'AutoRemove' container with restart policy: use only one of them";
            return Err(ContainerError::InvalidRequest(message.to_owned()));
        }
        check_cpusets(self, online)
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), ContainerError> {
    let is_valid = name.len() >= 2
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    if is_valid {
        return Ok(());
    }
    let name = name.escape_debug();
    let message = format!("Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed");
    Err(ContainerError::InvalidRequest(message))
}

/// Checks the syntax of the CPU sets, and that they are within what `online` returns for `cpu` or `node`.
pub(crate) fn check_cpusets(
    spec: &ContainerSpec,
    online: impl Fn(&str) -> Option<String>,
) -> Result<(), ContainerError> {
    let sets = [
        (&spec.cpu.cpuset_cpus, "cpus", "cpu", "CPUs"),
        (&spec.cpu.cpuset_mems, "mems", "node", "memory nodes"),
    ];
    for (list, field, kind, plural) in sets {
        let Some(list) = list else { continue };
        let Some(requested) = parse_list(list) else {
            let list = list.escape_debug();
            return Err(ContainerError::InvalidRequest(format!(
                "Invalid value {list} for cpuset {field}: use a list such as 0-3,7"
            )));
        };
        let Some(available) = online(kind) else { continue };
        // The kernel merges adjacent ranges, so each requested range must lie within a single one.
        let ranges = parse_list(&available).unwrap_or_default();
        let all_are_online = requested
            .iter()
            .all(|(first, last)| ranges.iter().any(|(low, high)| low <= first && last <= high));
        if !all_are_online {
            return Err(ContainerError::InvalidRequest(format!(
                "Requested {plural} are not available - requested {list}, available: {available}"
            )));
        }
    }
    Ok(())
}

/// Parses a list such as `0-3,7` into inclusive ranges.
fn parse_list(list: &str) -> Option<Vec<(u16, u16)>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        (first <= last).then_some((first, last))
    };
    list.split(',').map(range).collect()
}

/// Returns the kernel's list of the CPUs (`cpu`) or memory nodes (`node`) that are online, if it has one.
pub(crate) fn online(kind: &str) -> Option<String> {
    let list = fs::read_to_string(format!("/sys/devices/system/{kind}/online")).ok()?;
    Some(list.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpusets_must_be_online() {
        let check = |list: &str| {
            let mut spec = ContainerSpec::default();
            spec.cpu.cpuset_cpus = Some(list.to_owned());
            check_cpusets(&spec, |_| Some("0-3,8".to_owned())).map_err(|error| error.to_string())
        };
        check("0,2-3,8").unwrap();
        assert_eq!(
            check("3-8").unwrap_err(),
            "Requested CPUs are not available - requested 3-8, available: 0-3,8"
        );
        assert!(
            check("3-1")
                .unwrap_err()
                .starts_with("Invalid value 3-1 for cpuset cpus")
        );
    }
}
