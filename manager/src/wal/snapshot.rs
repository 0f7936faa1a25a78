//! Snapshot files. Each holds one encrypted snapshot and is written atomically (temporary file, sync, rename).
//!
//! A file is either complete or absent, so an unreadable one is corruption and is never skipped.
//!
//! The previous snapshot's file is kept and overwritten by the next one. Deleting it would stall concurrent log syncs
//! for about 100 ms per 100 MB freed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_manager_core::SnapshotRecord;

use super::LogError;
use crate::encryption::{FileKey, SALT_BYTES, new_salt};
use crate::keys::{DataKey, DataKeys};
use crate::limits::SNAPSHOT_PART_BYTES;
use crate::magic::has_newer_magic;

const MAGIC: &[u8; 8] = b"SHOALSN1";
const KIND: &[u8] = b"shoal raft snapshot";
/// The size of the magic number, salt, index, term, body checksum and header checksum.
const HEADER_BYTES: usize = 8 + SALT_BYTES + 8 + 8 + 4 + 4;

/// The name of the retired file that the next snapshot overwrites.
const RETIRED_NAME: &str = "former-snapshot";

/// Retires the snapshot at `path`, keeping its file for reuse by the next snapshot.
pub(super) fn retire(path: &Path) -> Result<(), LogError> {
    fs::rename(path, path.with_file_name(RETIRED_NAME)).map_err(LogError::io("rename", path))
}

/// Returns the path of the retired file, which may not exist.
pub(super) fn retired_path(directory: &Path) -> PathBuf {
    directory.join(RETIRED_NAME)
}

/// Writes a snapshot to a temporary file, which readers ignore until it is committed.
#[derive(Debug)]
pub struct SnapshotWriter {
    pub(super) index: u64,
    file: File,
    temporary: PathBuf,
    path: PathBuf,
    key: DataKey,
}

impl SnapshotWriter {
    /// Creates the temporary file for a snapshot that will be stored at `path`.
    pub(super) fn create(path: PathBuf, key: &DataKey, index: u64) -> Result<Self, LogError> {
        let temporary = path.with_extension("tmp");
        match fs::rename(path.with_file_name(RETIRED_NAME), &temporary) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed.map_err(LogError::io("create", &temporary))?,
        }
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&temporary);
        let file = file.map_err(LogError::io("create", &temporary))?;
        Ok(Self {
            index,
            file,
            temporary,
            path,
            key: key.clone(),
        })
    }

    /// Writes and syncs the snapshot. It is encrypted in place, unless its buffer is shared.
    pub fn write(&mut self, snapshot: SnapshotRecord) -> Result<(), LogError> {
        write_contents(&mut self.file, &self.temporary, &self.key, snapshot)
    }

    /// Renames the file into place, re-encrypting it if the log's key has changed. The caller syncs the directory.
    pub(super) fn finish(self, key: &DataKey) -> Result<(), LogError> {
        if self.key != *key {
            // The key was rotated while the snapshot was being written.
            let snapshot = read(&self.temporary, &self.key.into())?;
            return write(&self.path, key, &snapshot);
        }
        fs::rename(&self.temporary, &self.path).map_err(LogError::io("rename", &self.temporary))
    }
}

/// Writes `snapshot` to `path`. The caller syncs the directory.
pub(super) fn write(path: &Path, key: &DataKey, snapshot: &SnapshotRecord) -> Result<(), LogError> {
    let mut writer = SnapshotWriter::create(path.to_owned(), key, snapshot.index)?;
    writer.write(snapshot.clone())?;
    writer.finish(key)
}

fn write_contents(file: &mut File, path: &Path, key: &DataKey, snapshot: SnapshotRecord) -> Result<(), LogError> {
    let failed = |action| LogError::io(action, path);
    let key_error = |_| LogError::Key { path: path.to_owned() };
    let salt = new_salt().map_err(failed("generate a salt for"))?;
    let mut body = Vec::from(snapshot.bytes);
    // The whole body is the file's only record, number 0.
    FileKey::new(key, &salt, KIND)
        .and_then(|key| key.encrypt(0, &mut body, 0))
        .map_err(key_error)?;
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend_from_slice(MAGIC);
    header.extend_from_slice(&salt);
    header.extend_from_slice(&snapshot.index.to_le_bytes());
    header.extend_from_slice(&snapshot.term.to_le_bytes());
    header.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
    file.write_all(&header).map_err(failed("write"))?;
    for part in body.chunks(SNAPSHOT_PART_BYTES) {
        file.write_all(part).map_err(failed("write"))?;
        file.sync_data().map_err(failed("sync"))?;
    }
    // A reused file may be longer than this snapshot.
    file.set_len((HEADER_BYTES + body.len()) as u64)
        .map_err(failed("truncate"))?;
    file.sync_all().map_err(failed("sync"))
}

/// Reads the snapshot at `path`.
pub(super) fn read(path: &Path, keys: &DataKeys) -> Result<SnapshotRecord, LogError> {
    let bytes = fs::read(path).map_err(LogError::io("read", path))?;
    if has_newer_magic(&bytes, MAGIC) {
        return Err(LogError::Newer { path: path.to_owned() });
    }
    let corrupt = |offset: usize| LogError::Corrupt {
        path: path.to_owned(),
        offset: offset as u64,
    };
    let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(|| corrupt(0))?;
    let (checksummed, header_checksum) = header.split_at(HEADER_BYTES - 4);
    if !checksummed.starts_with(MAGIC) || crc32fast::hash(checksummed).to_le_bytes() != header_checksum {
        return Err(corrupt(0));
    }
    let (salt, numbers) = checksummed[MAGIC.len()..]
        .split_first_chunk::<SALT_BYTES>()
        .ok_or_else(|| corrupt(0))?;
    let (index, numbers) = numbers.split_first_chunk::<8>().ok_or_else(|| corrupt(0))?;
    let (term, body_checksum) = numbers.split_first_chunk::<8>().ok_or_else(|| corrupt(0))?;
    if crc32fast::hash(body).to_le_bytes() != body_checksum {
        return Err(corrupt(HEADER_BYTES));
    }
    let try_key = |key| FileKey::new(key, salt, KIND).and_then(|key| key.decrypt(0, body)).ok();
    let plain = keys
        .all()
        .find_map(try_key)
        .ok_or_else(|| LogError::Key { path: path.to_owned() })?;
    Ok(SnapshotRecord {
        index: u64::from_le_bytes(*index),
        term: u64::from_le_bytes(*term),
        bytes: Bytes::from(plain),
    })
}
