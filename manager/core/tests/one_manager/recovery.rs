//! A swarm that goes on from what one manager's disk holds.

use std::time::Duration;

use shoal_manager_core::store::Image;
use shoal_manager_core::{ControlPlane, Founder, Input, PlaneConfig, RequestId, Restored, Survivor, recover, refound};
use shoal_manager_core::{Recovery, RecoveryError};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Availability, ControlRequest, Id, NodeDescription, NodeId, NodeState, Role, TaskState};

use super::host::{Host, description, node, web};

const OTHER: u128 = 8;

fn survivor() -> Survivor {
    Survivor { raft_id: 77, node: node(), address: "10.0.0.9:2377".to_owned() }
}

/// A swarm with a service that runs and a second manager that never answers.
fn with_another() -> Host {
    let mut host = Host::swarm();
    let spec = Box::new(web(2));
    host.ask(ControlRequest::CreateService { spec }).unwrap();
    host.report(TaskState::Running);
    let other = NodeId::from_random(OTHER);
    let availability = Availability::Active;
    host.input(Input::AdmitNode { id: RequestId(900), node: other, role: Role::Manager, availability });
    host.input(Input::CertificateRole { node: other, role: Role::Manager });
    let address = "10.0.0.2:2377".to_owned();
    host.input(Input::JoinMember { id: RequestId(901), node: other, address, format_version: FormatVersion::CURRENT });
    assert_eq!(host.plane.tables().members().len(), 2);
    host
}

fn plane(recovery: &Recovery) -> ControlPlane {
    ControlPlane::new(PlaneConfig::new(77, node(), [5, 6, 7, 8]), recovery.restored()).unwrap()
}

#[test]
fn everything_in_the_log_is_taken_and_the_others_are_dismissed() {
    let mut host = with_another();
    let before = host.plane.tables().clone();
    // No commit index on disk: what the log holds counts all the same.
    host.disk.hard_state = None;
    let recovery = recover(&host.disk, &survivor(), host.now).unwrap();
    assert_eq!(recovery.dismissed, [NodeId::from_random(OTHER)]);
    let plane = plane(&recovery);
    let tables = plane.tables();
    assert_eq!(tables.index(), before.index() + 1);
    assert_eq!(plane.voters(), [77]);
    assert_eq!(tables.services().collect::<Vec<_>>(), before.services().collect::<Vec<_>>());
    assert_eq!(tables.tasks().collect::<Vec<_>>(), before.tasks().collect::<Vec<_>>());
    let other = tables.node(NodeId::from_random(OTHER)).unwrap();
    assert_eq!((other.manager.as_ref(), other.spec.role), (None, Role::Worker));
    assert_eq!(tables.certificate_role(other.id), Some(Role::Worker));
    let own = tables.node(node()).unwrap().manager.clone().unwrap();
    assert_eq!((own.raft_id, own.address.as_str()), (77, "10.0.0.9:2377"));
}

#[test]
fn the_survivor_leads_alone_and_its_tasks_run_on() {
    let host = with_another();
    let tasks: Vec<_> = host.plane.tables().tasks().map(|task| task.id).collect();
    let recovery = recover(&host.disk, &survivor(), host.now).unwrap();
    let mut after = Host::start(Restored::default(), 1);
    (after.plane, after.disk, after.now) = (plane(&recovery), recovery.restored(), host.now);
    after.pass(Duration::from_secs(2));
    assert!(after.plane.is_leader());
    after.open();
    after.report(TaskState::Running);
    after.pass(Duration::from_secs(20));
    let tables = after.plane.tables();
    assert_eq!(tables.tasks().map(|task| task.id).collect::<Vec<_>>(), tasks);
    assert_eq!(after.running(), 2);
    assert_eq!(tables.node(NodeId::from_random(OTHER)).unwrap().status.state, NodeState::Down);
}

#[test]
fn a_recovery_that_was_cut_off_is_made_again() {
    let host = with_another();
    let first = recover(&host.disk, &survivor(), host.now).unwrap();
    let again = recover(&first.restored(), &survivor(), host.now).unwrap();
    let (first, again) = (plane(&first), plane(&again));
    assert_eq!(first.tables().index() + 1, again.tables().index());
    assert_eq!(first.tables().nodes().collect::<Vec<_>>(), again.tables().nodes().collect::<Vec<_>>());
    assert_eq!(again.voters(), [77]);
}

#[test]
fn a_log_without_the_swarm_or_the_node_is_refused() {
    let host = with_another();
    let now = host.now;
    assert!(matches!(recover(&Restored::default(), &survivor(), now), Err(RecoveryError::NoSwarm)));
    let stranger = Survivor { node: NodeId::from_random(99), ..survivor() };
    assert!(matches!(recover(&host.disk, &stranger, now), Err(RecoveryError::NotMember(_))));
    let mut gap = host.disk.clone();
    gap.entries.remove(0);
    assert!(matches!(recover(&gap, &survivor(), now), Err(RecoveryError::Restore(_))));
}

#[test]
fn a_backup_goes_on_under_another_node() {
    let host = with_another();
    let image = Image::of(host.plane.tables(), Vec::new(), Vec::new()).encode().unwrap();
    let fresh = NodeId::from_random(55);
    let founder = Founder {
        manager: Survivor { node: fresh, ..survivor() },
        description: NodeDescription { hostname: "fresh".to_owned(), ..description() },
        availability: Availability::Active,
        data_path_address: "10.0.0.9".to_owned(),
    };
    let recovery = refound(&image, &founder, host.now).unwrap();
    let tables = plane(&recovery).tables().clone();
    let states: Vec<_> = tables.nodes().map(|node| (node.id == fresh, node.status.state, node.spec.role)).collect();
    assert_eq!(states.iter().filter(|state| **state == (false, NodeState::Down, Role::Worker)).count(), 2);
    assert!(states.contains(&(true, NodeState::Ready, Role::Manager)));
    assert_eq!(tables.members().len(), 1);
    assert!(matches!(refound(&image[..image.len() / 2], &founder, host.now), Err(RecoveryError::Image(_))));
}
