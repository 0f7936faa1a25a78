//! Converts a container-create request to the engine's spec.
//!
//! The API server has already refused the unsupported fields (`shoal_api::fields`). The caller resolves networks, links
//! and mounted images. The engine checks whatever depends on the host or on other containers.

use std::net::IpAddr;
use std::time::Duration;

use shoal_api::LegacyDefaults;
use shoal_api::types::{self, ContainerConfig, ContainerCreateRequest, EndpointSettings, HostConfig};
use shoal_engine::{ContainerSpec, SHM_SIZE};
use shoal_proto::model::{DnsConfig, LogDriver};
use shoal_worker::config::ContainerSettings;

use super::container::health_check;
use super::container_checks::{
    check_config, check_names, check_network_mode, check_runtime, reject_control_characters,
};
use super::container_isolation::{set_devices, set_namespaces, set_security};
use super::container_mounts::{clean_path, image_mounts, mounts, private_binds};
use super::container_ports::{ports, with_protocol};
use super::container_resources::{kernel_memory_warning, resource_spec, restart_policy};
use super::standalone_inspect::StoredRequest;
use super::validation::{ValidationError, non_empty};
use crate::limits::STOP_TIMEOUT_UNLIMITED;

/// What a new container's spec depends on besides the request.
#[derive(Debug, Clone, Copy)]
pub struct CreateContext<'a> {
    pub image: &'a shoal_image::ContainerConfig,
    pub settings: &'a ContainerSettings,
    /// The defaults that differ for clients of older API versions.
    pub legacy: LegacyDefaults,
    pub cgroup_version: u8,
}

/// Converts a create request, except for its networks. Also returns a warning for each setting that has no effect.
///
/// # Errors
/// Fails if a field is invalid.
pub fn standalone_spec(
    name: String,
    request: ContainerCreateRequest,
    context: CreateContext<'_>,
) -> Result<(ContainerSpec, Vec<String>), ValidationError> {
    let ContainerCreateRequest {
        config,
        host_config: mut host,
        ..
    } = request;
    check_config(&config)?;
    check_names(&config, &host)?;
    check_network_mode(&config, &host)?;
    check_runtime(&host)?;
    fill_defaults(&mut host, context);
    let log = &host.log_config;
    let mut spec = ContainerSpec {
        name,
        restart_policy: restart_policy(&host.restart_policy)?,
        auto_remove: host.auto_remove,
        annotations: host.annotations.clone(),
        log_driver: (*log != types::LogConfig::default()).then(|| LogDriver {
            name: log.kind.clone(),
            options: log.config.clone(),
        }),
        read_only: host.readonly_rootfs,
        mounts: mounts(&config, &host)?,
        image_mounts: image_mounts(&host),
        tmpfs: host.tmpfs.clone(),
        binds: host.binds.clone().unwrap_or_default(),
        private_binds: private_binds(&host),
        volumes: config
            .volumes
            .iter()
            .flatten()
            .map(|(target, _)| target.clone())
            .collect(),
        volume_driver: host.volume_driver.clone(),
        volumes_from: host.volumes_from.clone().unwrap_or_default(),
        storage_opt: host.storage_opt.clone(),
        ..resource_spec(&host)?
    };
    set_process(&mut spec, &config, &host)?;
    set_network(&mut spec, &config, &host, &context.image.exposed_ports)?;
    set_namespaces(&mut spec, &host)?;
    set_security(&mut spec, &host)?;
    set_devices(&mut spec, &host);
    let warnings = warnings(&spec, &host, context.settings);
    spec.inspect_only = StoredRequest::encode(&config, host);
    Ok((spec, warnings))
}

/// Resolves the daemon's defaults now, as Docker does, so that changing them later does not affect the container.
fn fill_defaults(host: &mut HostConfig, context: CreateContext<'_>) {
    let CreateContext { settings, legacy, .. } = context;
    if host.shm_size == 0 {
        host.shm_size = default_shm_size(settings);
    }
    if host.ipc_mode.is_empty() {
        let is_shareable = legacy.shareable_ipc || settings.shareable_ipc;
        host.ipc_mode = if is_shareable { "shareable" } else { "private" }.to_owned();
    }
    if host.cgroup_ns_mode.is_empty() {
        let is_host_on_v1 = host.privileged || legacy.host_cgroupns_on_v1;
        let is_host = settings.host_cgroup_namespace || (context.cgroup_version == 1 && is_host_on_v1);
        host.cgroup_ns_mode = if is_host { "host" } else { "private" }.to_owned();
    }
}

fn default_shm_size(settings: &ContainerSettings) -> i64 {
    settings.shm_size.unwrap_or(SHM_SIZE).cast_signed()
}

/// Returns a warning for each setting that has no effect. Like dockerd, Shoal accepts these settings: many Compose
/// files, for example, list ports next to `network_mode: host`.
fn warnings(spec: &ContainerSpec, host: &HostConfig, settings: &ContainerSettings) -> Vec<String> {
    let mode = spec.network_mode.as_str();
    let mut warnings = Vec::new();
    if !spec.ports.is_empty() && matches!(mode, "host" | "none") {
        warnings.push(format!("Published ports are discarded when using {mode} network mode"));
    }
    let has_own_shm = spec.shm_size.is_some();
    let requests_shm_size = host.shm_size != default_shm_size(settings);
    if requests_shm_size && !has_own_shm {
        warnings.push(
            "ShmSize has no effect, because in this IPC mode the container has no /dev/shm of its own".to_owned(),
        );
    }
    if !host.cgroup.is_empty() {
        warnings.push("Cgroup has no effect; use CgroupParent".to_owned());
    }
    if let Some(warning) = kernel_memory_warning(host) {
        warnings.push(warning);
    }
    warnings
}

/// Sets the fields that describe the process and its environment.
fn set_process(spec: &mut ContainerSpec, config: &ContainerConfig, host: &HostConfig) -> Result<(), ValidationError> {
    spec.image.clone_from(&config.image);
    spec.labels.clone_from(&config.labels);
    spec.on_build = config.on_build.clone().unwrap_or_default();
    spec.entrypoint = config.entrypoint.clone().unwrap_or_default();
    // The docker client sends `[""]` for `--entrypoint ""`; Compose sends `[]`.
    spec.clear_entrypoint = config
        .entrypoint
        .as_ref()
        .is_some_and(|words| words.is_empty() || *words == [""]);
    spec.cmd = config.cmd.clone().unwrap_or_default();
    spec.shell.clone_from(&config.shell);
    spec.env.clone_from(&config.env);
    spec.working_dir = non_empty(clean_path(&config.working_dir));
    spec.user = non_empty(config.user.clone());
    spec.groups = host.group_add.clone().unwrap_or_default();
    spec.init = host.init;
    spec.tty = config.tty;
    spec.open_stdin = config.open_stdin;
    spec.stdin_once = config.stdin_once;
    let [rows, columns] = host.console_size.map(|cells| u16::try_from(cells).unwrap_or(u16::MAX));
    let has_console_size = config.tty && (rows, columns) != (0, 0);
    spec.console_size = has_console_size.then_some((rows, columns));
    spec.stop_signal = non_empty(config.stop_signal.clone());
    spec.stop_timeout = config.stop_timeout.map(stop_timeout);
    spec.health_check = config
        .healthcheck
        .clone()
        .map(|check| health_check("Healthcheck", check))
        .transpose()?;
    spec.oom_score_adj = match i32::try_from(host.oom_score_adj) {
        Ok(score @ -1000..=1000) => score,
        _ => {
            let score = host.oom_score_adj;
            return Err(ValidationError::text(format!(
                "Invalid value {score}, range for oom score adj is [-1000, 1000]"
            )));
        }
    };
    Ok(())
}

/// Converts `StopTimeout`. As in Docker, a negative value means that the container is never killed.
fn stop_timeout(seconds: i64) -> Duration {
    if seconds < 0 {
        return STOP_TIMEOUT_UNLIMITED;
    }
    Duration::from_secs(seconds.cast_unsigned()).min(STOP_TIMEOUT_UNLIMITED)
}

fn set_network(
    spec: &mut ContainerSpec,
    config: &ContainerConfig,
    host: &HostConfig,
    ports_of_image: &[String],
) -> Result<(), ValidationError> {
    spec.network_mode = non_empty(host.network_mode.clone()).unwrap_or_else(|| "default".to_owned());
    spec.network_disabled = config.network_disabled;
    spec.ports = ports(config, host, ports_of_image)?;
    spec.exposed_ports = config.exposed_ports.keys().map(|port| with_protocol(port)).collect();
    spec.publish_all_ports = host.publish_all_ports;
    spec.links = host
        .links
        .iter()
        .flatten()
        .map(|text| link(text))
        .collect::<Result<_, _>>()?;
    spec.hostname = non_empty(config.hostname.clone());
    spec.domainname = non_empty(config.domainname.clone());
    spec.extra_hosts = host
        .extra_hosts
        .iter()
        .flatten()
        .map(|entry| host_entry(entry))
        .collect::<Result<_, _>>()?;
    spec.dns = DnsConfig {
        nameservers: host.dns.clone().unwrap_or_default(),
        search: host.dns_search.clone().unwrap_or_default(),
        options: host.dns_options.clone().unwrap_or_default(),
    };
    Ok(())
}

/// Converts `NAME:ADDRESS` to a line of /etc/hosts.
///
/// # Errors
/// Fails unless the address is an IP address or `host-gateway`.
pub fn host_entry(entry: &str) -> Result<String, ValidationError> {
    reject_control_characters("HostConfig.ExtraHosts", [&entry.to_owned()])?;
    let Some((name, address)) = entry.split_once([':', '=']).filter(|(name, _)| !name.is_empty()) else {
        return Err(ValidationError::text(format!(
            "bad format for add-host: {entry:?}: expected NAME:IP"
        )));
    };
    match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Ok(format!("{address} {name}")),
        Err(_) if address == "host-gateway" => Ok(format!("{address} {name}")),
        Err(_) => Err(ValidationError::text(format!(
            "invalid IP address in add-host: {address:?}"
        ))),
    }
}

/// Converts `CONTAINER[:ALIAS]`, or `/CONTAINER:/NAME/ALIAS` from inspect, to `CONTAINER:ALIAS`.
pub(super) fn link(text: &str) -> Result<String, ValidationError> {
    let (container, alias) = text.split_once(':').unwrap_or((text, text));
    let container = container.trim_start_matches('/');
    let alias = alias.rsplit('/').next().unwrap_or_default();
    if container.is_empty() || alias.is_empty() || text.matches(':').count() > 1 || text.contains(' ') {
        return Err(ValidationError::text(format!(
            "bad format for links: {text}: expected CONTAINER[:ALIAS]"
        )));
    }
    Ok(format!("{container}:{alias}"))
}

/// Returns whether a container in this network mode has interfaces of its own.
#[must_use]
pub fn has_interfaces(network_mode: &str) -> bool {
    !matches!(network_mode, "host" | "none" | "container") && !network_mode.starts_with("container:")
}

/// Rewrites `NetworkDisabled` and the container-wide `MacAddress` as a network mode and endpoint settings. A request
/// that lists endpoints and names no network mode gets the first as its mode, so that it does not join the default bridge.
///
/// # Errors
/// Fails if the request's network settings contradict each other.
pub fn normalize_networking(request: &mut ContainerCreateRequest) -> Result<(), ValidationError> {
    let mode = &mut request.host_config.network_mode;
    let endpoints = &mut request.networking_config.endpoints_config;
    if request.config.network_disabled {
        if !matches!(mode.as_str(), "" | "default" | "bridge" | "none") {
            let remedy = "it conflicts with HostConfig.NetworkMode; set only one of them";
            return Err(ValidationError::new("NetworkDisabled", true, remedy));
        }
        "none".clone_into(mode);
        endpoints.retain(|name, _| !matches!(name.as_str(), "default" | "bridge"));
    }
    let lists_default_bridge = endpoints
        .keys()
        .any(|name| matches!(name.as_str(), "default" | "bridge"));
    let takes_mode_from_endpoints = matches!(mode.as_str(), "" | "default") && !lists_default_bridge;
    if takes_mode_from_endpoints && let Some(first_network) = endpoints.keys().find(|name| has_interfaces(name)) {
        mode.clone_from(first_network);
    }
    copy_mac_to_endpoint(request)?;
    check_mode_has_interface(request)
}

/// Gives the container-wide MAC address to the endpoint of the network that the network mode names.
fn copy_mac_to_endpoint(request: &mut ContainerCreateRequest) -> Result<(), ValidationError> {
    let mode = &request.host_config.network_mode;
    let endpoints = &mut request.networking_config.endpoints_config;
    if let Some(mac) = non_empty(request.config.mac_address.clone()) {
        if !has_interfaces(mode) {
            return Err(ValidationError::text(
                "conflicting options: mac-address and the network mode",
            ));
        }
        let primary = if mode.is_empty() { "default" } else { mode.as_str() };
        let endpoint = endpoints.entry(primary.to_owned()).or_default();
        if !endpoint.mac_address.is_empty() && !endpoint.mac_address.eq_ignore_ascii_case(&mac) {
            return Err(ValidationError::text(
                "the container-wide MAC address must match the endpoint-specific MAC address for the main network, or \
                 be left empty",
            ));
        }
        endpoint.mac_address = mac;
    }
    Ok(())
}

/// Refuses interface settings for a network mode such as `host`, in which the container has no interface of its own.
fn check_mode_has_interface(request: &ContainerCreateRequest) -> Result<(), ValidationError> {
    let mode = &request.host_config.network_mode;
    let endpoints = &request.networking_config.endpoints_config;
    if !has_interfaces(mode) && endpoints.get(mode.as_str()).is_some_and(configures_interface) {
        let remedy = "this network mode has no interface to configure; leave out its aliases, addresses and options";
        return Err(ValidationError::new(
            "NetworkingConfig.EndpointsConfig",
            mode.escape_debug(),
            remedy,
        ));
    }
    Ok(())
}

fn configures_interface(settings: &EndpointSettings) -> bool {
    settings
        .ipam_config
        .as_ref()
        .is_some_and(|ipam| *ipam != Default::default())
        || settings.aliases.as_ref().is_some_and(|aliases| !aliases.is_empty())
        || settings.links.as_ref().is_some_and(|links| !links.is_empty())
        || settings.driver_opts.as_ref().is_some_and(|options| !options.is_empty())
        || !settings.mac_address.is_empty()
}
