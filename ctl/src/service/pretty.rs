//! Formats a service for `inspect --pretty`.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use shoal_api::types::{MountType, PublishMode, Service, Ulimit, UpdateConfig, UpdateStatus};
use shoal_console::human;
use shoal_syntax::host_access::HostAccess;

use super::list::mode;
use crate::flags::duration::Nanoseconds;
use crate::output::port::{Mapping, Range, collapse_if_long, protocol};

/// Formats a service in Docker's layout. `networks` maps network IDs to names.
pub(super) fn pretty(service: &Service, networks: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _infallible = write_service(&mut text, service).and_then(|()| write_endpoint(&mut text, service, networks));
    text
}

fn write_service(out: &mut String, service: &Service) -> fmt::Result {
    let spec = &service.spec;
    writeln!(out, "\nID:\t\t{}", service.id)?;
    writeln!(out, "Name:\t\t{}", spec.name)?;
    write_pairs(out, "Labels:", &spec.labels)?;
    writeln!(out, "Service Mode:\t{}", human::capitalised(mode(&spec.mode)))?;
    if let Some(replicas) = spec.mode.replicated.as_ref().and_then(|mode| mode.replicas) {
        writeln!(out, " Replicas:\t{replicas}")?;
    }
    if let Some(job) = &spec.mode.replicated_job {
        writeln!(out, " Max Concurrent:\t{}", job.max_concurrent.unwrap_or(1))?;
        writeln!(out, " Total Completions:\t{}", job.total_completions.unwrap_or(1))?;
    }
    write_update_status(out, service.update_status.as_ref())?;
    let placement = spec.task_template.placement.clone().unwrap_or_default();
    writeln!(out, "Placement:")?;
    if !placement.constraints.is_empty() {
        writeln!(out, " Constraints:\t[{}]", placement.constraints.join(" "))?;
    }
    let spreads = placement
        .preferences
        .iter()
        .filter_map(|preference| preference.spread.as_ref());
    let spreads: Vec<String> = spreads
        .map(|spread| format!("spread={}", spread.spread_descriptor))
        .collect();
    if !spreads.is_empty() {
        writeln!(out, " Preferences:\t[{}]", spreads.join(" "))?;
    }
    if placement.max_replicas > 0 {
        writeln!(out, " Max Replicas Per Node:\t{}", placement.max_replicas)?;
    }
    write_update_config(out, "Update", spec.update_config.as_ref())?;
    write_update_config(out, "Rollback", spec.rollback_config.as_ref())?;
    write_container(out, service)?;
    write_files(out, service)?;
    write_health(out, service)?;
    write_kernel_settings(out, service)?;
    if let Some(driver) = &spec.task_template.log_driver {
        writeln!(out, "Log Driver:\n Name:\t\t{}", driver.name)?;
        write_pairs(out, " LogOpts:", &driver.options)?;
    }
    write_resources(out, service)
}

fn write_endpoint(out: &mut String, service: &Service, networks: &BTreeMap<String, String>) -> fmt::Result {
    let spec = &service.spec;
    let targets = spec.task_template.networks.iter().map(|network| &network.target);
    let names: Vec<&str> = targets
        .map(|target| networks.get(target).unwrap_or(target).as_str())
        .collect();
    if !names.is_empty() {
        writeln!(out, "Networks:\t{}", names.join(" "))?;
    }
    let endpoint = spec.endpoint_spec.clone().unwrap_or_default();
    writeln!(
        out,
        "Endpoint Mode:\t{}",
        format!("{:?}", endpoint.mode.unwrap_or_default()).to_lowercase()
    )?;
    if !service.endpoint.ports.is_empty() {
        writeln!(out, "Ports:")?;
    }
    let ports = service.endpoint.ports.iter().map(|port| {
        let publish_mode = if port.publish_mode == PublishMode::Host {
            "host"
        } else {
            "ingress"
        };
        Mapping {
            key: (protocol(port.protocol), publish_mode),
            target: port.target_port,
            published: port.published_port,
        }
    });
    for Range { key, target, published } in collapse_if_long(ports) {
        let (protocol, publish_mode) = key;
        writeln!(out, " PublishedPort = {published}")?;
        writeln!(out, "  Protocol = {protocol}")?;
        writeln!(out, "  TargetPort = {target}")?;
        writeln!(out, "  PublishMode = {publish_mode}")?;
    }
    Ok(())
}

fn write_update_status(out: &mut String, status: Option<&UpdateStatus>) -> fmt::Result {
    let Some(status) = status else { return Ok(()) };
    let Some(state) = status.state else { return Ok(()) };
    // Show the state by its name in the API, such as `rollback_started`.
    let state_json = serde_json::to_value(state).unwrap_or_default();
    let state = state_json.as_str().unwrap_or_default();
    writeln!(out, "UpdateStatus:\n State:\t\t{state}")?;
    if let Some(started) = status.started_at {
        writeln!(out, " Started:\t{started}")?;
    }
    if let Some(completed) = status.completed_at {
        writeln!(out, " Completed:\t{completed}")?;
    }
    writeln!(out, " Message:\t{}", status.message)
}

fn write_update_config(out: &mut String, operation: &str, config: Option<&UpdateConfig>) -> fmt::Result {
    let Some(config) = config else { return Ok(()) };
    writeln!(out, "{operation}Config:\n Parallelism:\t{}", config.parallelism)?;
    if config.delay != 0 {
        writeln!(out, " Delay:\t\t{}", Nanoseconds(config.delay))?;
    }
    writeln!(
        out,
        " On failure:\t{}",
        format!("{:?}", config.failure_action).to_lowercase()
    )?;
    if config.monitor != 0 {
        writeln!(out, " Monitoring Period: {}", Nanoseconds(config.monitor))?;
    }
    writeln!(out, " Max failure ratio: {}", config.max_failure_ratio)?;
    let start_first = config.order == shoal_api::types::UpdateOrder::StartFirst;
    let order = if start_first { "start-first" } else { "stop-first" };
    writeln!(out, " {:<18} {order}", format!("{operation} order:"))
}

fn write_container(out: &mut String, service: &Service) -> fmt::Result {
    let container = service.spec.task_template.container_spec.clone().unwrap_or_default();
    writeln!(out, "ContainerSpec:\n Image:\t\t{}", container.image)?;
    let lists = [
        ("Command", &container.command),
        ("Args", &container.args),
        ("Env", &container.env),
    ];
    for (title, words) in lists {
        if !words.is_empty() {
            writeln!(out, " {title}:\t\t{}", words.join(" "))?;
        }
    }
    let texts = [
        ("Dir", &container.dir),
        ("User", &container.user),
        ("Hostname", &container.hostname),
    ];
    for (title, text) in texts {
        if !text.is_empty() {
            writeln!(out, " {title}:\t\t{text}")?;
        }
    }
    if let Some(init) = container.init {
        writeln!(out, " Init:\t\t{init}")?;
    }
    write_host_access(out, &HostAccess::from_labels(&container.labels).unwrap_or_default())?;
    if !container.mounts.is_empty() {
        writeln!(out, "Mounts:")?;
    }
    for mount in &container.mounts {
        let kind = format!("{:?}", mount.kind.unwrap_or(MountType::Volume)).to_lowercase();
        writeln!(out, " Target:\t{}\n  Source:\t{}", mount.target, mount.source)?;
        writeln!(out, "  ReadOnly:\t{}\n  Type:\t\t{kind}", mount.read_only)?;
    }
    Ok(())
}

fn write_host_access(out: &mut String, access: &HostAccess) -> fmt::Result {
    if access.privileged {
        writeln!(out, " Privileged:\ttrue")?;
    }
    if let Some(bytes) = access.shm_size {
        writeln!(
            out,
            " Shm Size:\t{}",
            human::size_binary(i64::try_from(bytes).unwrap_or(i64::MAX))
        )?;
    }
    if !access.devices.is_empty() {
        writeln!(out, "Devices:")?;
    }
    access.devices.iter().try_for_each(|device| writeln!(out, " {device}"))
}

/// Writes the secrets and configs with their targets in the container.
fn write_files(out: &mut String, service: &Service) -> fmt::Result {
    let container = service.spec.task_template.container_spec.clone().unwrap_or_default();
    let secrets = container
        .secrets
        .into_iter()
        .map(|secret| (secret.file, secret.secret_name))
        .collect::<Vec<_>>();
    let configs = container
        .configs
        .into_iter()
        .map(|config| (config.file, config.config_name))
        .collect::<Vec<_>>();
    for (title, files) in [("Configs", configs), ("Secrets", secrets)] {
        if !files.is_empty() {
            writeln!(out, "{title}:")?;
        }
        for (file, name) in files {
            writeln!(out, " Target:\t{}\n  Source:\t{name}", file.unwrap_or_default().name)?;
        }
    }
    Ok(())
}

fn write_health(out: &mut String, service: &Service) -> fmt::Result {
    let container = service.spec.task_template.container_spec.as_ref();
    let Some(check) = container.and_then(|container| container.healthcheck.as_ref()) else {
        return Ok(());
    };
    writeln!(out, "Healthcheck:")?;
    if !check.test.is_empty() {
        writeln!(out, " Test:\t\t{}", check.test.join(" "))?;
    }
    let times = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("Start Period", check.start_period),
        ("Start Interval", check.start_interval),
    ];
    for (title, time) in times.into_iter().filter(|(_, time)| *time != 0) {
        writeln!(out, " {title}:\t{}", Nanoseconds(time))?;
    }
    if check.retries != 0 {
        writeln!(out, " Retries:\t{}", check.retries)?;
    }
    Ok(())
}

/// Writes the capabilities, sysctls and ulimits.
fn write_kernel_settings(out: &mut String, service: &Service) -> fmt::Result {
    let container = service.spec.task_template.container_spec.clone().unwrap_or_default();
    let add = container.capability_add;
    let drop = container.capability_drop;
    if !add.is_empty() || !drop.is_empty() {
        writeln!(out, "Capabilities:")?;
    }
    for (title, names) in [("Add", add), ("Drop", drop)] {
        if !names.is_empty() {
            writeln!(out, " {title}:\t\t{}", names.join(", "))?;
        }
    }
    write_pairs(out, "Sysctls:", &container.sysctls)?;
    let ulimit = |limit: Ulimit| (limit.name, format!("{}:{}", limit.soft, limit.hard));
    write_pairs(out, "Ulimits:", &container.ulimits.into_iter().map(ulimit).collect())
}

fn write_pairs(out: &mut String, title: &str, pairs: &BTreeMap<String, String>) -> fmt::Result {
    if !pairs.is_empty() {
        writeln!(out, "{title}")?;
    }
    pairs
        .iter()
        .try_for_each(|(key, value)| writeln!(out, " {key}={value}"))
}

fn write_resources(out: &mut String, service: &Service) -> fmt::Result {
    let resources = service.spec.task_template.resources.clone().unwrap_or_default();
    let reserved = resources.reservations.unwrap_or_default();
    let reserved = Amounts {
        nano_cpus: reserved.nano_cpus,
        memory_bytes: reserved.memory_bytes,
        pids: 0,
    };
    let limits = resources.limits.unwrap_or_default();
    let limits = Amounts {
        nano_cpus: limits.nano_cpus,
        memory_bytes: limits.memory_bytes,
        pids: limits.pids,
    };
    if reserved.sum() > 0 || limits.sum() > 0 {
        writeln!(out, "Resources:")?;
    }
    reserved.write(out, "Reservations")?;
    limits.write(out, "Limits")
}

/// A service's reservations or limits. Zero means none.
struct Amounts {
    nano_cpus: i64,
    memory_bytes: i64,
    pids: i64,
}

impl Amounts {
    /// Adds up amounts of different units, only to find out whether any of them is set.
    fn sum(&self) -> i64 {
        self.nano_cpus + self.memory_bytes + self.pids
    }

    fn write(&self, out: &mut String, title: &str) -> fmt::Result {
        if self.sum() == 0 {
            return Ok(());
        }
        writeln!(out, " {title}:")?;
        if self.nano_cpus > 0 {
            writeln!(out, "  CPU:\t\t{}", self.nano_cpus as f64 / 1e9)?;
        }
        if self.memory_bytes > 0 {
            writeln!(out, "  Memory:\t{}", human::size_binary(self.memory_bytes))?;
        }
        if self.pids > 0 {
            writeln!(out, "  PIDs:\t\t{}", self.pids)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_every_configured_field() {
        let service = json!({
            "ID": "abc",
            "Spec": {
                "Name": "web",
                "Labels": {"tier": "front"},
                "Mode": {"Replicated": {"Replicas": 2}},
                "TaskTemplate": {
                    "ContainerSpec": {
                        "Image": "web:1", "Env": ["A=b"],
                        "Labels": {"shoal.privileged": "true", "shoal.shm-size": "1g", "shoal.devices": "/dev/fuse,a.com/gpu=0"},
                        "Mounts": [{"Type": "bind", "Source": "/srv", "Target": "/data"}],
                        "Secrets": [{"SecretName": "key_v2", "SecretID": "s", "File": {"Name": "key"}}],
                        "Configs": [{"ConfigName": "site", "ConfigID": "c", "File": {"Name": "/etc/site"}}],
                        "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 5_000_000_000_i64, "Retries": 3},
                        "CapabilityAdd": ["CAP_NET_ADMIN"],
                        "Sysctls": {"net.ipv4.ip_forward": "1"},
                        "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
                    },
                    "Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.rack"}}]},
                    "Networks": [{"Target": "n1"}, {"Target": "n2"}],
                    "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
                },
                "EndpointSpec": {"Mode": "vip"},
                "UpdateConfig": {"Order": "start-first"},
                "RollbackConfig": {"Parallelism": 2},
            },
        });
        let service: Service = serde_json::from_value(service).unwrap();
        insta::assert_snapshot!(pretty(&service, &[("n1".to_owned(), "front".to_owned())].into()));
    }
}
