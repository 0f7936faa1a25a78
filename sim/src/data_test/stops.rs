//! Services with the label `shoal.stopped`.

use std::time::Duration;

use shoal_proto::model::{AUTOSCALE, ControlRequest, Rollback, STACK_LABEL, ServiceMode, ServiceSpec, TaskState};

use super::swarm::{Swarm, service, waiting};
use crate::network::HostId;

const STOPPED: &str = "shoal.stopped";
const SCHEDULE: &str = "shoal.schedule";

fn stop(spec: &mut ServiceSpec) {
    spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
}

fn start(spec: &mut ServiceSpec) {
    spec.labels.remove(STOPPED);
}

fn db_waiting_for_volumes() -> ServiceSpec {
    waiting("always")
}

fn running_slots(swarm: &Swarm) -> Vec<u64> {
    let tasks = swarm.tables().unwrap().tasks();
    tasks
        .filter(|task| task.status.state == TaskState::Running)
        .map(|task| task.slot)
        .collect()
}

fn host_of_slot(swarm: &Swarm, slot: u64) -> HostId {
    let task = swarm.tables().unwrap().tasks().find(|task| task.slot == slot).unwrap();
    let host = swarm.world.hosts.iter().find(|host| Some(host.node) == task.node);
    host.unwrap().id
}

fn wait_for_running_task(swarm: &mut Swarm) {
    swarm.run_until("a task runs", |tables| {
        tables.tasks().any(|task| task.status.state == TaskState::Running)
    });
}

fn active_tasks(swarm: &Swarm) -> Option<usize> {
    Some(
        swarm
            .tables()?
            .tasks()
            .filter(|task| !task.status.state.is_terminal())
            .count(),
    )
}

#[test]
fn a_stopped_service_returns_to_its_data_and_leaves_no_trace_in_the_history() {
    let mut spec = db_waiting_for_volumes();
    spec.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
    let seed = 1;
    let mut swarm = Swarm::new(seed, Some(spec), "stop");
    let home = swarm.writers();
    swarm.update(stop);
    swarm.expect_writers(&[]);
    swarm.run_for(Duration::from_secs(10));
    assert_eq!(active_tasks(&swarm), Some(0));
    assert!(swarm.explain().contains("shoal.stopped keeps it stopped"));
    swarm.update(start);
    swarm.expect_writers(&home);
    let tables = swarm.tables().unwrap();
    assert_eq!(tables.service_named("db").unwrap().previous_spec, None);
    assert_eq!(tables.stack_revisions("s").len(), 1);
}

#[test]
fn a_stopped_service_starts_in_the_slot_that_it_had() {
    let mut spec = service("data-{{.Task.Slot}}");
    spec.mode = ServiceMode::Replicated { replicas: 2 };
    spec.task.restart.delay = Some(Duration::from_secs(60));
    let seed = 3;
    let mut swarm = Swarm::new(seed, Some(spec), "slots");
    swarm.wait_until("both run", |swarm| running_slots(swarm).len() >= 2);
    // Fail slot 1 and scale down during its restart delay, so that only slot 2 remains. A start that chose the lowest
    // free slot would get the wrong volume.
    swarm.fail_containers(host_of_slot(&swarm, 1));
    swarm.wait_until("the first has failed", |swarm| running_slots(swarm) == [2]);
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 1 });
    swarm.run_for(Duration::from_secs(2));
    swarm.update(stop);
    swarm.wait_until("the task ends", |swarm| running_slots(swarm).is_empty());
    swarm.update(start);
    swarm.wait_until("a task runs", |swarm| !running_slots(swarm).is_empty());
    assert_eq!(running_slots(&swarm), [2]);
}

#[test]
fn a_rollback_does_not_stop_a_service_that_an_update_has_started() {
    let seed = 4;
    let mut swarm = Swarm::new(seed, Some(db_waiting_for_volumes()), "rollback");
    swarm.update(stop);
    swarm.update(|spec| {
        start(spec);
        spec.task.container.args.push("changed".to_owned());
    });
    swarm.run_for(Duration::from_secs(20));
    let db = swarm.tables().unwrap().service_named("db").unwrap().clone();
    let spec = Box::new(db.spec.clone());
    let rollback = Rollback::Previous;
    swarm
        .request(ControlRequest::UpdateService {
            service: db.id,
            version: db.meta.version,
            spec,
            rollback,
        })
        .unwrap();
    let restored = &swarm.tables().unwrap().service_named("db").unwrap().spec;
    assert!(restored.task.container.args.is_empty());
    assert!(!restored.is_stopped());
}

#[test]
fn no_mode_has_tasks_while_it_is_stopped() {
    let job = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let cases = [
        (ServiceMode::Replicated { replicas: 3 }, vec![]),
        (ServiceMode::Global, vec![]),
        (
            ServiceMode::Replicated { replicas: 1 },
            vec![(AUTOSCALE, "2-4"), ("shoal.autoscale.cpu", "1")],
        ),
        (job.clone(), vec![]),
        (job, vec![(SCHEDULE, "* * * * *")]),
    ];
    let seed = 2;
    let mut swarm = Swarm::new(seed, None, "modes");
    for (mode, labels) in cases {
        let mut spec = ServiceSpec {
            name: "db".to_owned(),
            mode,
            ..ServiceSpec::default()
        };
        spec.task.container.image = "registry.example/db:1".to_owned();
        spec.labels.extend(
            labels
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );
        // A scheduled job must stay stopped past its next due minute.
        let pause = Duration::from_secs(if spec.labels.contains_key(SCHEDULE) { 61 } else { 5 });
        swarm
            .request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        wait_for_running_task(&mut swarm);
        let before = active_tasks(&swarm);
        swarm.update(stop);
        swarm.wait_until("the tasks end", |swarm| active_tasks(swarm) == Some(0));
        let newest_task_at = |swarm: &Swarm| swarm.tables().unwrap().tasks().map(|task| task.meta.created_at).max();
        let newest_when_stopped = newest_task_at(&swarm);
        swarm.run_for(pause);
        assert!(newest_task_at(&swarm) <= newest_when_stopped, "{labels:?}");
        swarm.update(start);
        wait_for_running_task(&mut swarm);
        assert_eq!(active_tasks(&swarm), before, "{labels:?}");
        swarm
            .request(ControlRequest::RemoveService {
                reference: "db".to_owned(),
            })
            .unwrap();
        swarm.run_until("its tasks are gone", |tables| tables.tasks().next().is_none());
    }
}
