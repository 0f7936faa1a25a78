//! Converts this node's containers to the responses of container list and inspect.

use std::collections::BTreeMap;
use std::fmt;

use shoal_api::types::{
    self, ContainerInspect, ContainerNetworkSettings, ContainerSummary, Empty, EndpointSettings, HealthConfig,
    HostConfig, LogConfig, MountPoint, PortBinding, PortSummary, SummaryHostConfig, SummaryNetworkSettings,
};
use shoal_engine::{ContainerRecord, ContainerSpec, ContainerView, Health, MASKED_PATHS, READONLY_PATHS, SHM_SIZE};
use shoal_image::Healthcheck;
use shoal_network::AttachmentNetwork;
use shoal_proto::model::Timestamp;

use super::container::api_ulimit;
use super::container_isolation::{api_device, api_device_request};
use super::container_mounts::{bind_parts, clean_path};
use super::container_ports::{active_bindings, api_ports};
use super::container_resources::show_resources;
use super::container_state::{api_state, container_status, health_status, status_text};
use super::endpoint::api_endpoints;
use super::standalone_inspect::add_standalone_spec;
use super::validation::timestamp;

/// The inputs of a container's list entry and inspect output.
pub struct ContainerFacts<'a> {
    pub view: &'a ContainerView,
    /// `None` for a task's container.
    pub spec: Option<&'a ContainerSpec>,
    pub health: Health,
    /// Returns the name of a network, if this host knows it.
    pub network_name: &'a dyn Fn(AttachmentNetwork) -> Option<String>,
}

impl fmt::Debug for ContainerFacts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ContainerFacts")
            .field("view", &self.view)
            .finish_non_exhaustive()
    }
}

/// Builds a container's entry for `docker ps`, with durations relative to `now`.
#[must_use]
pub fn container_summary(facts: &ContainerFacts<'_>, now: Timestamp) -> ContainerSummary {
    let view = facts.view;
    let record = &facts.view.record;
    // The list leaves out these details of each endpoint, which only inspect shows.
    let mut networks = api_endpoints(view, facts.spec, facts.network_name);
    for endpoint in networks.values_mut() {
        endpoint.links = None;
        endpoint.aliases = None;
        endpoint.driver_opts = None;
        endpoint.dns_names = None;
    }
    ContainerSummary {
        id: record.id.clone(),
        names: vec![format!("/{}", record.name)],
        image: record.image.clone(),
        image_id: record.image_id.clone(),
        command: command_line(&record.command),
        created: record.created_at.0.div_euclid(1_000_000_000),
        ports: api_ports(view)
            .into_iter()
            .flat_map(|(port, bindings)| port_summaries(&port, bindings))
            .collect(),
        labels: record.config.labels.clone(),
        state: container_status(view).to_owned(),
        status: status_text(view, &facts.health, now),
        host_config: SummaryHostConfig {
            network_mode: network_mode(&record.network.mode, facts.spec),
            annotations: facts.spec.map(|spec| spec.annotations.clone()).unwrap_or_default(),
        },
        health: Some(types::HealthSummary {
            status: health_status(&facts.health).to_owned(),
            failing_streak: i64::from(facts.health.failing_streak),
        }),
        network_settings: SummaryNetworkSettings { networks },
        mounts: mounts(record, facts.spec),
        ..ContainerSummary::default()
    }
}

/// Joins a command's words as `docker ps` shows them: an argument that contains a space is put in single quotes.
fn command_line(command: &[String]) -> String {
    let mut words = Vec::with_capacity(command.len());
    for (index, word) in command.iter().enumerate() {
        let is_argument = index > 0;
        if is_argument && word.contains(' ') {
            words.push(format!("'{word}'"));
        } else {
            words.push(word.clone());
        }
    }
    words.join(" ")
}

/// Returns an entry for each binding of `port`, or one without a public port if it has none.
fn port_summaries(port: &str, bindings: Option<Vec<PortBinding>>) -> Vec<PortSummary> {
    let (number, protocol) = port.split_once('/').unwrap_or_default();
    // An image's exposed ports are not validated, so skip one that is not a number.
    let Ok(private_port) = number.parse() else {
        return Vec::new();
    };
    let summary = |binding: PortBinding| PortSummary {
        ip: binding.host_ip,
        private_port,
        public_port: binding.host_port.parse().unwrap_or_default(),
        kind: protocol.to_owned(),
    };
    bindings
        .unwrap_or_else(|| vec![PortBinding::default()])
        .into_iter()
        .map(summary)
        .collect()
}

/// Builds a container's inspect response, except for its exec IDs, links and paths on the host.
#[must_use]
pub fn container_inspect(facts: ContainerFacts<'_>) -> ContainerInspect {
    let view = facts.view;
    let record = &facts.view.record;
    let mut command = record.command.iter().cloned();
    let mut inspect = ContainerInspect {
        id: record.id.clone(),
        created: timestamp(record.created_at),
        path: command.next().unwrap_or_default(),
        args: command.collect(),
        state: api_state(view, facts.health),
        image: record.image_id.clone(),
        log_path: record
            .log
            .path
            .as_ref()
            .map(|path| path.display().to_string())
            .unwrap_or_default(),
        name: format!("/{}", record.name),
        restart_count: i64::from(view.restart_count),
        driver: "overlay2".to_owned(),
        platform: "linux".to_owned(),
        app_armor_profile: record.options.apparmor_profile.clone().unwrap_or_default(),
        host_config: host_config(view, facts.spec),
        mounts: mounts(record, facts.spec),
        config: config(record),
        network_settings: network_settings(view, api_endpoints(view, facts.spec, facts.network_name)),
        ..ContainerInspect::default()
    };
    if let Some(spec) = facts.spec {
        add_standalone_spec(&mut inspect, spec);
    }
    inspect
}

fn network_settings(view: &ContainerView, networks: BTreeMap<String, EndpointSettings>) -> ContainerNetworkSettings {
    let bridge = networks.get("bridge").cloned().unwrap_or_default();
    // Unlike Docker, this also shows the address of a container that is not on the default bridge.
    let primary = networks.get("bridge").or(networks.values().next());
    let namespace = view.record.network.namespace.as_ref();
    ContainerNetworkSettings {
        sandbox_id: view.record.id.clone(),
        sandbox_key: namespace.map(|path| path.display().to_string()).unwrap_or_default(),
        bridge: String::new(),
        endpoint_id: bridge.endpoint_id,
        gateway: bridge.gateway,
        ip_address: primary.map(|endpoint| endpoint.ip_address.clone()).unwrap_or_default(),
        ip_prefix_len: bridge.ip_prefix_len,
        ipv6_gateway: bridge.ipv6_gateway,
        global_ipv6_address: bridge.global_ipv6_address,
        global_ipv6_prefix_len: bridge.global_ipv6_prefix_len,
        mac_address: bridge.mac_address,
        ports: api_ports(view),
        networks,
    }
}

fn config(record: &ContainerRecord) -> types::ContainerConfig {
    let keys = |names: &[String]| names.iter().map(|name| (name.clone(), Empty {})).collect();
    // The image's configuration, with the container's own settings applied.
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
        working_dir: clean_path(&merged.working_dir),
        entrypoint: merged.entrypoint.clone(),
        labels: merged.labels.clone(),
        healthcheck: merged.healthcheck.clone().map(health_config),
        stop_signal: merged.stop_signal.clone(),
        stop_timeout: i64::try_from(record.stop_timeout_s).ok(),
        ..types::ContainerConfig::default()
    }
}

/// Converts the health check of an image, or of a container after merging it with the image's.
#[must_use]
pub fn health_config(check: Healthcheck) -> HealthConfig {
    let Healthcheck {
        test,
        interval,
        timeout,
        start_period,
        start_interval,
        retries,
    } = check;
    HealthConfig {
        test,
        interval,
        timeout,
        start_period,
        start_interval,
        retries,
    }
}

/// Returns the part of `HostConfig` that the record holds, which is all that a task's container has.
fn host_config(view: &ContainerView, spec: Option<&ContainerSpec>) -> HostConfig {
    fn non_empty_list<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
        Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
    }
    let record = &view.record;
    let options = record.options.clone();
    // A privileged container has no masked or read-only paths.
    let unless_privileged =
        |paths: &[&str]| (!options.privileged).then(|| paths.iter().map(|path| (*path).to_owned()).collect());
    let (cap_add, cap_drop) = record.capabilities.clone();
    let cgroup_ns_mode = if options.host_cgroup_namespace {
        "host"
    } else {
        "private"
    };
    let mut host = HostConfig {
        log_config: LogConfig {
            kind: record.log.driver.clone(),
            config: record.log.options.clone(),
        },
        network_mode: network_mode(&record.network.mode, spec),
        restart_policy: types::RestartPolicyConfig {
            name: "no".to_owned(),
            maximum_retry_count: 0,
        },
        cap_add: non_empty_list(cap_add),
        cap_drop: non_empty_list(cap_drop),
        cgroup_ns_mode: cgroup_ns_mode.to_owned(),
        ipc_mode: if options.shareable_ipc { "shareable" } else { "private" }.to_owned(),
        privileged: options.privileged,
        readonly_rootfs: record.read_only,
        // Tools copy this into commands and Compose files, which must also work on Docker.
        runtime: "runc".to_owned(),
        shm_size: options.shm_size.unwrap_or(SHM_SIZE).cast_signed(),
        masked_paths: unless_privileged(MASKED_PATHS),
        readonly_paths: unless_privileged(READONLY_PATHS),
        devices: non_empty_list(options.devices.into_iter().map(api_device)),
        device_cgroup_rules: non_empty_list(options.device_cgroup_rules),
        device_requests: non_empty_list(options.device_requests.into_iter().map(api_device_request)),
        oom_kill_disable: Some(false),
        init: record.init.then_some(true),
        port_bindings: active_bindings(view),
        dns: Some(options.dns.nameservers),
        dns_search: Some(options.dns.search),
        dns_options: Some(options.dns.options),
        extra_hosts: non_empty_list(options.hosts.iter().flat_map(|line| extra_hosts(line))),
        group_add: non_empty_list(options.groups),
        oom_score_adj: i64::from(options.oom_score_adj),
        sysctls: options.sysctls,
        ulimits: non_empty_list(options.ulimits.into_iter().map(api_ulimit)),
        ..HostConfig::default()
    };
    show_resources(&mut host, &record.resources);
    host
}

/// Shows the mode `default` as `bridge`, as Docker does. It stays `default` for a container that is not on that network,
/// because a copy that is created from the output would join it.
fn network_mode(mode: &str, spec: Option<&ContainerSpec>) -> String {
    let mut endpoints = spec.iter().flat_map(|spec| &spec.networks);
    if mode == "default" && endpoints.any(|endpoint| endpoint.network == AttachmentNetwork::Bridge) {
        "bridge".to_owned()
    } else {
        mode.to_owned()
    }
}

/// Returns `NAME:ADDRESS` for each name in a line of /etc/hosts.
fn extra_hosts(line: &str) -> impl Iterator<Item = String> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    words.map(move |name| format!("{name}:{address}"))
}

fn mounts(record: &ContainerRecord, spec: Option<&ContainerSpec>) -> Vec<MountPoint> {
    let convert = |mount: &shoal_engine::MountPoint| {
        let destination = clean_path(&mount.target);
        let is_volume = mount.kind == "volume";
        let driver = if is_volume && mount.driver.is_empty() {
            "local"
        } else {
            &mount.driver
        };
        MountPoint {
            kind: mount.kind.clone(),
            name: mount.name.clone().unwrap_or_default(),
            source: mount.source.display().to_string(),
            driver: driver.to_owned(),
            mode: mount_mode(&destination, is_volume, record, spec),
            destination,
            read_write: mount.writable,
            propagation: mount.propagation.clone(),
        }
    };
    let points = record.mounts.iter().map(convert);
    points.filter(|point| !is_from_tmpfs_option(point, spec)).collect()
}

/// Returns whether a mount is an entry of `HostConfig.Tmpfs`, which Docker leaves out of `Mounts`.
fn is_from_tmpfs_option(point: &MountPoint, spec: Option<&ContainerSpec>) -> bool {
    let mut targets = spec.iter().flat_map(|spec| spec.tmpfs.keys());
    point.kind == "tmpfs" && targets.any(|target| clean_path(target) == point.destination)
}

/// Returns the `Mode` of the mount at `target`, which is the options of its entry in `Binds`, such as `ro`. Without
/// options, Docker shows `z` for a volume, but nothing for one that exists only because `Config.Volumes` declares it.
fn mount_mode(target: &str, is_volume: bool, record: &ContainerRecord, spec: Option<&ContainerSpec>) -> String {
    let mut binds = spec
        .iter()
        .flat_map(|spec| &spec.binds)
        .filter_map(|text| bind_parts(text));
    let mut declared_volumes = record
        .config
        .volumes
        .iter()
        .chain(spec.iter().flat_map(|spec| &spec.volumes));
    let bind = binds.find(|(_source, path, _options)| clean_path(path) == target);
    if let Some((_source, _target, options)) = bind
        && !options.is_empty()
    {
        return options.to_owned();
    }
    let is_only_declared = bind.is_none() && declared_volumes.any(|path| clean_path(path) == target);
    if is_volume && !is_only_declared {
        "z".to_owned()
    } else {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::super::endpoint::standalone_endpoint_spec;
    use super::*;

    #[test]
    fn the_default_mode_is_shown_as_bridge_only_on_that_network() {
        let mut spec = ContainerSpec::default();
        assert_eq!(network_mode("default", None), "default");
        assert_eq!(network_mode("default", Some(&spec)), "default");
        let endpoint = standalone_endpoint_spec(AttachmentNetwork::Bridge, &EndpointSettings::default());
        spec.networks.push(endpoint.unwrap());
        assert_eq!(network_mode("default", Some(&spec)), "bridge");
        assert_eq!(network_mode("front", Some(&spec)), "front");
    }
}
