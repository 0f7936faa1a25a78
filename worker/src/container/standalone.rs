//! Options that only standalone containers have, because a service's task spec has no field for them.
//!
//! The API validates them, and they are stored with the container's spec. This module applies them to the plan.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_image::ContainerConfig;
use shoal_proto::model::Labels;
use shoal_runtime::spec as runtime;

/// The options. The default value changes nothing, and is what tasks get.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandaloneOptions {
    /// The NIS domain name. It also qualifies the host name in `/etc/hosts`.
    pub domainname: Option<String>,
    /// Exposed in addition to the image's ports, as `80/tcp`.
    pub exposed_ports: Vec<String>,
    /// Runs `CMD-SHELL` health checks; the image's shell if empty.
    pub shell: Vec<String>,
    /// Runs the command without any entrypoint.
    pub clear_entrypoint: bool,
    /// Overrides the daemon's `no-new-privileges` default.
    pub allow_new_privileges: bool,
    /// The size of `/dev/shm` in bytes.
    pub shm_size: Option<u64>,
    /// Replaces the default list, even if it is empty.
    pub masked_paths: Option<Vec<String>>,
    /// Replaces the default list, even if it is empty.
    pub readonly_paths: Option<Vec<String>>,
    /// An absolute cgroup path that replaces the daemon's.
    pub cgroup_parent: Option<String>,
    /// The namespaces that are shared with the host.
    pub host_namespaces: HostNamespaces,
    /// CPU limits other than `NanoCpus`.
    pub cpu: CpuOptions,
    /// Mount options by target, in mount(8) syntax. The spec's mounts include these targets.
    pub tmpfs: Labels,
    /// `HostConfig.Binds`, for inspect. They are also the first of the spec's mounts.
    pub binds: Vec<String>,
    /// The keys of `Config.Volumes`, for inspect. The spec's mounts include these targets.
    pub volumes: Vec<String>,
    /// For inspect. The spec's ports include the exposed ones.
    pub publish_all_ports: bool,
    /// For inspect. The spec's network mode is `none`.
    pub network_disabled: bool,
}

/// Which namespaces a container shares with the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "the names are those of namespaces(7)")]
pub struct HostNamespaces {
    pub pid: bool,
    pub ipc: bool,
    pub uts: bool,
    pub cgroup: bool,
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
    /// A list such as `0-3,7`.
    pub cpuset_cpus: Option<String>,
    /// A list of NUMA nodes.
    pub cpuset_mems: Option<String>,
}

impl StandaloneOptions {
    /// Applies the options that override the image's configuration.
    pub(super) fn apply_to_config(&self, config: &mut ContainerConfig) {
        if self.clear_entrypoint {
            config.entrypoint = Some(Vec::new());
        }
        if !self.shell.is_empty() {
            config.shell = Some(self.shell.clone());
        }
        for port in &self.exposed_ports {
            if !config.exposed_ports.contains(port) {
                config.exposed_ports.push(port.clone());
            }
        }
    }

    /// Applies the options that the runtime implements. `container` must be complete otherwise.
    pub(super) fn apply_to_runtime(&self, container: &mut runtime::ContainerSpec) {
        container.domainname.clone_from(&self.domainname);
        container.shm_size = self.shm_size.unwrap_or(container.shm_size);
        if let Some(paths) = &self.masked_paths {
            container.masked_paths = paths.iter().map(PathBuf::from).collect();
        }
        if let Some(paths) = &self.readonly_paths {
            container.readonly_paths = paths.iter().map(PathBuf::from).collect();
        }
        if self.cgroup_parent.is_some() {
            container.cgroup_parent.clone_from(&self.cgroup_parent);
        }
        let namespace = |shared| if shared { runtime::Namespace::Host } else { runtime::Namespace::New };
        container.namespaces.pid = namespace(self.host_namespaces.pid);
        container.namespaces.ipc = namespace(self.host_namespaces.ipc);
        container.namespaces.uts = namespace(self.host_namespaces.uts);
        container.namespaces.cgroup = namespace(self.host_namespaces.cgroup);
        if self.host_namespaces.uts {
            container.hostname = None;
        }
        container.resources.cpu_shares = self.cpu.shares;
        container.resources.cpu_quota = self.cpu.quota;
        container.resources.cpu_period = self.cpu.period;
        container.resources.cpuset_cpus.clone_from(&self.cpu.cpuset_cpus);
        container.resources.cpuset_mems.clone_from(&self.cpu.cpuset_mems);
        for mount in &mut container.mounts {
            if let runtime::MountKind::Tmpfs(tmpfs) = &mut mount.kind {
                tmpfs.options.extend(mount.target.to_str().and_then(|target| self.tmpfs.get(target)).cloned());
            }
        }
    }
}
