//! Checks the text fields of a container's configuration, and the combinations that its network mode rules out.

use std::net::IpAddr;

use shoal_api::types::{ContainerConfig, HealthConfig, HostConfig};

use super::validation::ValidationError;
use crate::limits::{HEALTH_DURATION_NANOS_MIN, HOSTNAME_BYTES_MAX};

/// Checks the fields that an image can have too.
pub(super) fn check_config(config: &ContainerConfig) -> Result<(), ValidationError> {
    reject_control_characters("User", [&config.user])?;
    if let Some(entry) = config
        .env
        .iter()
        .find(|entry| entry.is_empty() || entry.starts_with('='))
    {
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
    if matches!(config.entrypoint.as_deref(), Some([program, _, ..]) if program.is_empty()) {
        return Err(ValidationError::new(
            "Entrypoint",
            "",
            "the first element must name a program",
        ));
    }
    config.healthcheck.as_ref().map_or(Ok(()), check_health)
}

fn check_health(check: &HealthConfig) -> Result<(), ValidationError> {
    let durations = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    let message = match durations
        .into_iter()
        .find(|(_, nanos)| *nanos != 0 && *nanos < HEALTH_DURATION_NANOS_MIN)
    {
        Some((field, nanos)) => format!("{field} in Healthcheck cannot be less than 1ms: it is {nanos} nanoseconds"),
        None if check.retries < 0 => format!("Retries in Healthcheck cannot be negative: it is {}", check.retries),
        None => return Ok(()),
    };
    Err(ValidationError::text(message))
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
    match host
        .dns
        .iter()
        .flatten()
        .find(|server| server.parse::<IpAddr>().is_err())
    {
        Some(server) => Err(ValidationError::new(
            "HostConfig.Dns",
            server.escape_debug(),
            "use an IP address",
        )),
        None => Ok(()),
    }
}

/// Refuses the settings that need a network namespace of the container's own.
pub(super) fn check_network_mode(config: &ContainerConfig, host: &HostConfig) -> Result<(), ValidationError> {
    let is_set = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|list| !list.is_empty());
    let mode = host.network_mode.as_str();
    let conflict = match mode {
        "container" | "container:" => {
            return Err(ValidationError::text(
                "invalid network mode: invalid container format container:<name|id>",
            ));
        }
        "host" if is_set(&host.links) => {
            "host type networking can't be used with links. This would result in undefined behavior"
        }
        _ if !mode.starts_with("container:") => return Ok(()),
        _ if !config.hostname.is_empty() => "hostname and the network mode",
        _ if is_set(&host.links) => {
            "container type network can't be used with links. This would result in undefined behavior"
        }
        _ if is_set(&host.dns) => "dns and the network mode",
        _ if is_set(&host.extra_hosts) => "custom host-to-IP mapping and the network mode",
        _ if host.publish_all_ports || !host.port_bindings.is_empty() => {
            "port publishing and the container type network mode"
        }
        _ if !config.exposed_ports.is_empty() => "port exposing and the container type network mode",
        _ => return Ok(()),
    };
    Err(ValidationError::text(format!("conflicting options: {conflict}")))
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
