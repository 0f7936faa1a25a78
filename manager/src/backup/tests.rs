//! Tests of backup round trips, encryption and corruption detection.

use shoal_manager_core::store::PendingState;
use shoal_proto::model::{
    Cluster, ClusterSpec, Id, JoinTokens, Meta, RootCa, SecretOrConfig, SecretOrConfigId, SecretOrConfigSpec, Timestamp,
};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const KEY: &str = "-----BEGIN PRIVATE KEY----- of the root";

fn snapshot() -> StoreSnapshot {
    let mut pending_state = PendingState::new(Tables::default(), 7, NOW);
    pending_state.put(Cluster {
        id: ClusterId::from_random(3),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCa {
            certificate_pem: "root".to_owned(),
            key_pem: Sensitive(KEY.to_owned()),
            ..RootCa::default()
        },
        join_tokens: JoinTokens {
            worker: Sensitive::default(),
            manager: Sensitive::default(),
        },
        unlock_key: None,
        default_address_pool: Vec::new(),
        subnet_size: 24,
        data_path_port: 4789,
        format_version: Default::default(),
        has_volume_records: false,
        user_ca: None,
        restored_at: None,
        recovery: None,
        routes: Default::default(),
    });
    pending_state.prepare();
    StoreSnapshot::new(pending_state.tables(), Vec::new(), Vec::new())
}

fn passphrase(text: &str) -> Sensitive {
    Sensitive(text.to_owned())
}

fn contains(file: &[u8], text: &str) -> bool {
    file.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn encrypted_backup_round_trips_and_hides_the_ca_key() {
    let file = write(&snapshot(), NOW, Some(&passphrase("right"))).unwrap();
    assert!(!contains(&file, KEY));
    let backup = read(&file, Some(&passphrase("right"))).unwrap();
    assert_eq!(backup.header.index, 7);
    assert_eq!(backup.cluster().unwrap().root_ca.key_pem.0, KEY);
    assert_eq!(backup.counts(), BackupCounts::default());
    assert!(matches!(
        read(&file, Some(&passphrase("wrong"))),
        Err(BackupError::WrongPassphrase)
    ));
    assert!(matches!(read(&file, None), Err(BackupError::PassphraseRequired)));
    assert!(matches!(
        write(&snapshot(), NOW, Some(&passphrase(""))),
        Err(BackupError::EmptyPassphrase)
    ));
}

#[test]
fn backup_without_passphrase_is_plaintext() {
    let file = write(&snapshot(), NOW, None).unwrap();
    assert!(contains(&file, KEY), "the backup should be plaintext");
    assert_eq!(read(&file, None).unwrap().header.encryption, None);
}

#[test]
fn detects_every_truncation_and_flipped_byte() {
    let file = write(&snapshot(), NOW, None).unwrap();
    for length in 0..file.len() {
        assert!(read(&file[..length], None).is_err(), "truncated at {length}");
    }
    for offset in 0..file.len() {
        let mut flipped = file.clone();
        flipped[offset] ^= 0x10;
        assert!(read(&flipped, None).is_err(), "flipped at {offset}");
    }
}

#[test]
fn distinguishes_corruption_newer_format_and_unrelated_files() {
    let file = write(&snapshot(), NOW, None).unwrap();
    let mut damaged = file.clone();
    damaged[40] ^= 1;
    assert!(matches!(read(&damaged, None), Err(BackupError::Damaged { .. })));
    let mut newer = file;
    newer[8] = 2;
    assert!(matches!(read(&newer, None), Err(BackupError::Newer { found: 2 })));
    assert!(matches!(
        read(b"PK\x03\x04 something else", None),
        Err(BackupError::NotABackup)
    ));
    assert!(matches!(read(b"", None), Err(BackupError::NotABackup)));
}

#[test]
fn modified_header_with_valid_checksum_fails_to_decrypt() {
    let file = write(&snapshot(), NOW, Some(&passphrase("right"))).unwrap();
    let mut changed = file[..file.len() - CHECKSUM_BYTES].to_vec();
    let at = changed.windows(9).position(|window| window == b"\"index\":7").unwrap();
    changed[at + 8] = b'8';
    let checksum: [u8; CHECKSUM_BYTES] = Sha256::digest(&changed).into();
    changed.extend_from_slice(&checksum);
    assert!(matches!(
        read(&changed, Some(&passphrase("right"))),
        Err(BackupError::WrongPassphrase)
    ));
}

#[test]
fn objects_are_counted() {
    let tables = snapshot().into_tables();
    let mut pending_state = PendingState::new(tables, 8, NOW);
    let secret = SecretOrConfig {
        id: SecretOrConfigId::from_random(1),
        meta: Meta::default(),
        kind: SecretOrConfigKind::Secret,
        spec: SecretOrConfigSpec::default(),
        is_manual: false,
    };
    pending_state.put(secret);
    pending_state.prepare();
    let file = write(
        &StoreSnapshot::new(pending_state.tables(), Vec::new(), Vec::new()),
        NOW,
        None,
    )
    .unwrap();
    assert_eq!(read(&file, None).unwrap().counts().secrets, 1);
}
