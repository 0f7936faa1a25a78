//! Applies random updates, redeployments, drains, moves and faults to a service with the label
//! `shoal.wait-for-volumes`. [`Swarm`] checks throughout that each task finds all the volumes that its slot has
//! written.
//!
//! `SHOAL_DATA_SEEDS=FIRST..END` runs other seeds than the first few.

use std::time::Duration;

use shoal_proto::model::{
    AT_MOST_ONE, Availability, ContainerSpec, ControlRequest, EndpointMode, FailureAction, HealthCheck, LogDriver,
    Mount, MountKind, MoveRequest, NetworkAttachmentSpec, NetworkSpec, PortConfig, PortProtocol, Preference,
    PublishMode, RestartCondition, Rollback, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
};

use super::swarm::{Fault, HOSTS, MANAGERS, PER_SLOT, Swarm, drain_with_volumes, mount, seeds, waiting};
use crate::network::HostId;
use crate::rng::SimRng;

const SEEDS: &str = "0..24";
const STEPS: usize = 25;

fn pick<T: Clone>(rng: &mut SimRng, choices: &[T]) -> T {
    choices[rng.index(choices.len())].clone()
}

/// Changes one part of the spec. The patterns are exhaustive, so that a new part must be added here.
fn change_service(spec: &mut ServiceSpec, rng: &mut SimRng) {
    let ServiceSpec {
        name: _,
        given_parts: _,
        labels,
        task,
        mode,
        update,
        rollback,
        endpoint,
    } = spec;
    match rng.index(16) {
        0 => drop(labels.insert("revision".to_owned(), rng.bits().to_string())),
        1 => drop(labels.insert(AT_MOST_ONE.to_owned(), rng.chance(500).to_string())),
        2 | 3 => {
            *mode = ServiceMode::Replicated {
                replicas: rng.number(0..4),
            }
        }
        4 => *update = update_config(rng),
        5 => *rollback = update_config(rng),
        6 => {
            let mode = pick(rng, &[PublishMode::Host, PublishMode::Ingress]);
            let name = String::new();
            let protocol = PortProtocol::Tcp;
            let port = PortConfig {
                name,
                protocol,
                target_port: 80,
                published_port: 80,
                mode,
                host_address: None,
            };
            endpoint.ports = if rng.chance(700) { vec![port] } else { Vec::new() };
            endpoint.mode = pick(rng, &[EndpointMode::Vip, EndpointMode::DnsRoundRobin]);
        }
        _ => change_task(task, rng),
    }
}

fn update_config(rng: &mut SimRng) -> UpdateConfig {
    UpdateConfig {
        parallelism: rng.number(0..3),
        delay: rng.millis(0..500),
        failure_action: pick(
            rng,
            &[FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback],
        ),
        monitor: rng.millis(0..2000),
        max_failure_ratio: 0.0,
        order: pick(rng, &[UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
    }
}

fn change_task(task: &mut TaskSpec, rng: &mut SimRng) {
    let TaskSpec {
        container,
        resources,
        restart,
        placement,
        networks,
        log_driver,
        force_update,
    } = task;
    match rng.index(16) {
        0 => resources.reservations.memory_bytes = pick(rng, &[0, 1 << 30, 3 << 30, 8 << 30]),
        1 => {
            restart.condition = pick(rng, &[RestartCondition::Any, RestartCondition::None]);
            restart.max_attempts = rng.number(0..3);
        }
        2 | 3 => {
            let host = format!("node.hostname{}h{}", pick(rng, &["==", "!="]), rng.index(HOSTS));
            placement.constraints = pick(rng, &[vec![], vec![host], vec!["node.role==worker".to_owned()]]);
        }
        4 => {
            placement.max_replicas = rng.number(0..2);
            placement.preferences = pick(
                rng,
                &[
                    vec![],
                    vec![Preference {
                        spread: "node.labels.rack".to_owned(),
                    }],
                ],
            );
        }
        5 => {
            let target = "back".to_owned();
            let attachment = NetworkAttachmentSpec {
                target,
                aliases: Vec::new(),
                driver_options: Default::default(),
            };
            *networks = pick(rng, &[vec![], vec![attachment]]);
        }
        6 => {
            *log_driver = pick(
                rng,
                &[
                    None,
                    Some(LogDriver {
                        name: "none".to_owned(),
                        options: Default::default(),
                    }),
                ],
            )
        }
        7 => *force_update += 1,
        _ => change_container(container, rng),
    }
}

fn change_container(container: &mut ContainerSpec, rng: &mut SimRng) {
    let text = rng.index(3).to_string();
    match rng.index(12) {
        0 => container.image = format!("registry.example/db:{text}"),
        1 => container.env = vec![format!("MODE={text}")],
        2 => drop(container.labels.insert("revision".to_owned(), text)),
        3 => container.args = vec![text],
        4 => {
            let check = HealthCheck {
                test: vec!["CMD".to_owned(), text],
                ..HealthCheck::default()
            };
            container.health_check = pick(rng, &[None, Some(check)]);
        }
        _ => container.mounts = (0..rng.index(4)).map(|index| generate_mount(index, rng)).collect(),
    }
}

fn generate_mount(index: usize, rng: &mut SimRng) -> Mount {
    let target = format!("/mnt/{index}");
    match rng.index(8) {
        0 => Mount::new(
            MountKind::Tmpfs {
                options: Default::default(),
            },
            target,
        ),
        1 => Mount::new(
            MountKind::Bind {
                source: "/srv".to_owned(),
                options: Default::default(),
            },
            target,
        ),
        _ => {
            // `data-1` is also the name that the template gives to the first slot's volume.
            let name = pick(
                rng,
                &["data", "data", "wal", PER_SLOT, "data-1", "{{.Service.Name}}-logs", ""],
            );
            Mount {
                read_only: rng.chance(200),
                ..mount(name, &target)
            }
        }
    }
}

/// `wait_label` is the value of the label `shoal.wait-for-volumes`.
fn base_spec(wait_label: &str) -> ServiceSpec {
    let mut spec = waiting(wait_label);
    spec.task.restart.delay = Some(Duration::from_millis(200));
    spec
}

/// Makes sure that the service exists. A request can fail when the leader changes.
fn ensure_service(swarm: &mut Swarm, spec: &ServiceSpec) {
    while swarm.tables().is_none_or(|tables| tables.service_named("db").is_none()) {
        let outcome = swarm.request(ControlRequest::CreateService {
            spec: Box::new(spec.clone()),
        });
        if outcome.is_err() {
            swarm.run_for(Duration::from_millis(200));
        }
    }
}

/// Performs one random operation, and describes it. Admission refuses some of them, which changes nothing.
fn step(swarm: &mut Swarm, rng: &mut SimRng) -> String {
    swarm.run_until("there is a leader", |tables| tables.service_named("db").is_some());
    let service = swarm.tables().unwrap().service_named("db").unwrap().clone();
    let members: Vec<HostId> = swarm
        .world
        .hosts
        .iter()
        .filter(|host| host.up)
        .map(|host| host.id)
        .collect();
    let writers = swarm.writers();
    let host = if writers.is_empty() || rng.chance(300) {
        pick(rng, &members)
    } else {
        pick(rng, &writers)
    };
    let request = match rng.index(20) {
        0 | 1 => {
            swarm.fail_containers(host);
            return format!("fail containers on {host:?}");
        }
        2 | 3 => {
            let fault = pick(rng, &[Fault::Kill, Fault::Reboot, Fault::Partition]);
            swarm.inject(
                host,
                fault,
                pick(rng, &[Duration::from_millis(300), Duration::from_secs(6)]),
            );
            return format!("{fault:?} {host:?}");
        }
        4 | 5 => {
            let availability = pick(rng, &[Availability::Active, Availability::Pause, Availability::Drain]);
            swarm.set_availability(host, availability);
            return format!("{availability:?} {host:?}");
        }
        6 => {
            swarm.submit(ControlRequest::RemoveService {
                reference: "db".to_owned(),
            });
            swarm.run_for(rng.millis(20..1000));
            ensure_service(swarm, &service.spec);
            return "remove and create".to_owned();
        }
        7 => drain_with_volumes(host),
        8 | 9 => {
            let subject = MoveRequest::Task {
                reference: format!("db.{}", rng.number(1..3)),
            };
            ControlRequest::CreateMove {
                subject,
                target: format!("h{}", pick(rng, &members).0),
            }
        }
        10 => ControlRequest::CancelMove {
            reference: "db".to_owned(),
            force: false,
        },
        kind => {
            let mut spec = Box::new(service.spec.clone());
            for _ in 0..rng.number(1..3) {
                change_service(&mut spec, rng);
            }
            swarm.allows_overlap |= [&spec.update, &spec.rollback]
                .iter()
                .any(|config| config.order == UpdateOrder::StartFirst);
            let rollback = if kind == 11 { Rollback::Previous } else { Rollback::No };
            ControlRequest::UpdateService {
                service: service.id,
                version: service.meta.version,
                spec,
                rollback,
            }
        }
    };
    let description = format!("{request:?}");
    format!("{description}: {:?}", swarm.request(request).err())
}

fn run(seed: u64) {
    let wait_label = if seed.is_multiple_of(2) { "always" } else { "true" };
    let mut swarm = Swarm::new(seed, Some(base_spec(wait_label)), wait_label);
    let mut rng = SimRng::new(!seed);
    let network = NetworkSpec {
        name: "back".to_owned(),
        ..NetworkSpec::default()
    };
    swarm
        .request(ControlRequest::CreateNetwork {
            spec: Box::new(network),
        })
        .unwrap();
    let node_removal_step = (wait_label == "always" && rng.chance(300)).then(|| rng.index(STEPS));
    for number in 0..STEPS {
        if node_removal_step == Some(number) {
            swarm.lose_and_remove(HostId(MANAGERS));
        }
        let began = swarm.world.now();
        let operation = step(&mut swarm, &mut rng);
        // The test harness shows this if the test fails.
        println!("seed {seed} at {began:?}: {operation}");
        let longest_pause_ms = pick(&mut rng, &[50, 500, 3000]);
        swarm.run_for(rng.millis(0..longest_pause_ms));
    }
    // With `always`, a task whose volumes were on the removed node waits forever.
    if node_removal_step.is_none() {
        expect_waiting_to_end(&mut swarm, wait_label);
    }
}

/// Checks that once every node is back, the first slot runs on the data that it began with.
fn expect_waiting_to_end(swarm: &mut Swarm, wait_label: &str) {
    swarm.run_for(Duration::from_secs(5));
    for host in 0..HOSTS {
        assert!(swarm.set_availability(HostId(host), Availability::Active));
    }
    swarm
        .request(ControlRequest::RemoveService {
            reference: "db".to_owned(),
        })
        .unwrap();
    swarm.expect_writers(&[]);
    let mut spec = base_spec(wait_label);
    spec.task.placement.constraints.clear();
    ensure_service(swarm, &spec);
    swarm.wait_until("the task runs again", |swarm| !swarm.writers().is_empty());
    swarm.run_until("all moves have ended", |tables| {
        tables.moves().all(|object| object.is_finished() && !object.holds_slot)
    });
}

#[test]
fn a_waiting_task_never_starts_without_its_volumes() {
    for seed in seeds(SEEDS) {
        run(seed);
    }
}
