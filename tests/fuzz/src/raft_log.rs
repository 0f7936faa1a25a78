//! The Raft log's segments and snapshots. Each part of the input is one byte that selects an action, and its data.
//!
//! | Byte, modulo 5 | Action |
//! |---|---|
//! | 0 | Appends the data to the segment as a record, encrypted and with a valid checksum. |
//! | 1 | Appends the data to the segment as it is. |
//! | 2 | Starts another segment: the data, or a valid header if there is none. |
//! | 3 | Sets the snapshot. The data is its index, its term and its plaintext. |
//! | 4 | Sets the snapshot file to the data as it is. |

use std::fs;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use shoal_manager::keys::DataKey;
use shoal_manager::wal::FileLog;

const KEY: [u8; 32] = [1; 32];
const SALT: [u8; 32] = [2; 32];
/// Each segment costs a file and a sync, and more of them reach no other code.
const SEGMENTS_MAX: usize = 3;

/// Checks that a log that opens has no gaps, and has the same contents when it is opened again.
pub fn run(input: &[u8]) -> bool {
    let directory = tempfile::tempdir().expect("failed to create a directory");
    for (name, bytes) in files(input) {
        fs::write(directory.path().join(name), bytes).expect("failed to write a file");
    }
    let open = || FileLog::open(directory.path(), DataKey(KEY)).map(|(_, restored)| restored);
    let Ok(restored) = open() else { return false };
    let covered = restored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    assert!(
        restored
            .entries
            .first()
            .is_none_or(|first| first.index.saturating_sub(1) <= covered),
        "a leading gap"
    );
    assert!(
        restored
            .entries
            .is_sorted_by(|one, next| one.index.checked_add(1) == Some(next.index)),
        "a gap"
    );
    assert_eq!(open().expect("failed to open the log again"), restored);
    !restored.entries.is_empty()
}

/// Returns the names and contents of the files that the input describes.
fn files(input: &[u8]) -> Vec<(String, Vec<u8>)> {
    let header = with_checksum([&b"SHOALLG1"[..], &SALT].concat());
    let (mut segments, mut current, mut records, mut snapshot) = (Vec::new(), header.clone(), 0, None);
    for (action, data) in crate::parts(input).filter_map(<[u8]>::split_first) {
        match (action % 5, data.split_first_chunk::<16>()) {
            (0, _) => {
                current.extend(frame(records, data));
                records += 1;
            }
            (1, _) => current.extend(data),
            (2, _) if segments.len() + 1 < SEGMENTS_MAX => {
                let next = if data.is_empty() { header.clone() } else { data.to_vec() };
                segments.push(std::mem::replace(&mut current, next));
                records = 0;
            }
            (3, Some((index_and_term, plain))) => snapshot = Some(snapshot_file(index_and_term, plain)),
            (4, _) => snapshot = Some(data.to_vec()),
            _ => {}
        }
    }
    segments.push(current);
    let segments = (1u64..)
        .zip(segments)
        .map(|(sequence, bytes)| (format!("log-{sequence:016x}"), bytes));
    segments
        .chain(snapshot.map(|bytes| (format!("snapshot-{:016x}", 1), bytes)))
        .collect()
}

fn frame(number: u64, plain: &[u8]) -> Vec<u8> {
    let body = encrypt(b"shoal raft log segment", number, plain);
    let length = (body.len() as u32).to_le_bytes();
    let checksum = crc32fast::hash(&[&length[..], &body].concat()).to_le_bytes();
    [&b"\xf5LOG"[..], &length, &checksum, &body].concat()
}

fn snapshot_file(index_and_term: &[u8], plain: &[u8]) -> Vec<u8> {
    let body = encrypt(b"shoal raft snapshot", 0, plain);
    let header = [
        &b"SHOALSN1"[..],
        &SALT,
        index_and_term,
        &crc32fast::hash(&body).to_le_bytes(),
    ]
    .concat();
    [with_checksum(header), body].concat()
}

fn with_checksum(mut header: Vec<u8>) -> Vec<u8> {
    header.extend(crc32fast::hash(&header).to_le_bytes());
    header
}

fn encrypt(kind: &[u8], number: u64, plain: &[u8]) -> Vec<u8> {
    let (secret, context) = (Salt::new(HKDF_SHA256, &SALT).extract(&KEY), [kind]);
    let key = LessSafeKey::new(
        secret
            .expand(&context, &AES_256_GCM)
            .expect("failed to derive the key")
            .into(),
    );
    let (mut nonce, mut body) = ([0; 12], plain.to_vec());
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body)
        .expect("failed to encrypt");
    body
}
