//! Tests the upgrade from format version 5 to 6, in which the managers begin to record which node has each volume.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlRequest, ServiceMode, ServiceSpec};

use super::swarm::{Fault, HOSTS, Swarm, forget, waiting};
use crate::network::HostId;

/// Restarts the daemons of these hosts with format version 6, one after the other.
fn upgrade(swarm: &mut Swarm, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        swarm.world.hosts[host].description.format_version = FormatVersion::V6;
        swarm.inject(HostId(host), Fault::Kill, Duration::from_millis(100));
        swarm.run_for(Duration::from_secs(3));
    }
}

fn create(spec: ServiceSpec) -> ControlRequest {
    ControlRequest::CreateService { spec: Box::new(spec) }
}

/// Creates an empty volume `data` on a host, as a user would by hand.
fn add_volume(swarm: &mut Swarm, host: usize) {
    swarm.world.hosts[host]
        .kernel
        .data
        .copies
        .entry("data".to_owned())
        .or_default();
}

#[test]
fn the_last_task_decides_before_and_after_the_upgrade() {
    let mut swarm = Swarm::form(1, FormatVersion::V5, "with a task");
    assert!(
        swarm
            .request(create(waiting("always")))
            .unwrap_err()
            .message
            .contains("requires format version 6")
    );
    swarm.request(create(waiting("true"))).unwrap();
    swarm.run_while("the task runs", |swarm| swarm.writers().is_empty());
    let [home, other] = swarm.source_and_target();
    add_volume(&mut swarm, other.0);

    upgrade(&mut swarm, [0, 1, 3, 4]);
    swarm.inject(home, Fault::Reboot, Duration::from_secs(10));
    swarm.expect_writers(&[home]);
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 0 });
    swarm.expect_writers(&[]);
    let tables = swarm.tables().unwrap();
    assert!(tables.volume_records().count() == 0 && tables.cluster().unwrap().format_version < FormatVersion::V6);

    upgrade(&mut swarm, [2]);
    let mut expected = [format!("data h{} db.1", home.0), format!("data h{} ", other.0)];
    expected.sort();
    assert_eq!(swarm.records(), expected);
    swarm.run_until("the kept task is deleted", |tables| tables.task_count() == 0);
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 1 });
    swarm.expect_writers(&[home]);
}

#[test]
fn without_a_task_a_waiting_service_stays_pending_until_one_copy_is_left() {
    let mut swarm = Swarm::form(2, FormatVersion::V5, "without a task");
    add_volume(&mut swarm, 3);
    add_volume(&mut swarm, 4);
    upgrade(&mut swarm, 0..HOSTS);
    swarm.request(create(waiting("true"))).unwrap();
    swarm.run_for(Duration::from_secs(5));
    let advice = swarm.explain();
    assert!(advice.contains("may hold its data: data on h3, data on h4"), "{advice}");
    swarm.request(forget("data", HostId(3))).unwrap();
    swarm.expect_writers(&[HostId(4)]);
    swarm.inject(HostId(3), Fault::Kill, Duration::from_millis(100));
    swarm.run_for(Duration::from_secs(3));
    assert_eq!(
        swarm.records(),
        ["data h4 db.1"],
        "a forgotten volume is not recorded again"
    );
}

#[test]
fn a_volume_that_is_created_by_hand_later_does_not_hold_a_service() {
    let mut swarm = Swarm::form(3, FormatVersion::V6, "created by hand");
    assert!(
        !swarm.tables().unwrap().has_volume_records(),
        "a swarm without volumes stores nothing new"
    );
    for host in 0..HOSTS {
        add_volume(&mut swarm, host);
    }
    swarm.run_for(Duration::from_secs(3));
    swarm.request(create(waiting("always"))).unwrap();
    swarm.run_while("the task runs", |swarm| swarm.writers().is_empty());
    assert_eq!(swarm.records().len(), 1);
}
