//! Converts this node's containers to the responses of container list and inspect.

use std::collections::BTreeMap;

use shoal_api::types::{
    self, ContainerHealth, ContainerInspect, ContainerNetworkSettings, ContainerState, ContainerSummary, Empty,
    EndpointSettings, HealthLogEntry, HostConfig, LogConfig, MountPoint, PortBinding, PortSummary, SummaryHostConfig,
    SummaryNetworkSettings,
};
use shoal_engine::{
    ContainerRecord, ContainerView, Health, HealthResult, HealthStatus, MASKED_PATHS, Owner, READONLY_PATHS, RunState,
    SHM_SIZE,
};
use shoal_network::ContainerInterface;
use shoal_proto::model::{PortProtocol, Timestamp};

use super::container::{api_health_check, api_ulimit};
use super::container_create::protocol_name;
use super::validation::timestamp;

/// Returns Docker's status for a container: created, running, exited or dead.
#[must_use]
pub fn container_status(run_state: &RunState) -> &'static str {
    match run_state {
        RunState::Created { .. } => "created",
        RunState::Running { .. } => "running",
        RunState::Exited(_) => "exited",
        RunState::Lost | RunState::Removed { .. } => "dead",
    }
}

/// Builds a container's entry for `docker ps`, with durations relative to `now`.
#[must_use]
pub fn container_summary(view: &ContainerView, health: &Health, now: Timestamp) -> ContainerSummary {
    let record = &view.record;
    ContainerSummary {
        id: record.id.clone(),
        names: vec![format!("/{}", record.name)],
        image: record.image.clone(),
        image_id: record.image_id.clone(),
        command: record.command.join(" "),
        created: record.created_at.0.div_euclid(1_000_000_000),
        ports: host_ports(view)
            .into_iter()
            .map(|port| PortSummary {
                ip: port.address,
                private_port: port.target,
                public_port: port.published,
                kind: protocol_name(port.protocol).to_owned(),
            })
            .collect(),
        labels: record.config.labels.clone().into_iter().collect(),
        state: container_status(&view.state).to_owned(),
        status: format!("{}{}", status_text(&view.state, now), health_text(&view.state, health)),
        host_config: SummaryHostConfig { network_mode: record.network.mode.clone() },
        network_settings: SummaryNetworkSettings { networks: networks(view) },
        mounts: mounts(record),
        ..ContainerSummary::default()
    }
}

/// Builds a container's inspect response.
#[must_use]
pub fn container_inspect(view: &ContainerView, execs: Vec<String>, health: Health) -> ContainerInspect {
    let record = &view.record;
    let mut command = record.command.iter().cloned();
    ContainerInspect {
        id: record.id.clone(),
        created: timestamp(record.created_at),
        path: command.next().unwrap_or_default(),
        args: command.collect(),
        state: ContainerState { health: api_health(health), ..state(&view.state) },
        image: record.image_id.clone(),
        log_path: record.log.path.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        name: format!("/{}", record.name),
        driver: "overlay2".to_owned(),
        platform: "linux".to_owned(),
        app_armor_profile: record.options.apparmor_profile.clone().unwrap_or_default(),
        exec_ids: (!execs.is_empty()).then_some(execs),
        host_config: host_config(view),
        mounts: mounts(record),
        config: config(record),
        network_settings: ContainerNetworkSettings {
            sandbox_id: record.id.clone(),
            sandbox_key: record.network.namespace.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            ip_address: networks(view).into_values().next().unwrap_or_default().ip_address,
            ports: api_ports(view),
            networks: networks(view),
            ..ContainerNetworkSettings::default()
        },
        ..ContainerInspect::default()
    }
}

/// Returns Docker's name for the health status.
#[must_use]
pub fn health_status(health: &Health) -> &'static str {
    match health.status {
        HealthStatus::None => "none",
        HealthStatus::Starting => "starting",
        HealthStatus::Healthy => "healthy",
        HealthStatus::Unhealthy => "unhealthy",
    }
}

/// Returns the health suffix of a running container's status text.
fn health_text(run_state: &RunState, health: &Health) -> &'static str {
    match health.status {
        HealthStatus::Starting if run_state.is_running() => " (health: starting)",
        HealthStatus::Healthy if run_state.is_running() => " (healthy)",
        HealthStatus::Unhealthy if run_state.is_running() => " (unhealthy)",
        _ => "",
    }
}

fn api_health(health: Health) -> Option<ContainerHealth> {
    if health.status == HealthStatus::None {
        return None;
    }
    let status = health_status(&health).to_owned();
    let entry = |result: HealthResult| HealthLogEntry {
        start: timestamp(result.start),
        end: timestamp(result.end),
        exit_code: i64::from(result.exit_code),
        output: result.output,
    };
    let log = health.log.into_iter().map(entry).collect();
    Some(ContainerHealth { status, failing_streak: i64::from(health.failing_streak), log })
}

fn state(run_state: &RunState) -> ContainerState {
    let state = ContainerState { status: container_status(run_state).to_owned(), ..ContainerState::default() };
    match run_state {
        RunState::Created { pid } => ContainerState { pid: i64::from(*pid), ..state },
        RunState::Running { pid, started_at } => {
            ContainerState { running: true, pid: i64::from(*pid), started_at: timestamp(*started_at), ..state }
        }
        RunState::Exited(exit) => ContainerState {
            oom_killed: exit.oom_killed,
            exit_code: i64::from(exit.code),
            error: exit.error.clone(),
            started_at: timestamp(exit.started_at),
            finished_at: timestamp(exit.finished_at),
            ..state
        },
        RunState::Lost | RunState::Removed { .. } => ContainerState { dead: true, ..state },
    }
}

fn config(record: &ContainerRecord) -> types::ContainerConfig {
    let keys = |names: &[String]| names.iter().map(|name| (name.clone(), Empty {})).collect();
    let merged = &record.config;
    types::ContainerConfig {
        hostname: record.hostname.clone(),
        user: merged.user.clone(),
        exposed_ports: keys(&merged.exposed_ports),
        tty: record.tty,
        open_stdin: record.open_stdin,
        env: merged.env.clone(),
        cmd: merged.cmd.clone(),
        image: record.image.clone(),
        volumes: (!merged.volumes.is_empty()).then(|| keys(&merged.volumes)),
        working_dir: merged.working_dir.clone(),
        entrypoint: merged.entrypoint.clone(),
        labels: merged.labels.clone().into_iter().collect(),
        healthcheck: record.options.health_check.clone().map(api_health_check),
        stop_signal: merged.stop_signal.clone(),
        stop_timeout: i64::try_from(record.stop_timeout_s).ok(),
        ..types::ContainerConfig::default()
    }
}

fn host_config(view: &ContainerView) -> HostConfig {
    let record = &view.record;
    let options = &record.options;
    let (limits, reservations) = (record.resources.limits, record.resources.reservations);
    let listed = |names: &[String]| (!names.is_empty()).then(|| names.to_vec());
    let paths = |paths: &[&str]| Some(paths.iter().map(|path| (*path).to_owned()).collect());
    HostConfig {
        log_config: LogConfig {
            kind: record.log.driver.clone(),
            config: record.log.options.clone().into_iter().collect(),
        },
        network_mode: record.network.mode.clone(),
        cap_add: listed(&record.capabilities.0),
        cap_drop: listed(&record.capabilities.1),
        cgroup_ns_mode: "private".to_owned(),
        ipc_mode: "private".to_owned(),
        readonly_rootfs: record.read_only,
        runtime: "shoal".to_owned(),
        memory: limits.memory_bytes,
        memory_reservation: reservations.memory_bytes,
        memory_swap: match record.resources.swap_bytes {
            None => 0,
            Some(-1) => -1,
            Some(swap) => limits.memory_bytes.saturating_add(swap),
        },
        memory_swappiness: record.resources.memory_swappiness,
        shm_size: SHM_SIZE.cast_signed(),
        masked_paths: paths(MASKED_PATHS),
        readonly_paths: paths(READONLY_PATHS),
        nano_cpus: limits.nano_cpus,
        pids_limit: (limits.pids != 0).then_some(limits.pids),
        init: record.init.then_some(true),
        port_bindings: api_ports(view).into_iter().filter_map(|(port, at)| Some((port, at?))).collect(),
        dns: options.dns.nameservers.clone(),
        dns_search: options.dns.search.clone(),
        dns_options: options.dns.options.clone(),
        extra_hosts: listed(&options.hosts.iter().flat_map(|line| extra_hosts(line)).collect::<Vec<_>>()),
        group_add: listed(&options.groups),
        oom_score_adj: i64::from(options.oom_score_adj),
        sysctls: options.sysctls.clone().into_iter().collect(),
        ulimits: (!options.ulimits.is_empty()).then(|| options.ulimits.iter().cloned().map(api_ulimit).collect()),
        ..HostConfig::default()
    }
}

/// Returns `NAME:ADDRESS` for each name in a line of /etc/hosts.
fn extra_hosts(line: &str) -> impl Iterator<Item = String> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    words.map(move |name| format!("{name}:{address}"))
}

fn mounts(record: &ContainerRecord) -> Vec<MountPoint> {
    let convert = |mount: &shoal_engine::MountPoint| MountPoint {
        kind: mount.kind.clone(),
        name: mount.name.clone().unwrap_or_default(),
        source: mount.source.display().to_string(),
        destination: mount.target.clone(),
        driver: if mount.kind == "volume" { "local".to_owned() } else { String::new() },
        read_write: mount.writable,
        propagation: mount.propagation.clone(),
        ..MountPoint::default()
    };
    record.mounts.iter().map(convert).collect()
}

/// A host port that is forwarded to a container.
struct HostPort {
    address: String,
    protocol: PortProtocol,
    published: u16,
    target: u16,
}

/// Returns a container's published ports. A standalone container has them only while it is running.
fn host_ports(view: &ContainerView) -> Vec<HostPort> {
    let network = &view.record.network;
    let tasks = network.ports.iter().map(|port| HostPort {
        address: "0.0.0.0".to_owned(),
        protocol: port.protocol,
        published: port.published_port,
        target: port.target_port,
    });
    let standalone = network.bindings.iter().filter(|_| view.state.is_running()).map(|port| HostPort {
        address: port.host_ip.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string()),
        protocol: port.protocol,
        published: port.published,
        target: port.target,
    });
    tasks.chain(standalone).collect()
}

fn api_ports(view: &ContainerView) -> BTreeMap<String, Option<Vec<PortBinding>>> {
    let mut ports: BTreeMap<String, Option<Vec<PortBinding>>> = BTreeMap::new();
    if view.record.owner != Owner::Client && view.state.is_running() {
        ports.extend(view.record.config.exposed_ports.iter().map(|port| (port.clone(), None)));
    }
    for port in host_ports(view) {
        let binding = PortBinding { host_ip: port.address, host_port: port.published.to_string() };
        let key = format!("{}/{}", port.target, protocol_name(port.protocol));
        ports.entry(key).or_default().get_or_insert_default().push(binding);
    }
    ports
}

/// Returns a container's endpoints by network name. For a task, the bridge is listed only if it is the task's sole
/// network; otherwise it only provides egress. A standalone container has addresses only while it is running.
fn networks(view: &ContainerView) -> BTreeMap<String, EndpointSettings> {
    let record = &view.record;
    let all = &record.network.interfaces;
    if all.is_empty() {
        let mode = if record.network.mode == "default" { "bridge" } else { &record.network.mode };
        return [(mode.to_owned(), EndpointSettings::default())].into();
    }
    let is_standalone = record.owner != Owner::Client;
    let is_bridge = |interface: &&ContainerInterface| interface.network == "bridge";
    let listed = all.iter().filter(|interface| is_standalone || all.len() == 1 || !is_bridge(interface));
    let settings = |interface: &ContainerInterface| {
        let names = EndpointSettings {
            network_id: interface.network.clone(),
            aliases: (!interface.aliases.is_empty()).then(|| interface.aliases.clone()),
            ..EndpointSettings::default()
        };
        if is_standalone && !view.state.is_running() {
            return names;
        }
        let [ipv4, ipv6] = [true, false].map(|ipv4| interface.address_in(ipv4));
        EndpointSettings {
            endpoint_id: record.id.clone(),
            gateway: interface.gateway_in(true).map(|gateway| gateway.to_string()).unwrap_or_default(),
            ipv6_gateway: interface.gateway_in(false).map(|gateway| gateway.to_string()).unwrap_or_default(),
            ip_address: ipv4.map(|cidr| cidr.address.to_string()).unwrap_or_default(),
            ip_prefix_len: ipv4.map_or(0, |cidr| cidr.prefix),
            global_ipv6_address: ipv6.map(|cidr| cidr.address.to_string()).unwrap_or_default(),
            global_ipv6_prefix_len: ipv6.map_or(0, |cidr| cidr.prefix),
            mac_address: interface.mac().to_string(),
            ..names
        }
    };
    listed.map(|interface| (interface.name.clone(), settings(interface))).collect()
}

/// Returns whether a container is on the network with this name or ID.
#[must_use]
pub fn is_on_network(view: &ContainerView, network: &str) -> bool {
    networks(view).iter().any(|(name, settings)| name == network || settings.network_id == network)
}

/// Returns Docker's status text, such as `Up 5 minutes` or `Exited (0) 2 hours ago`.
fn status_text(run_state: &RunState, now: Timestamp) -> String {
    match run_state {
        RunState::Created { .. } => "Created".to_owned(),
        RunState::Running { started_at, .. } => format!("Up {}", human_duration(now, *started_at)),
        RunState::Exited(exit) => format!("Exited ({}) {} ago", exit.code, human_duration(now, exit.finished_at)),
        RunState::Lost | RunState::Removed { .. } => "Dead".to_owned(),
    }
}

/// Formats a duration the way Docker does.
fn human_duration(now: Timestamp, then: Timestamp) -> String {
    let seconds = now.since(then).as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..=59 => format!("{seconds} seconds"),
        60..=119 => "About a minute".to_owned(),
        _ if minutes < 60 => format!("{minutes} minutes"),
        _ if hours < 2 => "About an hour".to_owned(),
        _ if hours < 48 => format!("{hours} hours"),
        _ if days < 14 => format!("{days} days"),
        _ if days < 60 => format!("{} weeks", days / 7),
        _ if days < 730 => format!("{} months", days / 30),
        _ => format!("{} years", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_docker() {
        let ago = |seconds: i64| human_duration(Timestamp(seconds * 1_000_000_000), Timestamp(0));
        assert_eq!(ago(0), "Less than a second");
        assert_eq!(ago(59), "59 seconds");
        assert_eq!(ago(61), "About a minute");
        assert_eq!(ago(300), "5 minutes");
        assert_eq!(ago(3700), "About an hour");
        assert_eq!(ago(86_400 * 3), "3 days");
        assert_eq!(ago(86_400 * 20), "2 weeks");
    }
}
