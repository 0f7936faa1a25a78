//! Changes of nodes and services at a particular point in a task's life, which random requests and faults rarely hit.

use shoal_manager_core::store::Tables;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlRequest, HealthCheck, Rollback, ServiceMode, ServiceSpec, Task, TaskState, UpdateState,
};

use super::backups::seconds;
use super::releases::port;
use super::swarm::{Fault, MANAGERS, Swarm, service};
use crate::network::HostId;

fn stateless(replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas },
        ..service("")
    };
    spec.task.container.mounts.clear();
    spec
}

fn count(tables: &Tables, is_meant: impl Fn(&Task) -> bool) -> usize {
    tables.tasks().filter(|task| is_meant(task)).count()
}

fn running_on(swarm: &Swarm, host: HostId) -> usize {
    swarm.world.hosts[host.0].kernel.running().count()
}

#[test]
fn a_drain_starts_the_next_replacement_only_when_an_earlier_one_runs() {
    let mut spec = stateless(12);
    spec.update.parallelism = 2;
    let mut swarm = Swarm::new(0, Some(spec), "");
    swarm.run_until("all run", |tables| {
        count(tables, |task| task.status.state == TaskState::Running) == 12
    });
    swarm.set_availability(HostId(3), Availability::Drain);
    swarm.wait_until("the node is empty", |swarm| {
        let starting = count(swarm.tables().unwrap(), |task| task.status.state < TaskState::Running);
        assert!(starting <= 2, "{starting} tasks are migrating");
        running_on(swarm, HostId(3)) == 0
    });
}

#[test]
fn scaling_down_by_one_stops_one_task_and_starts_none() {
    let mut swarm = Swarm::new(4, Some(stateless(3)), "");
    swarm.run_for(seconds(5));
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 2 });
    swarm.wait_until("two tasks are left", |swarm| {
        let tasks = swarm.tables().unwrap().tasks().count();
        assert!(tasks <= 3, "{tasks} tasks");
        tasks <= 2
    });
}

#[test]
fn an_update_pauses_only_if_its_failures_exceed_the_ratio() {
    for (max_failure_ratio, expected) in [(0.4, UpdateState::Paused), (0.6, UpdateState::Completed)] {
        let mut swarm = Swarm::new(5, Some(stateless(2)), "");
        swarm.run_for(seconds(5));
        swarm.update(|spec| {
            spec.task.force_update += 1;
            spec.update.max_failure_ratio = max_failure_ratio;
            spec.update.monitor = seconds(20);
        });
        swarm.run_for(seconds(10));
        swarm.fail_containers(HostId(3));
        swarm.run_for(seconds(60));
        let status = swarm
            .tables()
            .unwrap()
            .service_named("db")
            .unwrap()
            .update_status
            .as_ref();
        assert_eq!(status.unwrap().state, expected);
    }
}

#[test]
fn a_task_leaves_a_node_that_gets_an_excluded_label() {
    let mut spec = stateless(2);
    spec.task.placement.constraints.push("node.labels.zone!=b".to_owned());
    let mut swarm = Swarm::new(1, Some(spec), "");
    swarm.wait_until("it runs on the node", |swarm| running_on(swarm, HostId(3)) > 0);
    let node = swarm.tables().unwrap().node(swarm.world.hosts[3].node).unwrap().clone();
    let mut spec = node.spec.clone();
    spec.labels.insert("zone".to_owned(), "b".to_owned());
    swarm
        .request(ControlRequest::UpdateNode {
            node: node.id,
            version: node.meta.version,
            spec,
        })
        .unwrap();
    swarm.run_for(seconds(10));
    assert_eq!([3, 4].map(|host| running_on(&swarm, HostId(host))), [0, 2]);
}

#[test]
fn a_reboot_does_not_move_a_starting_task_backwards() {
    let mut spec = Box::new(stateless(1));
    let test = vec!["CMD".to_owned(), "/healthy".to_owned()];
    spec.task.container.health_check = Some(HealthCheck {
        test,
        ..HealthCheck::default()
    });
    let mut swarm = Swarm::form(2, FormatVersion::CURRENT, "");
    swarm.world.latencies.listen = 5_000_000..5_000_001;
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_until("it starts", |tables| {
        count(tables, |task| task.status.state == TaskState::Starting) == 1
    });
    let task = swarm.tables().unwrap().tasks().next().unwrap().clone();
    let host = swarm
        .world
        .hosts
        .iter()
        .find(|host| Some(host.node) == task.node)
        .unwrap()
        .id;
    swarm.inject(host, Fault::Reboot, seconds(1));
    swarm.run_until("it runs", |tables| {
        let state = tables.task(task.id).unwrap().status.state;
        assert!(state >= TaskState::Starting, "{state:?}");
        state == TaskState::Running
    });
}

/// A task is *drained* once no node routes connections to it. Here a node misses the removal of a published port, so it
/// returns with a route to an old task. When that task is to stop, the leader must wait for this node too.
#[test]
fn a_task_is_not_drained_while_a_returning_node_has_the_routes_from_before_its_absence() {
    let mut spec = stateless(2);
    spec.endpoint.ports = port(8080);
    spec.update.parallelism = 1;
    spec.update.delay = seconds(3600);
    let mut swarm = Swarm::new(3, Some(spec), "");
    swarm.run_for(seconds(5));
    let away = (0..MANAGERS)
        .map(HostId)
        .find(|host| Some(*host) != swarm.world.leader())
        .unwrap();
    swarm.begin_fault(away, Fault::Kill);
    // The node's next assignments will not mention the service. The delay keeps one old task.
    swarm.update(|spec| spec.endpoint.ports.clear());
    swarm.run_for(seconds(10));
    swarm.repair(away);
    swarm.wait_until("its session opens", |swarm| {
        swarm.world.streams.values().any(|stream| stream.agent == away)
    });
    // Suspend the node before it can apply its assignments, so that it keeps the stale route.
    swarm.world.hosts[away.0].suspended_until = swarm.world.now() + seconds(2);

    let current = swarm.tables().unwrap().service_named("db").unwrap().clone();
    let away_routes_to = |swarm: &Swarm, task| {
        swarm.world.hosts[away.0]
            .kernel
            .services
            .as_ref()
            .is_some_and(|set| set.routes_to(current.id, task))
    };
    let old = swarm
        .world
        .hosts
        .iter()
        .flat_map(|host| host.kernel.running())
        .find(|task| away_routes_to(&swarm, *task));
    let old = old.unwrap();
    let spec = Box::new(ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 0 },
        ..current.spec.clone()
    });
    let version = current.meta.version;
    swarm.submit(ControlRequest::UpdateService {
        service: current.id,
        version,
        spec,
        rollback: Rollback::No,
    });
    swarm.wait_until("the task is drained", |swarm| {
        let mut agents = swarm.world.hosts.iter().filter_map(|host| host.agent.as_ref());
        agents.any(|agent| agent.core.assignments().drained.contains_key(&old))
    });
    assert!(!away_routes_to(&swarm, old));
}
