//! Tests that a manager with a Raft entry that it cannot decode reports that it needs an upgrade, and rejects recovery.

use shoal_manager::wal::{FileLog, LogStore};
use shoal_manager::{Manager, ManagerError};
use shoal_manager_core::{Persist, RecoveryError, RestoreError};
use shoal_proto::model::{ControlErrorKind, ControlRequest};

use crate::host::{Swarm, TestHost, create, service_names, with_deadline};

/// Renames an enum variant in every entry of a stopped manager's log.
fn rename_variant(swarm: &Swarm, host: &TestHost, from: &[u8], to: &[u8]) {
    let config = swarm.config(host);
    let (mut log, restored) = FileLog::open(&config.data_dir.join("raft"), config.data_keys).unwrap();
    let mut entries = restored.entries;
    for entry in &mut entries {
        let mut bytes = entry.bytes.to_vec();
        while let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
            bytes[at..at + to.len()].copy_from_slice(to);
        }
        entry.bytes = bytes.into();
    }
    log.append(Persist {
        entries,
        must_sync: true,
        ..Persist::default()
    })
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_recovery_fail_until_the_entry_is_readable() {
    let swarm = Swarm::new();
    let mut host = swarm.bootstrap().await;
    create(&host.handle(), "web").await.unwrap();
    host.kill().await;
    rename_variant(&swarm, &host, b"Replicated", b"FromFuture");

    host.start(&swarm).await;
    let handle = host.handle();
    // On a busy machine the first request can time out before the manager has reached the entry.
    with_deadline("an error that asks for an upgrade", async {
        loop {
            let error = handle.call(ControlRequest::ListServices).await.unwrap_err();
            assert_eq!(error.kind, ControlErrorKind::Unavailable);
            if error.message.contains("needs an upgrade") {
                break;
            }
        }
    })
    .await;
    host.kill().await;

    let error = Manager::recover(swarm.config(&host)).await.unwrap_err();
    assert!(
        matches!(
            error,
            ManagerError::Recovery(RecoveryError::Restore(RestoreError::Entry { .. }))
        ),
        "{error:?}"
    );

    rename_variant(&swarm, &host, b"FromFuture", b"Replicated");
    // The refused recovery may not have released the port yet.
    host.address = "127.0.0.1:0".to_owned();
    host.start(&swarm).await;
    host.wait_until_leader().await;
    assert_eq!(service_names(&host.handle()).await, ["web"]);
}
