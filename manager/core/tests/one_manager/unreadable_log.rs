//! A manager whose log holds an entry that it cannot decode halts there and loses nothing.

use std::time::Duration;

use shoal_manager_core::store::{PendingState, StoreSnapshot};
use shoal_manager_core::{RecoveryError, RecoveryNode, RestoreError, Restored, recover};
use shoal_proto::model::{ControlErrorKind, ControlRequest, NetworkSpec};

use super::host::{TestHost, node, web};

/// Renames an enum variant in the log, and returns the index of the first entry that has it.
fn rename_variant(disk: &mut Restored, from: &[u8], to: &[u8]) -> u64 {
    let mut changed = Vec::new();
    for entry in &mut disk.entries {
        let mut bytes = entry.bytes.to_vec();
        while let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
            bytes[at..at + to.len()].copy_from_slice(to);
            changed.push(entry.index);
        }
        entry.bytes = bytes.into();
    }
    changed[0]
}

/// A log with a service, followed by a network. Its snapshot interval makes a snapshot due after every entry.
fn log() -> Restored {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(1)) })
        .unwrap();
    let spec = Box::new(NetworkSpec {
        name: "later".to_owned(),
        ..NetworkSpec::default()
    });
    host.request(ControlRequest::CreateNetwork { spec }).unwrap();
    let snapshot = host.disk.snapshot.as_mut().unwrap();
    let tables = StoreSnapshot::decode(&snapshot.bytes).unwrap().into_tables();
    let mut pending_state = PendingState::new(tables, snapshot.index, host.now);
    pending_state.change_cluster(|cluster| cluster.spec.raft.snapshot_interval = 1);
    snapshot.bytes = StoreSnapshot::new(pending_state.tables(), host.plane.voters(), Vec::new())
        .encode()
        .unwrap()
        .into();
    host.disk
}

#[test]
fn the_manager_halts_at_the_entry_and_continues_once_it_can_read_it() {
    // Without a stored commit index the manager first wins the election, and only then reaches the entry.
    for has_commit_index in [true, false] {
        let mut disk = log();
        if !has_commit_index {
            // An encoded `HardState` that has only a term, which is higher than any in the log.
            disk.hard_state = Some(vec![8, 9].into());
        }
        let index = rename_variant(&mut disk, b"Replicated", b"FromFuture");
        let mut host = TestHost::start(disk.clone(), 3);
        host.advance(Duration::from_secs(10));
        assert_eq!(host.plane.tables().index(), index - 1);
        assert!(!host.plane.is_leader() && !host.plane.has_more());
        assert!(host.disk.snapshot.as_ref().unwrap().index < index);
        assert!(host.disk.entries.starts_with(&disk.entries));
        let error = host.request(ControlRequest::ListServices).unwrap_err();
        assert_eq!(error.kind, ControlErrorKind::Unavailable);
        for part in [format!("Raft entry {index}").as_str(), "needs an upgrade", "FromFuture"] {
            assert!(error.message.contains(part), "{error}");
        }

        rename_variant(&mut host.disk, b"FromFuture", b"Replicated");
        let mut upgraded = TestHost::start(host.disk, 4);
        upgraded.advance(Duration::from_secs(1));
        assert!(upgraded.plane.is_leader());
        let tables = upgraded.plane.tables();
        assert!(tables.service_named("web").is_some() && tables.network_named("later").is_some());
    }
}

#[test]
fn recovery_refuses_to_drop_the_entry() {
    let mut disk = log();
    let unreadable = rename_variant(&mut disk, b"Replicated", b"FromFuture");
    let recovery_node = RecoveryNode {
        raft_id: 77,
        node: node(),
        address: "10.0.0.1:2377".to_owned(),
    };
    let error = recover(&disk, &recovery_node, Default::default()).unwrap_err();
    assert!(matches!(error, RecoveryError::Restore(RestoreError::Entry { index, .. }) if index == unreadable));
}
