//! Adds a standalone container's own settings to its inspect output.
//!
//! The output is complete enough to create an equivalent container from it, as tools that update containers do. Like
//! Docker, it repeats `HostConfig` as the client wrote it. The spec supplies what can change or is resolved later.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_api::types::{self, ContainerConfig, ContainerInspect, Empty, HostConfig};
use shoal_engine::{ContainerSpec, IpcMode};
use shoal_proto::model::{Mount, MountKind, VolumeOptions};

use super::container::api_mount;
use super::container_ports::requested_bindings;
use super::container_resources::show_updatable;
use crate::limits::STOP_TIMEOUT_UNLIMITED;

/// The content of [`ContainerSpec::inspect_only`]. Serialized field names are part of the disk format.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct StoredRequest {
    attach_stdin: bool,
    attach_stdout: bool,
    attach_stderr: bool,
    args_escaped: bool,
    /// The request's `HostConfig`, with the daemon's defaults filled in.
    host_config: HostConfig,
}

impl StoredRequest {
    pub(super) fn encode(config: &ContainerConfig, host_config: HostConfig) -> Value {
        let ContainerConfig {
            attach_stdin,
            attach_stdout,
            attach_stderr,
            args_escaped,
            ..
        } = *config;
        json!(Self {
            attach_stdin,
            attach_stdout,
            attach_stderr,
            args_escaped,
            host_config
        })
    }
}

/// Overrides the values that `inspect` has from the container's record with the settings of `spec`.
pub(super) fn add_standalone_spec(inspect: &mut ContainerInspect, spec: &ContainerSpec) {
    let config = &mut inspect.config;
    let host = &mut inspect.host_config;
    config.domainname = spec.domainname.clone().unwrap_or_default();
    config.stdin_once = spec.stdin_once;
    config.network_disabled = spec.network_disabled;
    config.mac_address = spec
        .networks
        .first()
        .and_then(|first| first.mac)
        .map(|mac| mac.to_string())
        .unwrap_or_default();
    config.shell.clone_from(&spec.shell);
    config.on_build = (!spec.on_build.is_empty()).then(|| spec.on_build.clone());
    if spec.stop_timeout.is_none() {
        // Watchtower would prefer the default to its own, longer timeout.
        config.stop_timeout = None;
    } else if spec.stop_timeout >= Some(STOP_TIMEOUT_UNLIMITED) {
        // This is Docker's value for a container that is never killed.
        config.stop_timeout = Some(-1);
    }
    for target in &spec.volumes {
        config.volumes.get_or_insert_default().insert(target.clone(), Empty {});
    }
    match StoredRequest::deserialize(&spec.inspect_only) {
        Ok(stored) => {
            config.attach_stdin = stored.attach_stdin;
            config.attach_stdout = stored.attach_stdout;
            config.attach_stderr = stored.attach_stderr;
            config.args_escaped = stored.args_escaped;
            *host = with_resolved_values(stored.host_config, std::mem::take(host), spec);
        }
        // An older release created the container, and did not store the request.
        Err(_) => reconstruct_host_config(host, spec),
    }
    show_updatable(host, spec);
    host.masked_paths = spec.masked_paths.clone().or(host.masked_paths.take());
    host.readonly_paths = spec.readonly_paths.clone().or(host.readonly_paths.take());
}

/// Replaces the parts of `requested` that the daemon resolved. `recorded` comes from the container's record.
fn with_resolved_values(mut requested: HostConfig, recorded: HostConfig, spec: &ContainerSpec) -> HostConfig {
    if let Some(id) = &spec.pid_container {
        requested.pid_mode = format!("container:{id}");
    }
    if let IpcMode::Container(id) = &spec.ipc_mode {
        requested.ipc_mode = format!("container:{id}");
    }
    if requested.runtime.is_empty() {
        requested.runtime = recorded.runtime;
    }
    // Docker adds `label=disable` to a privileged container and to one that shares the host's PID or IPC namespace,
    // because an SELinux label would block that access. Show the same option.
    let is_unlabelled = spec.privileged || spec.host_namespaces.pid || spec.host_namespaces.ipc;
    let has_label_option = requested
        .security_opt
        .iter()
        .flatten()
        .any(|option| option.starts_with("label"));
    if is_unlabelled && !has_label_option {
        requested
            .security_opt
            .get_or_insert_default()
            .push("label=disable".to_owned());
    }
    HostConfig {
        log_config: recorded.log_config,
        network_mode: recorded.network_mode,
        dns: recorded.dns,
        dns_search: recorded.dns_search,
        dns_options: recorded.dns_options,
        masked_paths: recorded.masked_paths,
        readonly_paths: recorded.readonly_paths,
        oom_kill_disable: Some(spec.oom_kill_disable),
        kernel_memory: 0,
        kernel_memory_tcp: 0,
        ..requested
    }
}

/// Derives `HostConfig` from the spec of a container that was created before format version 4, without its request.
fn reconstruct_host_config(host: &mut HostConfig, spec: &ContainerSpec) {
    host.auto_remove = spec.auto_remove;
    host.init = spec.init;
    host.port_bindings = requested_bindings(spec);
    host.publish_all_ports = spec.publish_all_ports;
    host.binds = (!spec.binds.is_empty()).then(|| spec.binds.clone());
    host.tmpfs.clone_from(&spec.tmpfs);
    host.mounts = explicit_mounts(spec);
    host.security_opt = Some(security_options(spec)).filter(|options| !options.is_empty());
    host.shm_size = spec.shm_size.map_or(host.shm_size, u64::cast_signed);
    host.cgroup_parent = spec.cgroup_parent.clone().unwrap_or_default();
    let shared = spec.host_namespaces;
    let namespace_modes = [
        (&mut host.pid_mode, shared.pid),
        (&mut host.ipc_mode, shared.ipc),
        (&mut host.uts_mode, shared.uts),
        (&mut host.cgroup_ns_mode, shared.cgroup),
    ];
    for (mode, is_shared) in namespace_modes {
        if is_shared {
            "host".clone_into(mode);
        }
    }
}

/// Returns the mounts that `Binds`, `Tmpfs` and `Volumes` do not account for. Format version 1 did not store those
/// three fields, so all mounts of its containers appear here.
fn explicit_mounts(spec: &ContainerSpec) -> Vec<types::Mount> {
    let anonymous = MountKind::Volume {
        source: String::new(),
        options: VolumeOptions::default(),
    };
    let is_implied = |mount: &Mount| {
        let is_from_volumes =
            spec.volumes.contains(&mount.target) && *mount == Mount::new(anonymous.clone(), &mount.target);
        spec.tmpfs.contains_key(&mount.target) || is_from_volumes
    };
    // The mounts for `Binds` come first.
    let mounts = spec.mounts.iter().skip(spec.binds.len());
    mounts
        .filter(|mount| !is_implied(mount))
        .cloned()
        .map(api_mount)
        .collect()
}

fn security_options(spec: &ContainerSpec) -> Vec<String> {
    let privileges = &spec.privileges;
    let options = [
        privileges.no_new_privileges.then(|| "no-new-privileges".to_owned()),
        spec.allow_new_privileges.then(|| "no-new-privileges=false".to_owned()),
        privileges
            .seccomp_profile
            .as_ref()
            .map(|profile| format!("seccomp={profile}")),
        privileges.seccomp_unconfined.then(|| "seccomp=unconfined".to_owned()),
        privileges.apparmor_unconfined.then(|| "apparmor=unconfined".to_owned()),
        spec.apparmor_profile
            .as_ref()
            .map(|profile| format!("apparmor={profile}")),
    ];
    options.into_iter().flatten().collect()
}
