//! Generates random client requests. Every service can either converge on the simulated hosts, or has a limit that the
//! checkers can compute.
//!
//! The argument of `rng.chance` is a probability per mille.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::model::{
    AT_MOST_ONE, EndpointMode, EndpointSpec, FailureAction, FileTarget, HealthCheck, Labels, NetworkAttachmentSpec,
    Placement, PortConfig, PortProtocol, PublishMode, REBALANCE, RESCHEDULE_AFTER, ROUTE, ResourceReservations,
    Resources, RestartPolicy, SCHEDULE, SCHEDULE_CONCURRENCY, SCHEDULE_MISSED, SecretDriver, SecretOrConfigId,
    SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigSpec, SecretOrConfigTarget, ServiceMode, ServiceSpec, Task,
    TaskSpec, UpdateConfig, UpdateOrder,
};

use crate::fault_test::Theme;
use crate::limits::{REPLICAS, SLOW_START};
use crate::rng::SimRng;

/// Returns a random replica count.
pub(super) fn replicas(rng: &mut SimRng) -> u64 {
    rng.number(0..REPLICAS + 1)
}

/// Sets the task's image to a version from 0 to 7, which determines its behaviour:
///
/// - 6 and 7 fail occasionally, like bad releases, if the service has a fixed restart delay.
/// - 0, 3 and 6 have a health check. 2 and 5 have only a start period.
/// - Odd versions are pinned by digest.
pub(super) fn set_image(task: &mut TaskSpec, version: u64) {
    let is_shaky = version >= 6 && task.restart.delay.is_some();
    let name = if is_shaky { SHAKY } else { "registry.example/web" };
    let pin = if version.is_multiple_of(2) {
        String::new()
    } else {
        format!("@sha256:{version:064x}")
    };
    task.container.image = format!("{name}:{version}{pin}");
    task.container.health_check = match version % 3 {
        0 => Some(HealthCheck {
            test: vec!["CMD".to_owned(), "/healthy".to_owned()],
            ..HealthCheck::default()
        }),
        // A start period without a command: see `listen_delay`.
        2 => Some(HealthCheck {
            start_period: SLOW_START / 2,
            ..HealthCheck::default()
        }),
        _ => None,
    };
}

/// Returns how long after its start a task listens on its route's port. In the image versions that have a start period,
/// one routed task in four takes longer than that period, which is too slow for an update.
pub(crate) fn listen_delay(task: &Task) -> Duration {
    let has_period = task
        .spec
        .container
        .health_check
        .as_ref()
        .is_some_and(|check| !check.start_period.is_zero());
    let is_slow = has_period && task.service_labels.contains_key(ROUTE) && task.id.bits().is_multiple_of(4);
    if is_slow { SLOW_START } else { Duration::ZERO }
}

/// Moves a service's route, if it has one, to the other port on which its tasks listen.
pub(super) fn toggle_route(spec: &mut ServiceSpec) {
    if let Some(route) = spec.labels.get_mut(ROUTE) {
        *route = format!("http://{}:{}", spec.name, if route.ends_with(":80") { 81 } else { 80 });
    }
}

/// Returns whether the task exits soon on its own.
pub(crate) fn exits_soon(task: &Task) -> bool {
    let image = &task.spec.container.image;
    image == FLAKY || (image.starts_with(SHAKY) && task.id.bits().is_multiple_of(3))
}

/// Returns the name of a network, which may or may not exist.
pub(super) fn network(rng: &mut SimRng) -> String {
    format!("net{}", rng.number(0..3))
}

/// Returns an attachment spec for a network.
pub(super) fn on_network(target: String) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target,
        aliases: vec!["alias".to_owned()],
        driver_options: Default::default(),
    }
}

/// Returns the kind and name of one of a client's secrets or configs, which may or may not exist.
pub(super) fn secret_or_config(rng: &mut SimRng, client: usize) -> (SecretOrConfigKind, String) {
    let kind = if rng.chance(500) {
        SecretOrConfigKind::Secret
    } else {
        SecretOrConfigKind::Config
    };
    (kind, format!("c{client}-p{}", rng.number(0..3)))
}

/// Returns whether the object with this name is backed by a secret driver.
pub(crate) fn is_driver_backed(kind: SecretOrConfigKind, name: &str) -> bool {
    kind == SecretOrConfigKind::Secret && name.ends_with('2')
}

/// Returns the spec of a secret or config.
pub(super) fn secret_or_config_spec(kind: SecretOrConfigKind, name: String) -> SecretOrConfigSpec {
    if is_driver_backed(kind, &name) {
        let driver = Some(SecretDriver {
            name: "vault".to_owned(),
            ..SecretDriver::default()
        });
        return SecretOrConfigSpec {
            name,
            driver,
            ..SecretOrConfigSpec::default()
        };
    }
    SecretOrConfigSpec {
        data: name.clone().into_bytes().into(),
        name,
        ..SecretOrConfigSpec::default()
    }
}

/// Returns a reference that mounts a secret or config as a file.
pub(super) fn reference(kind: SecretOrConfigKind, id: SecretOrConfigId, name: String) -> SecretOrConfigRef {
    let file = FileTarget {
        name: name.clone(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    };
    SecretOrConfigRef {
        kind,
        id,
        name,
        target: SecretOrConfigTarget::File(file),
    }
}

fn service_mode(rng: &mut SimRng, theme: Theme) -> ServiceMode {
    let roll = rng.number(0..100);
    // `service` makes every service with one replica an at-most-one service, which needs a lease.
    if theme.leased && rng.chance(500) {
        return ServiceMode::Replicated { replicas: 1 };
    }
    match roll {
        0..16 => job(rng),
        16..30 => ServiceMode::Global,
        30..42 => ServiceMode::Replicated { replicas: 1 },
        _ => ServiceMode::Replicated {
            replicas: replicas(rng),
        },
    }
}

/// Returns a random service spec for a client.
pub(super) fn service(rng: &mut SimRng, name: String, client: usize, theme: Theme) -> ServiceSpec {
    let mode = service_mode(rng, theme);
    let is_at_most_one = mode == ServiceMode::Replicated { replicas: 1 };
    // In crowded runs, scarce resources are requested more often.
    let scarce_per_mille = if theme.crowded { 250 } else { 100 };
    let networking_roll = rng.number(0..100);
    let on_host_network = networking_roll < 8;
    let ports = match networking_roll {
        8..40 => vec![port(rng, PublishMode::Ingress, client)],
        40..52 => vec![port(rng, PublishMode::Host, client)],
        _ => Vec::new(),
    };
    let host_port = ports.iter().any(|port| port.mode == PublishMode::Host);
    let max_replicas = if matches!(mode, ServiceMode::Replicated { .. }) && rng.chance(scarce_per_mille) {
        rng.number(1..4)
    } else {
        0
    };
    // Start-first updates need spare capacity, which these limits may not leave.
    let tight = host_port || max_replicas > 0 || is_at_most_one;
    let networks = if on_host_network {
        vec![on_network("host".to_owned())]
    } else {
        overlay_attachments(rng)
    };
    let is_published = ports.iter().any(|port| port.mode == PublishMode::Ingress);
    let endpoint_mode = if !is_published && rng.chance(200) {
        EndpointMode::DnsRoundRobin
    } else {
        EndpointMode::Vip
    };
    // Only a service with limited restart attempts may be flaky, or it would never converge. 0 means no limit.
    let max_attempts = if !mode.is_job() && rng.chance(150) {
        rng.number(1..3)
    } else {
        0
    };
    // Frequent runs on every host would dominate the simulation.
    let in_rack = mode == ServiceMode::GlobalJob || (theme.crowded && rng.chance(600));
    let is_flaky = max_attempts > 0 && rng.chance(600);
    let mut task = TaskSpec {
        resources: resources(rng, scarce_per_mille),
        restart: RestartPolicy {
            delay: restart_delay(rng),
            max_attempts,
            ..RestartPolicy::default()
        },
        placement: Placement {
            constraints: constraints(rng, in_rack),
            max_replicas,
            ..Placement::default()
        },
        networks,
        ..TaskSpec::default()
    };
    set_image(&mut task, rng.number(0..6));
    if is_flaky {
        task.container.image = FLAKY.to_owned();
    }
    let mut labels = if mode.is_job() {
        schedule(rng)
    } else if is_at_most_one {
        [(AT_MOST_ONE.to_owned(), "true".to_owned())].into()
    } else {
        labels(rng, &mode)
    };
    if !mode.is_job() && !on_host_network && rng.chance(200) {
        labels.insert(ROUTE.to_owned(), format!("http://{name}:80"));
    }
    ServiceSpec {
        name,
        labels,
        task,
        mode,
        update: update(rng, tight),
        rollback: update(rng, tight),
        endpoint: EndpointSpec {
            ports,
            mode: endpoint_mode,
        },
        ..ServiceSpec::default()
    }
}

/// Returns attachments to at most two different networks.
fn overlay_attachments(rng: &mut SimRng) -> Vec<NetworkAttachmentSpec> {
    if !rng.chance(400) {
        return Vec::new();
    }
    let first = network(rng);
    let second = network(rng);
    if second != first && rng.chance(300) {
        vec![on_network(first), on_network(second)]
    } else {
        vec![on_network(first)]
    }
}

/// Publishes a dynamic port if there is none, and otherwise removes all ports.
pub(super) fn toggle_ports(ports: &mut Vec<PortConfig>) {
    if !ports.is_empty() {
        ports.clear();
        return;
    }
    let protocol = PortProtocol::Tcp;
    let mode = PublishMode::Ingress;
    ports.push(PortConfig {
        name: String::new(),
        protocol,
        target_port: 80,
        published_port: 0,
        mode,
        host_address: None,
    });
}

/// Picks from few port numbers so that clients conflict. A port that another service has is rejected.
fn port(rng: &mut SimRng, mode: PublishMode, client: usize) -> PortConfig {
    let published_port = match mode {
        PublishMode::Ingress if rng.chance(300) => 0,
        // A port in the dynamic range.
        PublishMode::Ingress if rng.chance(300) => 30_000 + u16::try_from(rng.number(0..4)).unwrap_or(0),
        PublishMode::Ingress => 8_000 + u16::try_from(rng.number(0..8)).unwrap_or(0),
        PublishMode::Host => 9_000 + u16::try_from(client as u64 * 3 + rng.number(0..3)).unwrap_or(0),
    };
    let protocol = if rng.chance(100) {
        PortProtocol::Udp
    } else {
        PortProtocol::Tcp
    };
    PortConfig {
        name: String::new(),
        protocol,
        target_port: 80,
        published_port,
        mode,
        host_address: None,
    }
}

/// Enables rebalancing for some services, and a reschedule delay for some.
fn labels(rng: &mut SimRng, mode: &ServiceMode) -> Labels {
    let mut labels = Labels::new();
    if rng.chance(200) {
        labels.insert(REBALANCE.to_owned(), "true".to_owned());
    }
    if matches!(mode, ServiceMode::Replicated { .. }) && rng.chance(200) {
        labels.insert(RESCHEDULE_AFTER.to_owned(), format!("{}s", rng.number(1..20)));
    }
    labels
}

/// Some services set no delay, and so get the exponential backoff.
fn restart_delay(rng: &mut SimRng) -> Option<Duration> {
    rng.chance(800).then(|| rng.millis(0..1_500))
}

/// Returns a random job mode.
fn job(rng: &mut SimRng) -> ServiceMode {
    match rng.number(0..4) {
        0 => ServiceMode::GlobalJob,
        total_completions => ServiceMode::ReplicatedJob {
            max_concurrent: rng.number(1..3),
            total_completions,
        },
    }
}

/// Returns an hourly schedule. The wall clock runs fast while faults are injected.
fn schedule(rng: &mut SimRng) -> Labels {
    let concurrency = ["forbid", "allow", "replace"][rng.index(3)];
    let missed = if rng.chance(300) { "12h" } else { "run" };
    let pairs = [
        (SCHEDULE, "@hourly"),
        (SCHEDULE_CONCURRENCY, concurrency),
        (SCHEDULE_MISSED, missed),
    ];
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

fn resources(rng: &mut SimRng, scarce_per_mille: u32) -> Resources {
    let reservations = if rng.chance(300) {
        ResourceReservations {
            nano_cpus: 50_000_000,
            memory_bytes: 64 << 20,
        }
    } else {
        ResourceReservations::default()
    };
    let generic = if rng.chance(scarce_per_mille) {
        [("gpu".to_owned(), rng.number(1..3))].into()
    } else {
        BTreeMap::new()
    };
    Resources {
        reservations,
        generic,
        ..Resources::default()
    }
}

fn constraints(rng: &mut SimRng, in_rack: bool) -> Vec<String> {
    if in_rack {
        return vec!["engine.labels.rack == a".to_owned()];
    }
    let constraint = match rng.number(0..100) {
        0..8 => "node.role == worker",
        8..12 => "node.role==manager",
        12..18 => "node.labels.zone == a",
        18..24 => "node.labels.zone != b",
        24..30 => "engine.labels.disk == ssd",
        30..33 => "node.hostname != h7",
        33..35 => "node.platform.os == plan9",
        _ => return Vec::new(),
    };
    vec![constraint.to_owned()]
}

/// Returns a random update configuration. If capacity is `tight`, its order is always stop-first.
fn update(rng: &mut SimRng, tight: bool) -> UpdateConfig {
    let failure_action = match rng.number(0..10) {
        0..5 => FailureAction::Pause,
        5..8 => FailureAction::Continue,
        _ => FailureAction::Rollback,
    };
    let start_first = !tight && rng.chance(400);
    UpdateConfig {
        parallelism: rng.number(0..4),
        delay: if rng.chance(500) {
            Duration::ZERO
        } else {
            rng.millis(10..400)
        },
        failure_action,
        monitor: rng.millis(100..2_000),
        max_failure_ratio: if rng.chance(300) { 0.3 } else { 0.0 },
        order: if start_first {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
    }
}

/// An image whose tasks always exit soon.
const FLAKY: &str = "registry.example/flaky:1";

/// The images of which one task in three exits soon.
const SHAKY: &str = "registry.example/shaky";
