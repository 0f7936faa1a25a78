//! Tests of disaster recovery from one manager's disk or from a backup.

use std::time::Duration;

use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{
    ControlPlane, Input, PlaneConfig, RecoveryNode, RequestId, RestoreNode, Restored, recover, restore_backup,
};
use shoal_manager_core::{Recovery, RecoveryError};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Availability, ControlRequest, Id, NodeDescription, NodeId, NodeState, Role, TaskState};

use super::host::{TestHost, description, node, web};

const OTHER: u128 = 8;

fn recovery_node() -> RecoveryNode {
    RecoveryNode {
        raft_id: 77,
        node: node(),
        address: "10.0.0.9:2377".to_owned(),
    }
}

/// Creates a swarm with a running service and a second manager that never responds.
fn swarm_with_second_manager() -> TestHost {
    let mut host = TestHost::swarm();
    let spec = Box::new(web(2));
    host.request(ControlRequest::CreateService { spec }).unwrap();
    host.report(TaskState::Running);
    let other = NodeId::from_random(OTHER);
    let availability = Availability::Active;
    host.input(Input::AdmitNode {
        id: RequestId(900),
        node: other,
        role: Role::Manager,
        availability,
    });
    host.input(Input::CertificateRole {
        node: other,
        role: Role::Manager,
    });
    let address = "10.0.0.2:2377".to_owned();
    host.input(Input::JoinMember {
        id: RequestId(901),
        node: other,
        address,
        format_version: FormatVersion::CURRENT,
    });
    assert_eq!(host.plane.tables().members().len(), 2);
    host
}

fn plane(recovery: &Recovery) -> ControlPlane {
    ControlPlane::new(PlaneConfig::new(77, node(), [5, 6, 7, 8]), recovery.restored()).unwrap()
}

#[test]
fn recovery_applies_the_whole_log_and_demotes_other_managers() {
    let mut host = swarm_with_second_manager();
    let before = host.plane.tables().clone();
    // Entries count even without a commit index on disk.
    host.disk.hard_state = None;
    let recovery = recover(&host.disk, &recovery_node(), host.now).unwrap();
    assert_eq!(recovery.demoted, [NodeId::from_random(OTHER)]);
    let plane = plane(&recovery);
    let tables = plane.tables();
    assert_eq!(tables.index(), before.index() + 1);
    assert_eq!(plane.voters(), [77]);
    assert_eq!(
        tables.services().collect::<Vec<_>>(),
        before.services().collect::<Vec<_>>()
    );
    assert_eq!(tables.tasks().collect::<Vec<_>>(), before.tasks().collect::<Vec<_>>());
    let other = tables.node(NodeId::from_random(OTHER)).unwrap();
    assert_eq!((other.manager.as_ref(), other.spec.role), (None, Role::Worker));
    assert_eq!(tables.certificate_role(other.id), Some(Role::Worker));
    let own = tables.node(node()).unwrap().manager.clone().unwrap();
    assert_eq!((own.raft_id, own.address.as_str()), (77, "10.0.0.9:2377"));
}

#[test]
fn recovered_manager_leads_alone_and_tasks_keep_running() {
    let host = swarm_with_second_manager();
    let tasks: Vec<_> = host.plane.tables().tasks().map(|task| task.id).collect();
    let recovery = recover(&host.disk, &recovery_node(), host.now).unwrap();
    let mut after = TestHost::start(Restored::default(), 1);
    after.plane = plane(&recovery);
    after.disk = recovery.restored();
    after.now = host.now;
    after.advance(Duration::from_secs(2));
    assert!(after.plane.is_leader());
    after.open();
    after.report(TaskState::Running);
    after.advance(Duration::from_secs(20));
    let tables = after.plane.tables();
    assert_eq!(tables.tasks().map(|task| task.id).collect::<Vec<_>>(), tasks);
    assert_eq!(after.running(), 2);
    assert_eq!(
        tables.node(NodeId::from_random(OTHER)).unwrap().status.state,
        NodeState::Down
    );
}

#[test]
fn interrupted_recovery_can_be_repeated() {
    let host = swarm_with_second_manager();
    let first = recover(&host.disk, &recovery_node(), host.now).unwrap();
    let again = recover(&first.restored(), &recovery_node(), host.now).unwrap();
    let first = plane(&first);
    let again = plane(&again);
    assert_eq!(first.tables().index() + 1, again.tables().index());
    assert_eq!(
        first.tables().nodes().collect::<Vec<_>>(),
        again.tables().nodes().collect::<Vec<_>>()
    );
    assert_eq!(again.voters(), [77]);
}

#[test]
fn log_without_the_swarm_or_the_node_is_rejected() {
    let host = swarm_with_second_manager();
    let now = host.now;
    assert!(matches!(
        recover(&Restored::default(), &recovery_node(), now),
        Err(RecoveryError::NoSwarm)
    ));
    let unknown_node = RecoveryNode {
        node: NodeId::from_random(99),
        ..recovery_node()
    };
    assert!(matches!(
        recover(&host.disk, &unknown_node, now),
        Err(RecoveryError::NotMember(_))
    ));
    let mut gap = host.disk.clone();
    gap.entries.remove(0);
    assert!(matches!(
        recover(&gap, &recovery_node(), now),
        Err(RecoveryError::Restore(_))
    ));
}

#[test]
fn backup_is_restored_on_a_new_node() {
    let host = swarm_with_second_manager();
    let snapshot = StoreSnapshot::new(host.plane.tables(), Vec::new(), Vec::new())
        .encode()
        .unwrap();
    let fresh = NodeId::from_random(55);
    let restore_node = RestoreNode {
        manager: RecoveryNode {
            node: fresh,
            ..recovery_node()
        },
        description: NodeDescription {
            hostname: "fresh".to_owned(),
            ..description()
        },
        availability: Availability::Active,
        data_path_address: "10.0.0.9".to_owned(),
    };
    let recovery = restore_backup(&snapshot, &restore_node, host.now).unwrap();
    let tables = plane(&recovery).tables().clone();
    let states: Vec<_> = tables
        .nodes()
        .map(|node| (node.id == fresh, node.status.state, node.spec.role))
        .collect();
    assert_eq!(
        states
            .iter()
            .filter(|state| **state == (false, NodeState::Down, Role::Worker))
            .count(),
        2
    );
    assert!(states.contains(&(true, NodeState::Ready, Role::Manager)));
    assert_eq!(tables.members().len(), 1);
    assert!(matches!(
        restore_backup(&snapshot[..snapshot.len() / 2], &restore_node, host.now),
        Err(RecoveryError::Snapshot(_))
    ));
}
