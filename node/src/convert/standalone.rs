//! Validates a container-create request and converts the options that only standalone containers have.
//!
//! The API server has already refused the unsupported fields and values (`shoal_api::fields`).

use std::net::IpAddr;
use std::ops::RangeInclusive;

use shoal_api::types::{ContainerConfig, ContainerCreateRequest, EndpointSettings, HostConfig};
use shoal_engine::{ContainerSpec, CpuOptions, HostNamespaces, SHM_SIZE};
use shoal_proto::model::Privileges;
use shoal_runtime::host::HostSupport;
use shoal_runtime::spec::Resources;

use super::validation::{ValidationError, non_empty};

/// Rewrites `NetworkDisabled` and the container-wide `MacAddress` as a network mode and endpoint settings.
///
/// # Errors
/// Fails if the request's network settings contradict each other.
pub fn normalize_networking(request: &mut ContainerCreateRequest) -> Result<(), ValidationError> {
    let mode = &mut request.host_config.network_mode;
    let endpoints = &mut request.networking_config.endpoints_config;
    if request.config.network_disabled {
        if !matches!(mode.as_str(), "" | "default" | "bridge" | "none") {
            return Err(conflict("NetworkDisabled", true, "HostConfig.NetworkMode"));
        }
        "none".clone_into(mode);
        endpoints.retain(|name, _| !matches!(name.as_str(), "default" | "bridge"));
    }
    let has_interface = !matches!(mode.as_str(), "host" | "none");
    if let Some(mac) = non_empty(request.config.mac_address.clone()) {
        if !has_interface {
            return Err(conflict("MacAddress", mac, &format!("network mode {mode}")));
        }
        let primary = if mode.is_empty() { "default" } else { mode.as_str() };
        let endpoint = endpoints.entry(primary.to_owned()).or_default();
        if !endpoint.mac_address.is_empty() && !endpoint.mac_address.eq_ignore_ascii_case(&mac) {
            return Err(conflict("MacAddress", mac, "a different MacAddress in the endpoint settings"));
        }
        endpoint.mac_address = mac;
    }
    match endpoints.get(mode.as_str()) {
        Some(settings) if !has_interface && configures_interface(settings) => {
            let remedy =
                "this network mode has no interface to configure; leave out its aliases, addresses and options";
            Err(ValidationError::new("NetworkingConfig.EndpointsConfig", mode, remedy))
        }
        _ => Ok(()),
    }
}

fn configures_interface(settings: &EndpointSettings) -> bool {
    settings.ipam_config.as_ref().is_some_and(|ipam| *ipam != Default::default())
        || settings.aliases.as_ref().is_some_and(|aliases| !aliases.is_empty())
        || settings.driver_opts.as_ref().is_some_and(|options| !options.is_empty())
        || !settings.mac_address.is_empty()
}

/// Returns a warning for each limit that the host cannot enforce. The container runs without those.
#[must_use]
pub fn cgroup_warnings(host: &HostConfig, support: HostSupport) -> Vec<String> {
    let swappiness = host.memory_swappiness.and_then(|value| u64::try_from(value).ok());
    let positive = |value: i64| (value > 0).then_some(value);
    let unsigned = |value: i64| positive(value).map(i64::unsigned_abs);
    let mut warnings = support.discard_unsupported(&mut Resources {
        memory: unsigned(host.memory),
        memory_swap: (host.memory_swap != 0).then_some(host.memory_swap),
        memory_swappiness: swappiness,
        nano_cpus: unsigned(host.nano_cpus),
        cpu_quota: positive(host.cpu_quota),
        cpu_period: unsigned(host.cpu_period),
        cpu_shares: unsigned(host.cpu_shares),
        cpuset_cpus: non_empty(host.cpuset_cpus.clone()),
        cpuset_mems: non_empty(host.cpuset_mems.clone()),
        pids: host.pids_limit.and_then(positive),
        ..Resources::default()
    });
    if swappiness.is_some() && support.cgroup_version == 2 {
        warnings.push("MemorySwappiness has no effect, because cgroup v2 has no such setting".to_owned());
    }
    warnings
}

/// Refuses control characters, which would add lines to `/etc/hosts`, `resolv.conf` or a log.
pub(super) fn reject_control_characters<'a>(
    field: &str,
    values: impl IntoIterator<Item = &'a String>,
) -> Result<(), ValidationError> {
    match values.into_iter().find(|value| value.contains(char::is_control)) {
        Some(value) => Err(ValidationError::new(field, value.escape_debug(), "remove the control characters")),
        None => Ok(()),
    }
}

/// Checks the names and addresses that end up in the container's `/etc` files or in logs.
pub(super) fn check_names(config: &ContainerConfig, host: &HostConfig) -> Result<(), ValidationError> {
    reject_control_characters("Hostname", [&config.hostname])?;
    reject_control_characters("Domainname", [&config.domainname])?;
    reject_control_characters("User", [&config.user])?;
    reject_control_characters("HostConfig.GroupAdd", host.group_add.iter().flatten())?;
    reject_control_characters("HostConfig.ExtraHosts", host.extra_hosts.iter().flatten())?;
    reject_control_characters("HostConfig.DnsSearch", &host.dns_search)?;
    reject_control_characters("HostConfig.DnsOptions", &host.dns_options)?;
    reject_control_characters("HostConfig.LogConfig.Config", host.log_config.config.values())?;
    match host.dns.iter().find(|server| server.parse::<IpAddr>().is_err()) {
        Some(server) => Err(ValidationError::new("HostConfig.Dns", server.escape_debug(), "use an IP address")),
        None => Ok(()),
    }
}

/// Parses `SecurityOpt`. The flag is true if the container explicitly turns `no-new-privileges` off.
pub(super) fn security_options(host: &HostConfig) -> Result<(Privileges, bool), ValidationError> {
    let mut privileges = Privileges::default();
    let mut no_new_privileges = None;
    for option in host.security_opt.iter().flatten() {
        match option.split_once(['=', ':']).unwrap_or((option, "true")) {
            ("no-new-privileges", "1" | "t" | "T" | "true" | "True" | "TRUE") => no_new_privileges = Some(true),
            ("no-new-privileges", "0" | "f" | "F" | "false" | "False" | "FALSE") => no_new_privileges = Some(false),
            ("seccomp", profile) => {
                privileges.seccomp_unconfined = profile == "unconfined";
                privileges.seccomp_profile = non_empty(profile.to_owned()).filter(|_| !privileges.seccomp_unconfined);
            }
            ("apparmor", profile) => privileges.apparmor_unconfined = profile == "unconfined",
            _ if option.starts_with("no-new-privileges") => {
                let remedy = "use no-new-privileges=true or no-new-privileges=false";
                return Err(ValidationError::new("HostConfig.SecurityOpt", option.escape_debug(), remedy));
            }
            // The field table allows only those other options that describe what Shoal does anyway.
            _ => {}
        }
    }
    privileges.no_new_privileges = no_new_privileges == Some(true);
    Ok((privileges, no_new_privileges == Some(false)))
}

/// Returns the AppArmor profile that `SecurityOpt` names, unless it is `unconfined`.
fn apparmor_profile(host: &HostConfig) -> Result<Option<String>, ValidationError> {
    let mut options = host.security_opt.iter().flatten().filter_map(|option| option.split_once(['=', ':']));
    let profile = options.rfind(|(name, _)| *name == "apparmor").map(|(_, profile)| profile.to_owned());
    reject_control_characters("HostConfig.SecurityOpt", &profile)?;
    Ok(profile.filter(|profile| !matches!(profile.as_str(), "" | "unconfined")))
}

/// Converts the fields that services do not have.
pub(super) fn standalone_options(
    config: &ContainerConfig,
    host: &HostConfig,
) -> Result<ContainerSpec, ValidationError> {
    let host_namespaces = HostNamespaces {
        pid: host.pid_mode == "host",
        ipc: host.ipc_mode == "host",
        uts: host.uts_mode == "host",
        cgroup: host.cgroup_ns_mode == "host",
    };
    if host_namespaces.uts && !config.domainname.is_empty() {
        return Err(conflict("Domainname", &config.domainname, "HostConfig.UTSMode host"));
    }
    let shm_size = in_range("ShmSize", host.shm_size, 1..=i64::MAX)?.filter(|size| *size != SHM_SIZE);
    if host_namespaces.ipc && shm_size.is_some() {
        return Err(conflict("HostConfig.ShmSize", host.shm_size, "HostConfig.IpcMode host"));
    }
    let cgroup_parent = non_empty(host.cgroup_parent.clone());
    check_paths("CgroupParent", &cgroup_parent)?;
    check_paths("MaskedPaths", host.masked_paths.iter().flatten())?;
    check_paths("ReadonlyPaths", host.readonly_paths.iter().flatten())?;
    let with_protocol = |port: &String| if port.contains('/') { port.clone() } else { format!("{port}/tcp") };
    Ok(ContainerSpec {
        domainname: non_empty(config.domainname.clone()),
        exposed_ports: config.exposed_ports.keys().map(with_protocol).collect(),
        shell: config.shell.clone(),
        // The docker client sends `[""]` for `--entrypoint ""`; Compose sends `[]`.
        clear_entrypoint: config.entrypoint.as_ref().is_some_and(|words| words.is_empty() || *words == [""]),
        allow_new_privileges: security_options(host)?.1,
        apparmor_profile: apparmor_profile(host)?,
        shm_size,
        masked_paths: host.masked_paths.clone(),
        readonly_paths: host.readonly_paths.clone(),
        cgroup_parent,
        host_namespaces,
        cpu: cpu_options(host)?,
        tmpfs: host.tmpfs.clone(),
        binds: host.binds.clone().unwrap_or_default(),
        volumes: config.volumes.iter().flatten().map(|(target, _)| target.clone()).collect(),
        publish_all_ports: host.publish_all_ports,
        network_disabled: config.network_disabled,
        ..ContainerSpec::default()
    })
}

/// Converts the CPU options. The allowed ranges are those of the kernel's CFS bandwidth control.
fn cpu_options(host: &HostConfig) -> Result<CpuOptions, ValidationError> {
    if host.nano_cpus != 0 && (host.cpu_quota > 0 || host.cpu_period != 0) {
        return Err(conflict("HostConfig.NanoCpus", host.nano_cpus, "HostConfig.CpuQuota and CpuPeriod"));
    }
    if !matches!(host.cpu_quota, -1 | 0 | 1000..) {
        let remedy = "use at least 1000 microseconds, or -1 for no limit";
        return Err(ValidationError::new("HostConfig.CpuQuota", host.cpu_quota, remedy));
    }
    Ok(CpuOptions {
        shares: in_range("CpuShares", host.cpu_shares, 2..=262_144)?,
        // In the runtime, even an unlimited quota would override `NanoCpus`.
        quota: (host.cpu_quota != 0 && host.nano_cpus == 0).then_some(host.cpu_quota),
        period: in_range("CpuPeriod", host.cpu_period, 1000..=1_000_000)?,
        cpuset_cpus: cpuset("CpusetCpus", &host.cpuset_cpus)?,
        cpuset_mems: cpuset("CpusetMems", &host.cpuset_mems)?,
    })
}

/// Checks that `value` is in `range`. Zero means that the field is not set and returns `None`.
fn in_range(field: &str, value: i64, range: RangeInclusive<i64>) -> Result<Option<u64>, ValidationError> {
    if value != 0 && !range.contains(&value) {
        let remedy = format!("use a number from {} to {}", range.start(), range.end());
        return Err(ValidationError::new(&format!("HostConfig.{field}"), value, remedy));
    }
    Ok((value != 0).then_some(value.unsigned_abs()))
}

/// Checks only the syntax. The kernel checks that the CPUs or nodes exist when the container starts.
fn cpuset(field: &str, list: &str) -> Result<Option<String>, ValidationError> {
    let is_range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(first), Ok(last)) if first <= last)
    };
    if !list.is_empty() && !list.split(',').all(is_range) {
        return Err(ValidationError::new(
            &format!("HostConfig.{field}"),
            list.escape_debug(),
            "use a list such as 0-3,7",
        ));
    }
    Ok(non_empty(list.to_owned()))
}

fn check_paths<'a>(field: &str, paths: impl IntoIterator<Item = &'a String>) -> Result<(), ValidationError> {
    let is_clean = |path: &str| {
        path.starts_with('/')
            && !path.contains(char::is_control)
            && !path.split('/').any(|part| matches!(part, "." | ".."))
    };
    match paths.into_iter().find(|path| !is_clean(path)) {
        Some(path) => {
            let remedy = "use an absolute path without . or .. components";
            Err(ValidationError::new(&format!("HostConfig.{field}"), path.escape_debug(), remedy))
        }
        None => Ok(()),
    }
}

fn conflict(field: &str, value: impl ToString, other: &str) -> ValidationError {
    ValidationError::new(
        field,
        value.to_string().escape_debug(),
        format!("it conflicts with {other}; set only one of them"),
    )
}
