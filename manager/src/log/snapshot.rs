//! Snapshot files: one sealed snapshot each, written beside, synced, renamed.
//!
//! A file is whole under its name or not there, so one that does not read is damage and never passed over.
//!
//! The former snapshot's file is kept for the next one, which is written over it: the log is synced beside it, and would
//! wait for some 100 ms while a disk frees as many megabytes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_manager_core::SnapshotRecord;

use super::LogError;
use crate::keys::{DataKey, DataKeys};
use crate::limits::SNAPSHOT_PART_BYTES;
use crate::magic::has_newer_magic;
use crate::seal::{FileKey, SALT_BYTES, new_salt};

const MAGIC: &[u8; 8] = b"SHOALSN1";
const KIND: &[u8] = b"shoal raft snapshot";
/// Magic, salt, index, term, checksum of the body, checksum of all before.
const HEADER_BYTES: usize = 8 + SALT_BYTES + 8 + 8 + 4 + 4;

/// What the next snapshot is written over.
const FORMER: &str = "former-snapshot";

/// Takes the name of the snapshot at `path`; its file stays for the next.
pub(super) fn retire(path: &Path) -> Result<(), LogError> {
    fs::rename(path, path.with_file_name(FORMER)).map_err(LogError::io("rename", path))
}

/// The file that is kept for the next snapshot, if there is one.
pub(super) fn former(directory: &Path) -> PathBuf {
    directory.join(FORMER)
}

/// A snapshot's file under construction. It has no name that anybody reads before it is whole.
#[derive(Debug)]
pub struct SnapshotWriter {
    pub(super) index: u64,
    file: File,
    building: PathBuf,
    path: PathBuf,
    key: DataKey,
}

impl SnapshotWriter {
    /// Makes the file that is to lie at `path`.
    pub(super) fn create(path: PathBuf, key: &DataKey, index: u64) -> Result<Self, LogError> {
        let building = path.with_extension("tmp");
        match fs::rename(path.with_file_name(FORMER), &building) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            taken => taken.map_err(LogError::io("create", &building))?,
        }
        let file = File::options().write(true).create(true).truncate(false).open(&building);
        let file = file.map_err(LogError::io("create", &building))?;
        Ok(Self { index, file, building, path, key: key.clone() })
    }

    /// Writes the snapshot, durably. It is sealed where it lies, unless others hold its bytes too.
    ///
    /// # Errors
    /// [`LogError`] when the disk refuses.
    pub fn write(&mut self, snapshot: SnapshotRecord) -> Result<(), LogError> {
        fill(&mut self.file, &self.building, &self.key, snapshot)
    }

    /// Gives the file its name, under the log's present key; the caller syncs the directory.
    pub(super) fn finish(self, key: &DataKey) -> Result<(), LogError> {
        if self.key != *key {
            // The key was replaced while it was written.
            let snapshot = read(&self.building, &self.key.into())?;
            return write(&self.path, key, &snapshot);
        }
        fs::rename(&self.building, &self.path).map_err(LogError::io("rename", &self.building))
    }
}

/// Writes `snapshot` under `path`; the caller syncs the directory.
pub(super) fn write(path: &Path, key: &DataKey, snapshot: &SnapshotRecord) -> Result<(), LogError> {
    let mut writer = SnapshotWriter::create(path.to_owned(), key, snapshot.index)?;
    writer.write(snapshot.clone())?;
    writer.finish(key)
}

fn fill(file: &mut File, path: &Path, key: &DataKey, snapshot: SnapshotRecord) -> Result<(), LogError> {
    let failed = |action| LogError::io(action, path);
    let key_error = |_| LogError::Key { path: path.to_owned() };
    let salt = new_salt().map_err(failed("draw a salt for"))?;
    let mut body = Vec::from(snapshot.bytes);
    FileKey::new(key, &salt, KIND).and_then(|key| key.seal(0, &mut body, 0)).map_err(key_error)?;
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
    file.set_len((HEADER_BYTES + body.len()) as u64).map_err(failed("cut"))?;
    file.sync_all().map_err(failed("sync"))
}

/// Reads the snapshot at `path`.
pub(super) fn read(path: &Path, keys: &DataKeys) -> Result<SnapshotRecord, LogError> {
    let bytes = fs::read(path).map_err(LogError::io("read", path))?;
    if has_newer_magic(&bytes, MAGIC) {
        return Err(LogError::Newer { path: path.to_owned() });
    }
    let corrupt = |offset: usize| LogError::Corrupt { path: path.to_owned(), offset: offset as u64 };
    let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(|| corrupt(0))?;
    let (signed, checksum) = header.split_at(HEADER_BYTES - 4);
    if !signed.starts_with(MAGIC) || crc32fast::hash(signed).to_le_bytes() != checksum {
        return Err(corrupt(0));
    }
    let (salt, numbers) = signed[MAGIC.len()..].split_first_chunk::<SALT_BYTES>().ok_or_else(|| corrupt(0))?;
    let (index, numbers) = numbers.split_first_chunk::<8>().ok_or_else(|| corrupt(0))?;
    let (term, checksum) = numbers.split_first_chunk::<8>().ok_or_else(|| corrupt(0))?;
    if crc32fast::hash(body).to_le_bytes() != checksum {
        return Err(corrupt(HEADER_BYTES));
    }
    let open = |key| FileKey::new(key, salt, KIND).and_then(|key| key.open(0, body)).ok();
    let plain = keys.all().find_map(open).ok_or_else(|| LogError::Key { path: path.to_owned() })?;
    Ok(SnapshotRecord { index: u64::from_le_bytes(*index), term: u64::from_le_bytes(*term), bytes: Bytes::from(plain) })
}
