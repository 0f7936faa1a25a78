//! Requests that reach a leader at a bad moment, which random faults rarely arrange.

use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlErrorKind, ControlRequest, NodeSpec, Role};

use super::backups::{assert_has, seconds};
use super::swarm::{Fault, HOSTS, MANAGERS, Swarm, service};
use crate::network::{Cut, HostId, HostSet};

fn form() -> (Swarm, HostId) {
    let swarm = Swarm::form(0, FormatVersion::CURRENT, "leaders");
    let leader = swarm.world.leader().unwrap();
    (swarm, leader)
}

#[test]
fn a_leader_that_is_cut_off_answers_no_read() {
    let (mut swarm, leader) = form();
    swarm.begin_fault(leader, Fault::Partition);
    let error = swarm
        .request(ControlRequest::GetNode {
            reference: "h0".to_owned(),
        })
        .unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Unavailable);
}

#[test]
fn a_leader_whose_transfer_fails_continues_from_its_uncommitted_writes() {
    let (mut swarm, leader) = form();
    // The followers still hear the leader, so they start no election.
    swarm.world.network.cut(Cut {
        from: HostSet::first(HOSTS),
        to: HostSet::default().with(leader),
    });
    swarm.submit(ControlRequest::CreateService {
        spec: Box::new(service("data")),
    });
    swarm.run_for(Duration::from_millis(20));
    swarm.world.feed_manager(leader, Input::TransferLeadership);
    swarm.run_while("the transfer begins", |swarm| swarm.world.leader().is_some());
    swarm.run_until("the transfer fails", |_| true);
    assert!(swarm.tables().unwrap().service_named("db").is_none());
    swarm.repair(leader);
    swarm.run_until("the write is committed", |tables| tables.service_named("db").is_some());
    let error = swarm
        .request(ControlRequest::CreateService {
            spec: Box::new(service("data")),
        })
        .unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Conflict);
}

#[test]
fn a_manager_that_the_quorum_needs_is_not_demoted() {
    let (mut swarm, leader) = form();
    let followers: Vec<HostId> = (0..MANAGERS).map(HostId).filter(|host| *host != leader).collect();
    swarm.begin_fault(followers[0], Fault::Reboot);
    swarm.run_for(seconds(5));
    let node = swarm
        .tables()
        .unwrap()
        .node(swarm.world.hosts[followers[1].0].node)
        .unwrap();
    let spec = NodeSpec {
        role: Role::Worker,
        ..node.spec.clone()
    };
    let demotion = ControlRequest::UpdateNode {
        node: node.id,
        version: node.meta.version,
        spec,
    };
    assert_has(&swarm.request(demotion).unwrap_err().message, "quorum");
}
