//! The message about a silent manager says whether it has left the swarm or may be locked.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlRequest, Departure, Id, NodeDescription, NodeId, Role, Rotation, Sensitive,
};

use super::causes::expect;
use super::{Swarm, service};
use crate::host::description;

fn second_manager() -> NodeId {
    NodeId::from_random(3)
}

/// Adds a manager that sends no heartbeats. It never catches up, so the first one keeps its quorum.
fn with_silent_manager() -> Swarm {
    let mut swarm = Swarm::new();
    let node = second_manager();
    swarm.host.input(Input::AdmitNode {
        id: RequestId(910),
        node,
        role: Role::Manager,
        availability: Availability::Active,
    });
    swarm.host.input(Input::SessionOpened {
        node,
        session: SessionId(3),
        description: Box::new(NodeDescription {
            hostname: "three".to_owned(),
            format_version: FormatVersion::CURRENT,
            ..description()
        }),
        observed_address: IpAddr::from([10, 0, 0, 3]),
        data_path_address: None,
    });
    swarm.host.input(Input::JoinMember {
        id: RequestId(911),
        node,
        address: "10.0.0.3:2377".to_owned(),
        format_version: FormatVersion::CURRENT,
    });
    swarm.wait(1);
    assert!(swarm.host.plane.tables().node(node).unwrap().manager.is_some());
    swarm
}

#[test]
fn a_manager_that_has_left_is_told_to_join_again() {
    let mut swarm = with_silent_manager();
    swarm.host.input(Input::LeaveMember {
        id: RequestId(912),
        node: second_manager(),
    });
    expect(&mut swarm, "`shoal swarm leave`", "shoal swarm join-token manager");
}

fn turn_on_autolock(swarm: &mut Swarm) {
    let cluster = Arc::clone(swarm.host.plane.tables().cluster().unwrap());
    let mut spec = cluster.spec.clone();
    spec.autolock_managers = true;
    swarm.send(ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(spec),
        rotation: Rotation {
            unlock_key: Some(Sensitive("key".to_owned())),
            ..Rotation::default()
        },
    });
}

#[test]
fn with_autolock_the_first_advice_is_to_unlock() {
    let mut swarm = with_silent_manager();
    turn_on_autolock(&mut swarm);
    expect(&mut swarm, "stays locked", "shoal swarm unlock");
}

#[test]
fn a_service_that_is_down_after_a_reboot_names_the_lock_too() {
    let mut swarm = with_silent_manager();
    turn_on_autolock(&mut swarm);
    let node = second_manager();
    let session = SessionId(3);
    let mut spec = service("db", 1);
    spec.task.placement.constraints.push("node.hostname==three".to_owned());
    swarm.create(spec);
    swarm.wait(1);
    swarm.work(node, session);
    swarm.host.input(Input::Departure {
        node,
        session,
        departure: Departure::Shutdown,
    });
    swarm.host.input(Input::SessionClosed { node, session });
    expect(&mut swarm, "was shut down", "shoal swarm unlock");
    assert!(swarm.announced()[0].problem.fix.contains("data root is mounted"));
}
