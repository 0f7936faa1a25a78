//! What clients wish for. Every service can become as wished on the hosts of a world, or its limit can be counted.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::deciders::scheduler::REBALANCE;
use shoal_manager_core::deciders::silence::RESCHEDULE_AFTER;
use shoal_manager_core::schedule::{CONCURRENCY, MISSED, SCHEDULE};
use shoal_proto::model::{
    AT_MOST_ONE, EndpointMode, EndpointSpec, FailureAction, FileTarget, HealthCheck, Labels, NetworkAttachmentSpec,
    PayloadId, PayloadKind, PayloadReference, PayloadSpec, PayloadTarget, Placement, PortConfig, PortProtocol,
    PublishMode, ResourceReservations, Resources, RestartPolicy, SecretDriver, ServiceMode, ServiceSpec, Task,
    TaskSpec, UpdateConfig, UpdateOrder,
};

use crate::draw::Draw;
use crate::limits::REPLICAS;
use crate::trial::Theme;

/// How many replicas a service is to have.
pub(super) fn replicas(draw: &mut Draw) -> u64 {
    draw.number(0..REPLICAS + 1)
}

/// Gives tasks the image of this number. Two of the eight fail now and then, as new versions do, where that is soon made up for.
/// Three have a health check.
pub(super) fn run(task: &mut TaskSpec, version: u64) {
    let is_shaky = version >= 6 && task.restart.delay.is_some();
    let name = if is_shaky { SHAKY } else { "registry.example/web" };
    task.container.image = format!("{name}:{version}");
    let check = || HealthCheck { test: vec!["CMD".to_owned(), "/healthy".to_owned()], ..HealthCheck::default() };
    task.container.health_check = version.is_multiple_of(3).then(check);
}

/// Whether the task ends soon, whatever is wished.
pub(crate) fn comes_to_an_end(task: &Task) -> bool {
    let image = &task.spec.container.image;
    image == FLAKY || (image.starts_with(SHAKY) && task.id.bits().is_multiple_of(3))
}

/// The name of a network, which may be there or not.
pub(super) fn network(draw: &mut Draw) -> String {
    format!("net{}", draw.number(0..3))
}

/// The wish to be on it.
pub(super) fn on_network(target: String) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec { target, aliases: vec!["alias".to_owned()], driver_options: Default::default() }
}

/// A secret or config of a client's, which may be there or not.
pub(super) fn payload(draw: &mut Draw, client: usize) -> (PayloadKind, String) {
    let kind = if draw.happens(500) { PayloadKind::Secret } else { PayloadKind::Config };
    (kind, format!("c{client}-p{}", draw.number(0..3)))
}

/// Whether a driver has the data of a payload of this name.
pub(crate) fn is_driven(kind: PayloadKind, name: &str) -> bool {
    kind == PayloadKind::Secret && name.ends_with('2')
}

/// It, as it is to be.
pub(super) fn payload_spec(kind: PayloadKind, name: String) -> PayloadSpec {
    if is_driven(kind, &name) {
        let driver = Some(SecretDriver { name: "vault".to_owned(), ..SecretDriver::default() });
        return PayloadSpec { name, driver, ..PayloadSpec::default() };
    }
    PayloadSpec { data: name.clone().into_bytes().into(), name, ..PayloadSpec::default() }
}

/// The wish to see it.
pub(super) fn refer(kind: PayloadKind, id: PayloadId, name: String) -> PayloadReference {
    let file = FileTarget { name: name.clone(), uid: 0, gid: 0, mode: 0o444 };
    PayloadReference { kind, id, name, target: PayloadTarget::File(file) }
}

/// A service for a client.
pub(super) fn service(draw: &mut Draw, name: String, (client, theme): (usize, Theme)) -> ServiceSpec {
    let mode = match draw.number(0..100) {
        _ if theme.leased && draw.happens(500) => ServiceMode::Replicated { replicas: 1 },
        0..16 => job(draw),
        16..30 => ServiceMode::Global,
        30..42 => ServiceMode::Replicated { replicas: 1 },
        _ => ServiceMode::Replicated { replicas: replicas(draw) },
    };
    let is_only = mode == ServiceMode::Replicated { replicas: 1 };
    // What only so many can have is asked for more often where many are.
    let often = if theme.crowded { 250 } else { 100 };
    let kind = draw.number(0..100);
    let on_host_network = kind < 8;
    let ports = match kind {
        8..40 => vec![port(draw, PublishMode::Ingress, client)],
        40..52 => vec![port(draw, PublishMode::Host, client)],
        _ => Vec::new(),
    };
    let host_port = ports.iter().any(|port| port.mode == PublishMode::Host);
    let max_replicas =
        if matches!(mode, ServiceMode::Replicated { .. }) && draw.happens(often) { draw.number(1..4) } else { 0 };
    // A new task beside the old one needs room that a bound may not leave.
    let tight = host_port || max_replicas > 0 || is_only;
    let mut networks = Vec::new();
    if on_host_network {
        networks.push(on_network("host".to_owned()));
    } else if draw.happens(400) {
        networks.push(on_network(network(draw)));
        let other = network(draw);
        if other != networks[0].target && draw.happens(300) {
            networks.push(on_network(other));
        }
    }
    let is_published = ports.iter().any(|port| port.mode == PublishMode::Ingress);
    let mode_of_names =
        if !is_published && draw.happens(200) { EndpointMode::DnsRoundRobin } else { EndpointMode::Vip };
    // What fails for ever would never be at rest.
    let max_attempts = if !mode.is_job() && draw.happens(150) { draw.number(1..3) } else { 0 };
    // A run every moment on every host would keep the simulator busy with little else.
    let in_rack = mode == ServiceMode::GlobalJob || (theme.crowded && draw.happens(600));
    let is_flaky = max_attempts > 0 && draw.happens(600);
    let mut task = TaskSpec {
        resources: resources(draw, often),
        restart: RestartPolicy { delay: restart_delay(draw), max_attempts, ..RestartPolicy::default() },
        placement: Placement { constraints: constraints(draw, in_rack), max_replicas, ..Placement::default() },
        networks,
        ..TaskSpec::default()
    };
    run(&mut task, draw.number(0..6));
    if is_flaky {
        task.container.image = FLAKY.to_owned();
    }
    ServiceSpec {
        name,
        labels: match (mode.is_job(), is_only) {
            (true, _) => schedule(draw),
            (_, true) => [(AT_MOST_ONE.to_owned(), "true".to_owned())].into(),
            _ => labels(draw, &mode),
        },
        task,
        mode,
        update: update(draw, tight),
        rollback: update(draw, tight),
        endpoint: EndpointSpec { ports, mode: mode_of_names },
    }
}

/// Gives a service its first port, or takes those that it has.
pub(super) fn publish(ports: &mut Vec<PortConfig>) {
    if !std::mem::take(ports).is_empty() {
        return;
    }
    let (protocol, mode) = (PortProtocol::Tcp, PublishMode::Ingress);
    ports.push(PortConfig {
        name: String::new(),
        protocol,
        target_port: 80,
        published_port: 0,
        mode,
        host_address: None,
    });
}

/// Few numbers, so that clients meet: a port that another service has is refused.
fn port(draw: &mut Draw, mode: PublishMode, client: usize) -> PortConfig {
    let published_port = match mode {
        PublishMode::Ingress if draw.happens(300) => 0,
        // Among those that the swarm chooses by itself.
        PublishMode::Ingress if draw.happens(300) => 30_000 + u16::try_from(draw.number(0..4)).unwrap_or(0),
        PublishMode::Ingress => 8_000 + u16::try_from(draw.number(0..8)).unwrap_or(0),
        PublishMode::Host => 9_000 + u16::try_from(client as u64 * 3 + draw.number(0..3)).unwrap_or(0),
    };
    let protocol = if draw.happens(100) { PortProtocol::Udp } else { PortProtocol::Tcp };
    PortConfig { name: String::new(), protocol, target_port: 80, published_port, mode, host_address: None }
}

/// Some are to be spread anew when hosts come back, and some wait for silent ones.
fn labels(draw: &mut Draw, mode: &ServiceMode) -> Labels {
    let mut labels = Labels::new();
    if draw.happens(200) {
        labels.insert(REBALANCE.to_owned(), "true".to_owned());
    }
    if matches!(mode, ServiceMode::Replicated { .. }) && draw.happens(200) {
        labels.insert(RESCHEDULE_AFTER.to_owned(), format!("{}s", draw.number(1..20)));
    }
    labels
}

/// Some say none: the swarm's own grows.
fn restart_delay(draw: &mut Draw) -> Option<Duration> {
    draw.happens(800).then(|| draw.millis(0..1_500))
}

/// Jobs end once a run.
fn job(draw: &mut Draw) -> ServiceMode {
    match draw.number(0..4) {
        0 => ServiceMode::GlobalJob,
        total_completions => ServiceMode::ReplicatedJob { max_concurrent: draw.number(1..3), total_completions },
    }
}

/// Every hour by the wall clock, which runs fast while things break.
fn schedule(draw: &mut Draw) -> Labels {
    let concurrency = ["forbid", "allow", "replace"][draw.place(3)];
    let missed = if draw.happens(300) { "12h" } else { "run" };
    let said = [(SCHEDULE, "@hourly"), (CONCURRENCY, concurrency), (MISSED, missed)];
    said.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

fn resources(draw: &mut Draw, often: u32) -> Resources {
    let reservations = if draw.happens(300) {
        ResourceReservations { nano_cpus: 50_000_000, memory_bytes: 64 << 20 }
    } else {
        ResourceReservations::default()
    };
    let generic = if draw.happens(often) { [("gpu".to_owned(), draw.number(1..3))].into() } else { BTreeMap::new() };
    Resources { reservations, generic, ..Resources::default() }
}

fn constraints(draw: &mut Draw, in_rack: bool) -> Vec<String> {
    if in_rack {
        return vec!["engine.labels.rack == a".to_owned()];
    }
    let constraint = match draw.number(0..100) {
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

fn update(draw: &mut Draw, tight: bool) -> UpdateConfig {
    let failure_action = match draw.number(0..10) {
        0..5 => FailureAction::Pause,
        5..8 => FailureAction::Continue,
        _ => FailureAction::Rollback,
    };
    let start_first = !tight && draw.happens(400);
    UpdateConfig {
        parallelism: draw.number(0..4),
        delay: if draw.happens(500) { Duration::ZERO } else { draw.millis(10..400) },
        failure_action,
        monitor: draw.millis(100..2_000),
        max_failure_ratio: if draw.happens(300) { 0.3 } else { 0.0 },
        order: if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
    }
}

/// The image of programs that end soon.
const FLAKY: &str = "registry.example/flaky:1";

/// Images of which one task in three ends soon.
const SHAKY: &str = "registry.example/shaky";
