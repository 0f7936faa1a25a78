//! Checks the text fields of a container's configuration, and the combinations that its network mode or runtime rules out.

use std::net::IpAddr;

use shoal_api::types::{ContainerConfig, DeviceRequest, HealthConfig, HostConfig};

use super::validation::ValidationError;
use crate::limits::{HEALTH_DURATION_NANOS_MIN, HOSTNAME_BYTES_MAX};

/// Checks the fields that an image can have too.
pub(super) fn check_config(config: &ContainerConfig) -> Result<(), ValidationError> {
    reject_control_characters("User", [&config.user])?;
    let has_no_name = |entry: &&String| entry.is_empty() || entry.starts_with('=');
    if let Some(entry) = config.env.iter().find(has_no_name) {
        let entry = entry.escape_debug();
        return Err(ValidationError::text(format!(
            "invalid environment variable: {entry}: expected NAME or NAME=VALUE"
        )));
    }
    if !config.working_dir.is_empty() && !config.working_dir.starts_with('/') {
        return Err(ValidationError::text(format!(
            "the working directory '{}' is invalid, it needs to be an absolute path",
            config.working_dir.escape_debug()
        )));
    }
    // An empty string alone clears the entrypoint, so it is an error only if arguments follow it.
    if matches!(config.entrypoint.as_deref(), Some([program, _, ..]) if program.is_empty()) {
        return Err(ValidationError::new(
            "Entrypoint",
            "",
            "the first element must name a program",
        ));
    }
    if let Some(check) = &config.healthcheck {
        check_health(check)?;
    }
    Ok(())
}

fn check_health(check: &HealthConfig) -> Result<(), ValidationError> {
    let durations = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    for (field, nanos) in durations {
        // Zero means that the field is not set.
        if nanos != 0 && nanos < HEALTH_DURATION_NANOS_MIN {
            let message = format!("{field} in Healthcheck cannot be less than 1ms: it is {nanos} nanoseconds");
            return Err(ValidationError::text(message));
        }
    }
    if check.retries < 0 {
        let message = format!("Retries in Healthcheck cannot be negative: it is {}", check.retries);
        return Err(ValidationError::text(message));
    }
    Ok(())
}

/// Checks the names and addresses that end up in the container's `/etc` files or in logs.
pub(super) fn check_names(config: &ContainerConfig, host: &HostConfig) -> Result<(), ValidationError> {
    reject_control_characters("Hostname", [&config.hostname])?;
    reject_control_characters("Domainname", [&config.domainname])?;
    reject_control_characters("HostConfig.GroupAdd", host.group_add.iter().flatten())?;
    reject_control_characters("HostConfig.Links", host.links.iter().flatten())?;
    reject_control_characters("HostConfig.DnsSearch", host.dns_search.iter().flatten())?;
    reject_control_characters("HostConfig.DnsOptions", host.dns_options.iter().flatten())?;
    reject_control_characters("HostConfig.LogConfig.Config", host.log_config.config.values())?;
    if config.hostname.len() > HOSTNAME_BYTES_MAX {
        let name = &config.hostname;
        return Err(ValidationError::text(format!(
            "hostname {name:?} is too long (maximum {HOSTNAME_BYTES_MAX} bytes)"
        )));
    }
    if host.annotations.contains_key("") {
        return Err(ValidationError::text(
            "invalid Annotations: the empty string is not permitted as an annotation key",
        ));
    }
    for server in host.dns.iter().flatten() {
        if server.parse::<IpAddr>().is_err() {
            return Err(ValidationError::new(
                "HostConfig.Dns",
                server.escape_debug(),
                "use an IP address",
            ));
        }
    }
    Ok(())
}

/// Refuses the runtime `nvidia` without a request for a GPU. NVIDIA's runtime would select GPUs by the container's
/// environment, and here the container would silently get none.
pub(super) fn check_runtime(host: &HostConfig) -> Result<(), ValidationError> {
    if host.runtime == "nvidia" && !host.device_requests.iter().flatten().any(may_select_nvidia_gpu) {
        return Err(ValidationError::text(
            "unknown or invalid runtime name: nvidia: it needs a request for a GPU, such as --gpus all",
        ));
    }
    Ok(())
}

fn may_select_nvidia_gpu(request: &DeviceRequest) -> bool {
    match request.driver.as_str() {
        "" | "nvidia" | "nvidia.cdi" => request.count != 0 || is_set(request.device_ids.as_deref()),
        "cdi" => request
            .device_ids
            .iter()
            .flatten()
            .any(|id| id.starts_with("nvidia.com/")),
        _ => false,
    }
}

/// Refuses the settings that need a network namespace of the container's own.
pub(super) fn check_network_mode(config: &ContainerConfig, host: &HostConfig) -> Result<(), ValidationError> {
    let conflict = match host.network_mode.as_str() {
        "container" | "container:" => {
            return Err(ValidationError::text(
                "invalid network mode: invalid container format container:<name|id>",
            ));
        }
        "host" if is_set(host.links.as_deref()) => {
            Some("host type networking can't be used with links. This would result in undefined behavior")
        }
        mode if mode.starts_with("container:") => conflict_with_container_mode(config, host),
        _ => None,
    };
    match conflict {
        Some(conflict) => Err(ValidationError::text(format!("conflicting options: {conflict}"))),
        None => Ok(()),
    }
}

/// Describes the first setting that rules out sharing another container's network namespace.
fn conflict_with_container_mode(config: &ContainerConfig, host: &HostConfig) -> Option<&'static str> {
    if !config.hostname.is_empty() {
        Some("hostname and the network mode")
    } else if is_set(host.links.as_deref()) {
        Some("container type network can't be used with links. This would result in undefined behavior")
    } else if is_set(host.dns.as_deref()) {
        Some("dns and the network mode")
    } else if is_set(host.extra_hosts.as_deref()) {
        Some("custom host-to-IP mapping and the network mode")
    } else if host.publish_all_ports || !host.port_bindings.is_empty() {
        Some("port publishing and the container type network mode")
    } else if !config.exposed_ports.is_empty() {
        Some("port exposing and the container type network mode")
    } else {
        None
    }
}

fn is_set(list: Option<&[String]>) -> bool {
    list.is_some_and(|list| !list.is_empty())
}

/// Refuses control characters, which would add lines to `/etc/hosts`, `resolv.conf` or a log.
pub(super) fn reject_control_characters<'a>(
    field: &str,
    values: impl IntoIterator<Item = &'a String>,
) -> Result<(), ValidationError> {
    match values.into_iter().find(|value| value.contains(char::is_control)) {
        Some(value) => Err(ValidationError::new(
            field,
            value.escape_debug(),
            "remove the control characters",
        )),
        None => Ok(()),
    }
}
