//! What a backup keeps, hides and refuses.

use shoal_manager_core::store::Draft;
use shoal_proto::model::{
    Cluster, ClusterSpec, Id, JoinTokens, Meta, Payload, PayloadId, PayloadSpec, RootCa, Timestamp,
};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const KEY: &str = "-----BEGIN PRIVATE KEY----- of the root";

fn image() -> Image {
    let mut draft = Draft::new(Tables::default(), 7, NOW);
    draft.put_cluster(Cluster {
        id: ClusterId::from_random(3),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCa { certificate_pem: "root".to_owned(), key_pem: Sensitive(KEY.to_owned()), ..RootCa::default() },
        join_tokens: JoinTokens { worker: Sensitive::default(), manager: Sensitive::default() },
        unlock_key: None,
        default_address_pool: Vec::new(),
        subnet_size: 24,
        data_path_port: 4789,
        format_version: Default::default(),
    });
    draft.seal();
    Image::of(draft.tables(), Vec::new(), Vec::new())
}

fn passphrase(text: &str) -> Sensitive {
    Sensitive(text.to_owned())
}

fn contains(file: &[u8], text: &str) -> bool {
    file.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn a_sealed_backup_reads_whole_and_shows_no_key() {
    let file = write(&image(), NOW, Some(&passphrase("right"))).unwrap();
    assert!(!contains(&file, KEY));
    let backup = read(&file, Some(&passphrase("right"))).unwrap();
    assert_eq!(backup.header.index, 7);
    assert_eq!(backup.cluster().unwrap().root_ca.key_pem.0, KEY);
    assert_eq!(backup.counts(), BackupCounts::default());
    assert!(matches!(read(&file, Some(&passphrase("wrong"))), Err(BackupError::Passphrase)));
    assert!(matches!(read(&file, None), Err(BackupError::Sealed)));
    assert!(matches!(write(&image(), NOW, Some(&passphrase(""))), Err(BackupError::Empty)));
}

#[test]
fn a_backup_in_the_clear_is_one_only_when_that_was_said() {
    let file = write(&image(), NOW, None).unwrap();
    assert!(contains(&file, KEY), "it is in the clear");
    assert_eq!(read(&file, None).unwrap().header.seal, None);
}

#[test]
fn every_cut_and_every_flipped_byte_is_found() {
    let file = write(&image(), NOW, None).unwrap();
    for length in 0..file.len() {
        assert!(read(&file[..length], None).is_err(), "cut at {length}");
    }
    for place in 0..file.len() {
        let mut flipped = file.clone();
        flipped[place] ^= 0x10;
        assert!(read(&flipped, None).is_err(), "flipped at {place}");
    }
}

#[test]
fn damage_a_later_format_and_another_file_are_told_apart() {
    let file = write(&image(), NOW, None).unwrap();
    let mut damaged = file.clone();
    damaged[40] ^= 1;
    assert!(matches!(read(&damaged, None), Err(BackupError::Damaged { .. })));
    let mut newer = file;
    newer[8] = 2;
    assert!(matches!(read(&newer, None), Err(BackupError::Newer { found: 2 })));
    assert!(matches!(read(b"PK\x03\x04 something else", None), Err(BackupError::Foreign)));
    assert!(matches!(read(b"", None), Err(BackupError::Foreign)));
}

#[test]
fn a_header_that_was_changed_with_its_checksum_does_not_open() {
    let file = write(&image(), NOW, Some(&passphrase("right"))).unwrap();
    let mut changed = file[..file.len() - CHECKSUM_BYTES].to_vec();
    let at = changed.windows(9).position(|window| window == b"\"index\":7").unwrap();
    changed[at + 8] = b'8';
    let checksum: [u8; CHECKSUM_BYTES] = Sha256::digest(&changed).into();
    changed.extend_from_slice(&checksum);
    assert!(matches!(read(&changed, Some(&passphrase("right"))), Err(BackupError::Passphrase)));
}

#[test]
fn objects_are_counted() {
    let tables = image().into_tables();
    let mut draft = Draft::new(tables, 8, NOW);
    let secret = Payload {
        id: PayloadId::from_random(1),
        meta: Meta::default(),
        kind: PayloadKind::Secret,
        spec: PayloadSpec::default(),
    };
    draft.put_payload(secret);
    draft.seal();
    let file = write(&Image::of(draft.tables(), Vec::new(), Vec::new()), NOW, None).unwrap();
    assert_eq!(read(&file, None).unwrap().counts().secrets, 1);
}
