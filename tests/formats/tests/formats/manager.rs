//! What a manager stores: the Raft log, snapshots and backups.

use std::collections::BTreeSet;

use protobuf::Message;
use raft::eraftpb::{Entry, EntryType, HardState};
use shoal_format_tests::{Host, Json, MessagePack, fixture};
use shoal_manager::backup::{self, BackupHeader};
use shoal_manager::keys::{KeyFile, UnlockKey};
use shoal_manager::wal::FileLog;
use shoal_manager_core::Restored;
use shoal_manager_core::store::{Command, StoreSnapshot};
use shoal_proto::model::{Sensitive, TaskState};

/// Returns the encoded [`Command`] of a log entry, if it has one.
pub(crate) fn command(entry: &Entry) -> Option<&[u8]> {
    let bytes = if entry.get_entry_type() == EntryType::EntryNormal {
        &entry.data
    } else {
        &entry.context
    };
    (!bytes.is_empty()).then_some(&bytes[..])
}

fn open_log(host: &Host, unlock_key: Option<&UnlockKey>) -> Restored {
    let keys = KeyFile::new(&host.path("data/swarm"))
        .load(unlock_key)
        .unwrap()
        .unwrap();
    FileLog::open(&host.path("data/swarm/raft/raft"), keys).unwrap().1
}

/// Checks each command of the log, and returns the serialized names of the kinds of write in them.
fn kinds_of_write(log: &Restored) -> BTreeSet<String> {
    let mut kinds = BTreeSet::new();
    for stored in &log.entries {
        let entry = Entry::parse_from_bytes(&stored.bytes).unwrap();
        assert_eq!((entry.index, entry.term), (stored.index, stored.term));
        let Some(bytes) = command(&entry) else { continue };
        MessagePack.round_trip::<Command>(bytes);
        for write in MessagePack.tree(bytes)["writes"].as_array().unwrap() {
            kinds.extend(write.as_object().unwrap().keys().cloned());
        }
    }
    kinds
}

#[test]
fn samples() {
    MessagePack.check_samples::<Command>("raft-command");
    MessagePack.check_samples::<StoreSnapshot>("raft-snapshot");
    Json.check_samples::<BackupHeader>("backup-header");
}

#[test]
fn the_log_holds_every_kind_of_write() {
    let log = open_log(&Host::unpack("v1/manager.tar.gz"), None);
    let expected = [
        "Cluster",
        "Network",
        "Node",
        "Payload",
        "Remove",
        "Service",
        "Task",
        "TaskPatch",
        "Volume",
    ];
    assert_eq!(Vec::from_iter(kinds_of_write(&log)), expected);
    let hard_state = HardState::parse_from_bytes(log.hard_state.as_ref().unwrap()).unwrap();
    assert_eq!(hard_state.term, log.entries.last().unwrap().term);
}

#[test]
fn the_snapshot_holds_every_kind_of_object() {
    let snapshot = open_log(&Host::unpack("v1/manager.tar.gz"), None).snapshot.unwrap();
    let tables = MessagePack.round_trip::<StoreSnapshot>(&snapshot.bytes).into_tables();
    assert_eq!(tables.index(), snapshot.index);
    assert!(tables.cluster().unwrap().join_tokens.worker.0.starts_with("SWMTKN-1-"));
    assert_eq!(
        sorted(tables.nodes().map(|node| &node.description.hostname)),
        ["host1", "host2"]
    );
    assert_eq!(
        sorted(tables.networks().map(|network| &network.spec.name)),
        ["bridge", "encrypted", "host", "ingress"]
    );
    assert_eq!(
        sorted(tables.secrets_and_configs().map(|object| &object.spec.name)),
        ["key", "settings"]
    );
    assert_eq!(sorted(tables.volumes().map(|volume| &volume.spec.name)), ["shared"]);
    assert_eq!(
        sorted(tables.services().map(|service| &service.spec.name)),
        ["once", "web"]
    );
    let in_state = |state| {
        sorted(
            tables
                .tasks()
                .filter(|task| task.status.state == state)
                .map(|t| &t.service_name),
        )
    };
    assert_eq!(in_state(TaskState::Running), ["web", "web"]);
    assert_eq!(in_state(TaskState::Complete), ["once"]);
}

#[test]
fn a_locked_log_opens_only_with_the_unlock_key() {
    let host = Host::unpack("v1/locked.tar.gz");
    assert!(KeyFile::new(&host.path("data/swarm")).load(None).is_err());
    let key = std::fs::read_to_string(fixture("v1/unlock-key"))
        .unwrap()
        .parse()
        .unwrap();
    assert!(kinds_of_write(&open_log(&host, Some(&key))).contains("Payload"));
}

#[test]
fn backups_open() {
    let passphrase = Sensitive(std::fs::read_to_string(fixture("v1/backup-passphrase")).unwrap());
    for (path, passphrase) in [("v1/backup", None), ("v1/backup-encrypted", Some(&passphrase))] {
        let counts = backup::read(&std::fs::read(fixture(path)).unwrap(), passphrase)
            .unwrap()
            .counts();
        let found = [
            counts.nodes,
            counts.services,
            counts.networks,
            counts.secrets,
            counts.configs,
        ];
        assert_eq!(found, [2, 2, 4, 2, 1], "{path}");
    }
}

fn sorted<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut names: Vec<String> = names.cloned().collect();
    names.sort();
    names
}
