//! Adds a standalone container's own settings to its inspect output.
//!
//! The output is complete enough to create an equivalent container from it, as tools that update containers do.

use shoal_api::types::{self, ContainerInspect, Empty, EndpointIpamConfig, EndpointSettings, HostConfig};
use shoal_engine::ContainerSpec;
use shoal_network::{AttachmentNetwork, EndpointConfig};
use shoal_proto::model::{Mount, MountKind, VolumeOptions};

use super::container::api_mount;

/// Overrides the defaults in `inspect` with the settings of `spec`.
pub(super) fn add_standalone_settings(inspect: &mut ContainerInspect, spec: &ContainerSpec) {
    let (config, host) = (&mut inspect.config, &mut inspect.host_config);
    config.domainname = spec.domainname.clone().unwrap_or_default();
    config.network_disabled = spec.network_disabled;
    config.shell.clone_from(&spec.shell);
    for target in &spec.volumes {
        config.volumes.get_or_insert_default().insert(target.clone(), Empty {});
    }
    add_runtime_options(host, spec);
    host.publish_all_ports = spec.publish_all_ports;
    host.binds = (!spec.binds.is_empty()).then(|| spec.binds.clone());
    host.tmpfs.clone_from(&spec.tmpfs);
    host.mounts = explicit_mounts(spec);
    host.security_opt = Some(security_options(spec)).filter(|options| !options.is_empty());
    for endpoint in inspect.network_settings.networks.values_mut() {
        if let Some(attachment) = spec.networks.iter().find(|one| network_id(one.network) == endpoint.network_id) {
            add_endpoint_settings(endpoint, attachment);
        }
    }
}

fn add_runtime_options(host: &mut HostConfig, spec: &ContainerSpec) {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    host.shm_size = spec.shm_size.map_or(host.shm_size, signed);
    host.masked_paths = spec.masked_paths.clone().or(host.masked_paths.take());
    host.readonly_paths = spec.readonly_paths.clone().or(host.readonly_paths.take());
    host.cgroup_parent = spec.cgroup_parent.clone().unwrap_or_default();
    host.cpu_shares = spec.cpu.shares.map_or(0, signed);
    host.cpu_quota = spec.cpu.quota.unwrap_or(0);
    host.cpu_period = spec.cpu.period.map_or(0, signed);
    host.cpuset_cpus = spec.cpu.cpuset_cpus.clone().unwrap_or_default();
    host.cpuset_mems = spec.cpu.cpuset_mems.clone().unwrap_or_default();
    let shared = spec.host_namespaces;
    for (mode, is_shared) in [
        (&mut host.pid_mode, shared.pid),
        (&mut host.ipc_mode, shared.ipc),
        (&mut host.uts_mode, shared.uts),
        (&mut host.cgroup_ns_mode, shared.cgroup),
    ] {
        if is_shared {
            "host".clone_into(mode);
        }
    }
}

/// Returns the mounts that `Binds`, `Tmpfs` and `Volumes` do not account for. Format version 1 did not store those
/// three fields, so all mounts of its containers appear here.
fn explicit_mounts(spec: &ContainerSpec) -> Vec<types::Mount> {
    let anonymous = MountKind::Volume { source: String::new(), options: VolumeOptions::default() };
    let is_implied = |mount: &Mount| {
        spec.tmpfs.contains_key(&mount.target)
            || (spec.volumes.contains(&mount.target) && *mount == Mount::new(anonymous.clone(), &mount.target))
    };
    let mounts = spec.mounts.iter().skip(spec.binds.len());
    mounts.filter(|mount| !is_implied(mount)).cloned().map(api_mount).collect()
}

fn security_options(spec: &ContainerSpec) -> Vec<String> {
    let privileges = &spec.privileges;
    let options = [
        privileges.no_new_privileges.then(|| "no-new-privileges".to_owned()),
        spec.allow_new_privileges.then(|| "no-new-privileges=false".to_owned()),
        privileges.seccomp_profile.as_ref().map(|profile| format!("seccomp={profile}")),
        privileges.seccomp_unconfined.then(|| "seccomp=unconfined".to_owned()),
        privileges.apparmor_unconfined.then(|| "apparmor=unconfined".to_owned()),
        spec.apparmor_profile.as_ref().map(|profile| format!("apparmor={profile}")),
    ];
    options.into_iter().flatten().collect()
}

fn network_id(network: AttachmentNetwork) -> String {
    match network {
        AttachmentNetwork::Bridge => "bridge".to_owned(),
        AttachmentNetwork::Overlay(id) | AttachmentNetwork::Local(id) => id.to_string(),
    }
}

fn add_endpoint_settings(endpoint: &mut EndpointSettings, attachment: &EndpointConfig) {
    let ipam = EndpointIpamConfig {
        ipv4_address: attachment.address.map(|address| address.to_string()).unwrap_or_default(),
        ipv6_address: attachment.address6.map(|address| address.to_string()).unwrap_or_default(),
        link_local_ips: attachment.link_local.iter().map(ToString::to_string).collect(),
    };
    endpoint.ipam_config = (ipam != EndpointIpamConfig::default()).then_some(ipam);
    endpoint.driver_opts = (!attachment.options.is_empty()).then(|| attachment.options.clone());
    if let Some(mac) = attachment.mac {
        endpoint.mac_address = mac.to_string();
    }
}
