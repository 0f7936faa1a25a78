//! Tests planned reboots, in the steps of `shoal node reboot`: set the node's label `shoal.maintenance`, wait until it
//! is ready to reboot, shut it down, boot it, and remove the label. `home` is the node that has a service's data.

use shoal_manager_core::store::Tables;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, HOME, Mount, MountKind, NodeState, ServiceMode, ServiceSpec, TaskState,
    UpdateOrder,
};
use shoal_worker_core::Input;

use super::backups::{STANDBY_AUTOMATIC_FAILOVER, backup_record, labelled, seconds, start};
use super::swarm::{HOSTS, MANAGERS, Swarm, seeds, service, waiting};
use crate::network::HostId;

const MAINTENANCE: &str = "shoal.maintenance";
const REBOOT_FROM: &str = "shoal.reboot-from";
const READY_TO_REBOOT: &str = "ready to reboot";

pub(super) fn set_label(
    swarm: &mut Swarm,
    host: HostId,
    key: &str,
    value: Option<&str>,
) -> Result<ControlReply, ControlError> {
    // The node's status may still be changing, which would outdate its version.
    swarm.run_for(seconds(2));
    swarm.wait_for_leader();
    let node = swarm
        .tables()
        .unwrap()
        .node(swarm.world.hosts[host.0].node)
        .unwrap()
        .clone();
    let mut spec = node.spec.clone();
    match value {
        Some(value) => spec.labels.insert(key.to_owned(), value.to_owned()),
        None => spec.labels.remove(key),
    };
    swarm.request(ControlRequest::UpdateNode {
        node: node.id,
        version: node.meta.version,
        spec,
    })
}

fn message(swarm: &Swarm, host: HostId) -> Option<&str> {
    Some(&swarm.tables()?.node(swarm.world.hosts[host.0].node)?.status.message)
}

pub(super) fn is_ready_to_reboot(swarm: &Swarm, host: HostId) -> bool {
    message(swarm, host).is_some_and(|message| message.starts_with(READY_TO_REBOOT))
}

pub(super) fn begin_maintenance(swarm: &mut Swarm, host: HostId) {
    set_label(swarm, host, MAINTENANCE, Some("true")).unwrap();
    swarm.run_while("the node is ready to reboot", |swarm| !is_ready_to_reboot(swarm, host));
}

pub(super) fn shut_down(swarm: &mut Swarm, host: HostId) {
    swarm.world.feed_agent(host, Input::HostShutdown);
    swarm.run_while("the tasks have stopped", |swarm| {
        swarm.world.hosts[host.0]
            .agent
            .as_ref()
            .is_some_and(|agent| !agent.core.is_shut_down() || agent.saving.is_some())
    });
    swarm.world.kill_daemon(host, true);
}

fn boot_and_end(swarm: &mut Swarm, host: HostId) {
    swarm.world.boot(host);
    swarm.run_for(seconds(5));
    swarm.run_until("the nodes are ready", |tables| {
        tables.nodes().all(|node| node.status.state == NodeState::Ready)
    });
    set_label(swarm, host, MAINTENANCE, None).unwrap();
}

pub(super) fn web(replicas: u64) -> ServiceSpec {
    let mode = ServiceMode::Replicated { replicas };
    let mut spec = ServiceSpec {
        name: "web".to_owned(),
        mode,
        ..ServiceSpec::default()
    };
    spec.task.container.image = "registry.example/web:1".to_owned();
    spec
}

pub(super) fn deploy(swarm: &mut Swarm, spec: ServiceSpec) {
    swarm
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    swarm.run_for(seconds(1));
    swarm.run_until("the tasks run", is_settled);
}

fn is_settled(tables: &Tables) -> bool {
    tables
        .tasks()
        .all(|task| task.status.state == TaskState::Running || task.status.state.is_terminal())
}

/// Returns the host of each running container.
pub(super) fn containers(swarm: &Swarm) -> Vec<HostId> {
    swarm
        .world
        .hosts
        .iter()
        .flat_map(|host| host.kernel.running().map(|_| host.id))
        .collect()
}

#[test]
fn a_database_keeps_its_data_and_its_node_whatever_its_labels_say() {
    let mut group = waiting("false");
    group.labels.insert(HOME.to_owned(), "true".to_owned());
    let mut binds = service("data");
    let kind = MountKind::Bind {
        source: "/srv/db".to_owned(),
        options: Default::default(),
    };
    binds.task.container.mounts = vec![Mount::new(kind, "/data")];
    let cases = [
        ("no label", service("data")),
        ("false", waiting("false")),
        ("group", group),
        ("bind mount", binds),
    ];
    for (case, spec) in cases {
        for seed in seeds("0..2") {
            let mut swarm = Swarm::new(seed, Some(spec.clone()), case);
            let home = containers(&swarm)[0];
            begin_maintenance(&mut swarm, home);
            assert_eq!(containers(&swarm), [home], "{}", swarm.case);
            if seed % 2 == 0 {
                shut_down(&mut swarm, home);
            } else {
                swarm.world.kill_daemon(home, true);
            }
            let leader = swarm.world.leader().unwrap();
            swarm.world.kill_daemon(leader, false);
            swarm.run_for(seconds(10));
            swarm.world.boot(leader);
            swarm.run_for(seconds(20));
            assert_eq!(containers(&swarm), [], "{}", swarm.case);
            assert!(
                swarm.explain().contains("--label-rm shoal.maintenance"),
                "{}",
                swarm.explain()
            );
            boot_and_end(&mut swarm, home);
            swarm.run_for(seconds(10));
            assert_eq!(containers(&swarm), [home], "{}", swarm.case);
        }
    }
}

#[test]
fn a_database_restarts_in_place_during_maintenance_and_an_update_adds_no_second_writer() {
    let mut swarm = Swarm::new(0, Some(service("data")), "restart");
    let home = swarm.writers()[0];
    begin_maintenance(&mut swarm, home);
    swarm.fail_containers(home);
    swarm.expect_writers(&[home]);
    swarm.update(|spec| spec.task.container.args = vec!["new".to_owned()]);
    swarm.run_for(seconds(10));
    assert_eq!(swarm.writers(), [home]);
    shut_down(&mut swarm, home);
    boot_and_end(&mut swarm, home);
    swarm.run_while("the update runs", |swarm| {
        let latest = swarm.world.scenario.starts.last().unwrap();
        latest.command != "db new"
    });
    assert_eq!(swarm.writers(), [home]);
}

#[test]
fn a_reader_starts_beside_the_written_volume_and_waits_for_it_during_a_reboot() {
    let mut swarm = Swarm::new(0, Some(service("data")), "reader");
    let home = containers(&swarm)[0];
    let mut reader = service("data");
    reader.name = "reader".to_owned();
    reader.task.container.mounts[0].read_only = true;
    deploy(&mut swarm, reader);
    assert_eq!(containers(&swarm), [home, home]);
    begin_maintenance(&mut swarm, home);
    shut_down(&mut swarm, home);
    swarm.run_for(seconds(20));
    assert_eq!(containers(&swarm), []);
    boot_and_end(&mut swarm, home);
    swarm.run_for(seconds(10));
    assert_eq!(containers(&swarm), [home, home]);
}

#[test]
fn a_standby_takes_over_only_when_the_maintenance_is_ended() {
    let mut swarm = start(0, labelled(STANDBY_AUTOMATIC_FAILOVER), "standby");
    let home = swarm.writers()[0];
    begin_maintenance(&mut swarm, home);
    shut_down(&mut swarm, home);
    swarm.run_for(seconds(40));
    assert_eq!(swarm.writers(), []);
    boot_and_end(&mut swarm, home);
    swarm.expect_writers(&[home]);
    assert_eq!(swarm.losses, 0);

    swarm.run_for(seconds(5));
    begin_maintenance(&mut swarm, home);
    shut_down(&mut swarm, home);
    swarm.run_for(seconds(20));
    assert!(backup_record(&swarm).unwrap().switch.is_none());
    set_label(&mut swarm, home, MAINTENANCE, None).unwrap();
    let other_worker = (MANAGERS..HOSTS).map(HostId).find(|host| *host != home).unwrap();
    swarm.expect_writers(&[other_worker]);
}

#[test]
fn stateless_tasks_keep_their_count_while_every_host_reboots_and_then_spread_again() {
    for seed in seeds("0..2") {
        let mut swarm = Swarm::form(seed, FormatVersion::CURRENT, "all hosts");
        deploy(&mut swarm, web(HOSTS as u64));
        let keeps_count = |swarm: &Swarm| assert!(containers(swarm).len() >= HOSTS, "{}", swarm.case);
        for host in (0..HOSTS).map(HostId) {
            set_label(&mut swarm, host, MAINTENANCE, Some("true")).unwrap();
            swarm.run_while("the node is ready to reboot", |swarm| {
                keeps_count(swarm);
                !is_ready_to_reboot(swarm, host)
            });
            assert!(!containers(&swarm).contains(&host), "{}", swarm.case);
            set_label(&mut swarm, host, REBOOT_FROM, Some("boot")).unwrap();
            shut_down(&mut swarm, host);
            let until = swarm.world.now() + seconds(8);
            swarm.run_while("the host boots", |swarm| {
                keeps_count(swarm);
                swarm.world.now() < until
            });
            boot_and_end(&mut swarm, host);
        }
        swarm.run_while("each host has a task", |swarm| {
            keeps_count(swarm);
            containers(swarm) != Vec::from_iter((0..HOSTS).map(HostId))
        });
    }
}

#[test]
fn tasks_that_write_to_host_paths_do_not_move_to_a_rebooted_node() {
    let mut swarm = Swarm::form(0, FormatVersion::CURRENT, "host paths");
    let host = HostId(MANAGERS);
    begin_maintenance(&mut swarm, host);
    let mut spec = web(HOSTS as u64);
    spec.update.order = UpdateOrder::StartFirst;
    let kind = MountKind::Bind {
        source: "/srv/web".to_owned(),
        options: Default::default(),
    };
    spec.task.container.mounts = vec![Mount::new(kind, "/data")];
    deploy(&mut swarm, spec);
    let before = containers(&swarm);
    set_label(&mut swarm, host, REBOOT_FROM, Some("boot")).unwrap();
    set_label(&mut swarm, host, MAINTENANCE, None).unwrap();
    swarm.run_for(seconds(10));
    assert_eq!(containers(&swarm), before);
}

#[test]
fn a_swarm_of_one_node_keeps_its_tasks_until_the_shutdown_and_starts_them_again() {
    let mut swarm = Swarm::form_with(0, FormatVersion::CURRENT, 1, "one node");
    let host = HostId(0);
    let mut database = service("data");
    database.task.placement.constraints.clear();
    let global = ServiceSpec {
        name: "agent".to_owned(),
        mode: ServiceMode::Global,
        ..web(1)
    };
    for spec in [database, web(3), global] {
        deploy(&mut swarm, spec);
    }
    begin_maintenance(&mut swarm, host);
    assert_eq!(containers(&swarm).len(), 5);
    assert!(
        message(&swarm, host)
            .unwrap()
            .contains("`shoal node update --label-rm shoal.maintenance h0`")
    );
    shut_down(&mut swarm, host);
    boot_and_end(&mut swarm, host);
    swarm.run_for(seconds(10));
    assert_eq!(containers(&swarm).len(), 5);
    assert!(is_settled(swarm.tables().unwrap()));
    assert_eq!(message(&swarm, host), Some(""));
}

#[test]
fn maintenance_needs_current_managers_and_other_values_of_its_label_do_not() {
    let mut swarm = Swarm::form(0, FormatVersion::V14, "older managers");
    let error = set_label(&mut swarm, HostId(0), MAINTENANCE, Some("true")).unwrap_err();
    assert!(error.message.contains("requires format version 15"), "{error:?}");
    set_label(&mut swarm, HostId(0), MAINTENANCE, Some("on Mondays")).unwrap();
}
