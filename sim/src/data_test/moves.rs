//! Tests moves, which take a task or a standalone container to another node together with its volumes, under faults at
//! every step. [`Swarm`] checks after each event that no write is lost.

use std::time::Duration;

use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{RecoveryNode, RestoreNode, restore_backup};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AT_MOST_ONE, Availability, ControlRequest, Id, MovePhase, NodeDescription, NodeId, NodeState, ServiceMode,
    ServiceSpec, TaskState,
};

use super::swarm::{Fault, MANAGERS, PER_SLOT, Swarm, drain_with_volumes as drain, service};
use crate::network::HostId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    Container,
    Task,
    AtMostOneTask,
    DrainedTask,
}

const WORKLOADS: [Workload; 4] = [
    Workload::Container,
    Workload::Task,
    Workload::AtMostOneTask,
    Workload::DrainedTask,
];

/// Starts a workload and requests its move. Returns the swarm, the source and the target.
fn begin(seed: u64, workload: Workload, case: &str) -> (Swarm, [HostId; 2]) {
    let mut spec = service(PER_SLOT);
    if workload == Workload::AtMostOneTask {
        spec.labels.insert(AT_MOST_ONE.to_owned(), "true".to_owned());
    }
    let mut swarm = Swarm::new(seed, (workload != Workload::Container).then_some(spec), case);
    let [source, target] = swarm.source_and_target();
    swarm.submit(if workload == Workload::DrainedTask {
        drain(source)
    } else {
        swarm.move_request(source, target)
    });
    (swarm, [source, target])
}

fn cancel() -> ControlRequest {
    ControlRequest::CancelMove {
        reference: "db".to_owned(),
        force: false,
    }
}

fn force_cancel() -> ControlRequest {
    ControlRequest::CancelMove {
        reference: "db".to_owned(),
        force: true,
    }
}

#[test]
fn a_move_pauses_briefly_and_can_be_reversed() {
    for workload in WORKLOADS {
        let (mut swarm, [source, target]) = begin(1, workload, &format!("{workload:?}"));
        assert_eq!(swarm.settle().phase, MovePhase::Started, "{workload:?}");
        // This is simulated time. A stop and a start take up to 0.4 s, and a restart delay would be 3.75 s or more.
        assert!(
            swarm.longest_write_gap < Duration::from_secs(1),
            "{workload:?} paused for {:?}",
            swarm.longest_write_gap
        );
        if workload != Workload::DrainedTask {
            swarm.request(swarm.move_request(target, source)).unwrap();
            assert_eq!(swarm.settle().phase, MovePhase::Started, "{workload:?}");
            assert_eq!(swarm.writers(), [source]);
        }
    }
}

/// Injects each fault into each participant after each step and report of a move.
fn survives_every_fault(workload: Workload) {
    // A run without faults counts those steps and reports, which are the milestones.
    let (mut quiet, _) = begin(0, workload, "no fault");
    quiet.settle();
    let mut seed = 0;
    let mut outcomes = Vec::new();
    for milestone in 1..=quiet.world.scenario.milestones {
        // The participants are the source, the target and the leader.
        for victim in 0..3 {
            for fault in [Fault::Kill, Fault::Reboot, Fault::Partition] {
                seed += 1;
                let case = format!("{workload:?}, {fault:?} of participant {victim} at milestone {milestone}");
                let (mut swarm, [source, target]) = begin(seed, workload, &case);
                swarm.wait_until("the milestone is reached", |swarm| {
                    let is_over = || swarm.newest_move().is_some_and(|object| object.is_finished());
                    swarm.world.scenario.milestones >= milestone || is_over()
                });
                let host = [source, target, swarm.world.leader().unwrap()][victim];
                // The longer absence marks the node down.
                let duration = Duration::from_millis(if swarm.world.rng.chance(500) { 200 } else { 6_000 });
                swarm.inject(host, fault, duration);
                outcomes.push(swarm.settle().phase);
                swarm.run_for(Duration::from_secs(2));
            }
        }
    }
    assert!(
        outcomes.contains(&MovePhase::Started) && outcomes.contains(&MovePhase::Aborted),
        "{outcomes:?}"
    );
}

#[test]
fn a_container_survives_a_fault_at_every_step() {
    survives_every_fault(Workload::Container);
}

#[test]
fn a_task_survives_a_fault_at_every_step() {
    survives_every_fault(Workload::Task);
}

#[test]
fn a_drained_task_survives_a_fault_at_every_step() {
    survives_every_fault(Workload::DrainedTask);
}

#[test]
fn moves_survive_failing_steps_and_repeated_crashes() {
    for (seed, workload) in (0..60).zip(WORKLOADS.into_iter().cycle()) {
        let (mut swarm, hosts) = begin(seed, workload, &format!("{workload:?} with random faults"));
        swarm.wait_until("the move exists", |swarm| swarm.newest_move().is_some());
        let world = &mut swarm.world;
        world.fault_rates.randomize(&mut world.rng);
        for _ in 0..4 {
            let wait = swarm.world.rng.millis(0..300);
            let host = hosts[swarm.world.rng.index(2)];
            swarm.run_for(wait);
            swarm.world.crash(host);
        }
        swarm.world.fault_rates.clear();
        swarm.settle();
    }
}

#[test]
fn a_failed_drain_keeps_the_task_on_its_data_until_it_is_repeated() {
    // Without a move, a task with this volume would leave a drained node without it.
    let mut swarm = Swarm::new(2, Some(service("data")), "failed drain");
    let [source, target] = swarm.source_and_target();
    swarm.submit(drain(source));
    swarm.run_to_phase(MovePhase::Stopping);
    swarm.inject(target, Fault::Kill, Duration::from_millis(200));
    assert_eq!(swarm.settle().phase, MovePhase::Aborted);
    swarm.run_for(Duration::from_secs(30));
    assert_eq!(swarm.writers(), [source]);
    swarm.request(drain(source)).unwrap();
    assert_eq!(swarm.settle().phase, MovePhase::Started);
}

#[test]
fn a_cancelled_move_restarts_the_task_and_uses_no_restart_attempt() {
    let mut spec = service(PER_SLOT);
    spec.task.restart.max_attempts = 1;
    let mut swarm = Swarm::new(3, Some(spec), "cancel");
    let [source, target] = swarm.source_and_target();
    swarm.submit(swarm.move_request(source, target));
    swarm.run_to_phase(MovePhase::Stopping);
    swarm.world.hosts[target.0].suspended_until = swarm.world.now() + Duration::from_secs(1);
    swarm.request(cancel()).unwrap();
    assert_eq!(swarm.settle().error, "cancelled");
    swarm.run_for(Duration::from_secs(1));
    swarm.fail_containers(source);
    swarm.wait_until("the task is restarted", |swarm| !swarm.writers().is_empty());
}

#[test]
fn an_update_or_a_scale_down_in_any_phase_loses_nothing() {
    for phase in [
        MovePhase::Checking,
        MovePhase::Copying,
        MovePhase::Stopping,
        MovePhase::Committed,
    ] {
        for scales_down in [false, true] {
            let (mut swarm, _) = begin(4, Workload::Task, &format!("{phase:?}, scale down: {scales_down}"));
            swarm.run_to_phase(phase);
            if scales_down {
                swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 0 });
                swarm.run_for(Duration::from_secs(2));
                swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 1 });
            } else {
                swarm.update(|spec| spec.task.force_update += 1);
            }
            swarm.run_for(Duration::from_secs(10));
            swarm.settle();
        }
    }
}

#[test]
fn the_old_copy_is_used_if_the_target_is_given_up_before_the_start() {
    for is_removed in [false, true] {
        let (mut swarm, [source, target]) = begin(5, Workload::Task, "target lost after the commit");
        swarm.run_to_phase(MovePhase::Committed);
        swarm.begin_fault(target, Fault::Reboot);
        let node = swarm.world.hosts[target.0].node;
        swarm.run_until("the target is down", |tables| {
            tables.node(node).unwrap().status.state == NodeState::Down
        });
        swarm.run_for(Duration::from_secs(20));
        assert_eq!(
            (swarm.writers(), swarm.copies()),
            (vec![], vec![source]),
            "the source stays fenced"
        );
        assert!(swarm.request(cancel()).unwrap_err().message.contains("it is committed"));
        let remove = ControlRequest::RemoveNode {
            reference: node.to_string(),
            force: false,
        };
        swarm.request(if is_removed { remove } else { force_cancel() }).unwrap();
        swarm.wait_until("the task runs again", |swarm| !swarm.writers().is_empty());
        assert_eq!(
            (swarm.writers(), swarm.newest_move().unwrap().phase),
            (vec![source], MovePhase::Abandoned)
        );
        let mut expected = [
            format!("data-1 h{} db.1", source.0),
            format!("data-1 h{} db.1 left", target.0),
        ];
        expected.sort();
        assert_eq!(swarm.records(), expected);
    }
}

#[test]
fn restoring_a_backup_abandons_the_moves_in_progress() {
    let (mut swarm, _) = begin(6, Workload::Task, "backup");
    swarm.run_to_phase(MovePhase::Stopping);
    let backup = StoreSnapshot::new(swarm.tables().unwrap(), Vec::new(), Vec::new())
        .encode()
        .unwrap();
    let node = RestoreNode {
        manager: RecoveryNode {
            raft_id: 1,
            node: NodeId::from_random(1),
            address: "192.0.2.9:2377".to_owned(),
        },
        description: NodeDescription::default(),
        availability: Availability::Active,
        data_path_address: "192.0.2.9".to_owned(),
    };
    let snapshot = restore_backup(&backup, &node, swarm.world.now())
        .unwrap()
        .persist
        .snapshot
        .unwrap();
    let tables = StoreSnapshot::decode(&snapshot.bytes).unwrap().into_tables();
    let object = tables.moves().next().unwrap();
    assert_eq!((object.phase, object.home), (MovePhase::Abandoned, object.source));
    assert_eq!(tables.move_holding(tables.tasks().next().unwrap()), Some(object));
}

#[test]
fn impossible_moves_are_refused_with_the_reason() {
    let mut swarm = Swarm::new(7, Some(service("data")), "refusals");
    let [source, target] = swarm.source_and_target();
    let refusal = |swarm: &mut Swarm, target: HostId, expected: &str| {
        let message = swarm.request(swarm.move_request(source, target)).unwrap_err().message;
        assert!(
            message.starts_with("cannot move task db.1: ") && message.contains(expected),
            "{message}"
        );
    };
    refusal(&mut swarm, source, "it is already on node");
    refusal(&mut swarm, HostId(0), "the task cannot run on h0");

    // The source is suspended and lacks the image, so this task is removed before it becomes a second writer.
    let mut other = ServiceSpec {
        name: "other".to_owned(),
        ..service("data")
    };
    other.task.container.image = "registry.example/other:1".to_owned();
    other.task.placement.constraints = vec![format!("node.hostname==h{}", source.0)];
    swarm.world.hosts[source.0].suspended_until = swarm.world.now() + Duration::from_secs(1);
    swarm
        .request(ControlRequest::CreateService { spec: Box::new(other) })
        .unwrap();
    swarm.run_until("it is assigned", |tables| {
        tables.tasks().any(|task| task.status.state == TaskState::Assigned)
    });
    refusal(&mut swarm, target, "is also used by task other.1.");
    assert!(swarm.request(drain(source)).is_err());
    let node = swarm.world.hosts[source.0].node;
    assert_eq!(
        swarm.tables().unwrap().node(node).unwrap().spec.availability,
        Availability::Active
    );
    swarm.submit(ControlRequest::RemoveService {
        reference: "other".to_owned(),
    });
    swarm.run_until("it is gone", |tables| {
        tables.tasks().all(|task| task.service_name == "db")
    });

    swarm.world.hosts[target.0].suspended_until = swarm.world.now() + Duration::from_secs(1);
    swarm.request(swarm.move_request(source, target)).unwrap();
    refusal(&mut swarm, target, "it is already being moved");
    swarm.settle();

    let mut swarm = Swarm::new(7, Some(service("data")), "old target");
    swarm.world.hosts[target.0].description.format_version = FormatVersion::V4;
    swarm.begin_fault(target, Fault::Kill);
    swarm.run_for(Duration::from_secs(6));
    refusal(&mut swarm, target, "is not ready");
    swarm.world.boot(target);
    swarm.run_for(Duration::from_secs(3));
    refusal(&mut swarm, target, "upgrade it");
}

#[test]
fn volumes_move_without_a_task() {
    for is_removed in [false, true] {
        let mut swarm = Swarm::new(8, Some(service("data")), &format!("no task, removed: {is_removed}"));
        let [source, target] = swarm.source_and_target();
        if is_removed {
            swarm
                .request(ControlRequest::RemoveService {
                    reference: "db".to_owned(),
                })
                .unwrap();
            for manager in 0..MANAGERS {
                assert!(swarm.set_availability(HostId(manager), Availability::Pause));
            }
        } else {
            swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 0 });
        }
        swarm.run_until("the task is deleted", |tables| tables.task_count() == 0);
        swarm.request(drain(source)).unwrap();
        swarm.run_until("the move has ended", |tables| {
            tables.moves().any(|object| object.is_finished() && !object.holds_slot)
        });
        assert_eq!(
            (swarm.newest_move().unwrap().phase, swarm.copies()),
            (MovePhase::Started, vec![target])
        );
        assert_eq!(swarm.records(), [format!("data h{} db.1", target.0)]);
        swarm.set_availability(source, Availability::Active);
        if is_removed {
            swarm
                .request(ControlRequest::CreateService {
                    spec: Box::new(service("data")),
                })
                .unwrap();
        } else {
            swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 1 });
        }
        swarm.expect_writers(&[target]);
    }
}

#[test]
fn a_committed_move_ends_although_an_update_removes_its_volumes() {
    let (mut swarm, [_, target]) = begin(9, Workload::Task, "volumes removed after the commit");
    swarm.run_to_phase(MovePhase::Committed);
    swarm.world.hosts[target.0].suspended_until = swarm.world.now() + Duration::from_secs(1);
    swarm.update(|spec| spec.task.container.mounts.clear());
    swarm.run_to_phase(MovePhase::Started);
    swarm.update(|spec| spec.task.container.mounts = service(PER_SLOT).task.container.mounts);
    assert_eq!(swarm.settle().home, swarm.world.hosts[target.0].node);
}
