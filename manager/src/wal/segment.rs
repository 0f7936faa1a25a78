//! One log segment: a header, then framed and encrypted records, then preallocated zeros.
//!
//! A frame consists of a magic number, a length, a checksum of length and body, and the body. The checksum
//! distinguishes a torn or corrupt frame from one encrypted with a different key. Each append writes and syncs one
//! frame, so only the last frame of the last segment can be torn. An invalid frame followed by a valid one is
//! corruption and causes an error.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use shoal_fs::disk::reserve;
use shoal_fs::{Durability, write_atomic};

use super::record::Record;
use super::{LogError, sync_directory};
use crate::encryption::{FileKey, SALT_BYTES, TAG_BYTES, new_salt};
use crate::keys::{DataKey, DataKeys};
use crate::limits::SEGMENT_GROWTH_BYTES;
use crate::magic::has_newer_magic;

const HEADER_MAGIC: &[u8; 8] = b"SHOALLG1";
/// The size of the magic number, the salt and the header's checksum.
const HEADER_BYTES: usize = 8 + SALT_BYTES + 4;
const FRAME_MAGIC: &[u8; 4] = b"\xf5LOG";
/// The size of a frame's magic number, length and checksum.
const FRAME_HEADER_BYTES: usize = 4 + 4 + 4;
const KIND: &[u8] = b"shoal raft log segment";
static ZEROS: [u8; SEGMENT_GROWTH_BYTES] = [0; SEGMENT_GROWTH_BYTES];

/// A segment being written.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    file: File,
    path: PathBuf,
    key: KeyInUse,
    /// The number of records written, which is the next record's nonce.
    records: u64,
    end: u64,
    /// The size of the file, including the preallocated zeros after `end`.
    allocated: u64,
}

/// The decoded contents of a segment.
#[derive(Debug)]
pub(super) struct SegmentContents {
    pub(super) records: Vec<Record>,
    /// The offset at which the last valid frame ends.
    pub(super) end: u64,
    pub(super) tail: Tail,
}

/// The data after the last valid frame.
#[derive(Debug)]
pub(super) enum Tail {
    /// The end of the file.
    None,
    /// Preallocated space that was never written.
    Zeros,
    /// The bytes of an invalid last frame, without trailing zeros. An interrupted write cannot be told from corruption.
    Torn(Vec<u8>),
}

struct KeyInUse(FileKey);

impl std::fmt::Debug for KeyInUse {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("KeyInUse(<hidden>)")
    }
}

impl SegmentWriter {
    /// Atomically creates a segment whose first record is `first`. The caller syncs the directory. On a full disk, the
    /// file comes from the daemon's reserve.
    pub(super) fn create(path: &Path, key: &DataKey, first: &Record) -> Result<Self, LogError> {
        let temporary = path.with_extension("tmp");
        match Self::create_via(&temporary, path, key, first) {
            Err(LogError::Full { .. }) if reserve::take_file(&temporary) => {
                tracing::warn!(segment = %path.display(), "the disk is full, so the Raft log is using reserved space");
                Self::create_via(&temporary, path, key, first)
            }
            created => created,
        }
    }

    /// Writes the new segment to `temporary`, and renames it to `path`. If `temporary` exists, as a file from the
    /// reserve does, it is overwritten in place, so that its blocks become the preallocated space.
    fn create_via(temporary: &Path, path: &Path, key: &DataKey, first: &Record) -> Result<Self, LogError> {
        let failed = |action| LogError::io(action, temporary);
        let (mut contents, key) = new_header(key, path)?;
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(temporary);
        let file = file.map_err(failed("create"))?;
        let allocated = file.metadata().map_err(failed("read"))?.len().max(HEADER_BYTES as u64);
        contents.resize(allocated as usize, 0);
        file.write_all_at(&contents, 0).map_err(failed("write"))?;
        let mut segment = Self {
            file,
            path: path.to_owned(),
            key: KeyInUse(key),
            records: 0,
            end: HEADER_BYTES as u64,
            allocated,
        };
        segment.append(first)?;
        segment.file.sync_all().map_err(failed("sync"))?;
        std::fs::rename(temporary, path).map_err(failed("rename"))?;
        Ok(segment)
    }

    /// Appends a record and syncs it.
    pub(super) fn append(&mut self, record: &Record) -> Result<(), LogError> {
        let frame = encrypt_frame(&self.key.0, self.records, record, &self.path)?;
        self.preallocate(frame.len() as u64)?;
        self.file
            .write_all_at(&frame, self.end)
            .map_err(LogError::io("write", &self.path))?;
        self.file.sync_data().map_err(LogError::io("sync", &self.path))?;
        self.records += 1;
        self.end += frame.len() as u64;
        Ok(())
    }

    /// Finishes the segment by truncating unused preallocated space.
    pub(super) fn finish(self) -> Result<(), LogError> {
        truncate(&self.file, &self.path, self.end)
    }

    pub(super) fn len(&self) -> u64 {
        self.end
    }

    /// Preallocates space by writing zeros, so that later syncs need not allocate blocks or change the file length. A
    /// full disk is detected here, before any record data is written.
    fn preallocate(&mut self, bytes: u64) -> Result<(), LogError> {
        while self.end + bytes > self.allocated {
            // On a nearly full disk the write may be short, and still make enough room for the record.
            let written = self
                .file
                .write_at(&ZEROS, self.allocated)
                .map_err(LogError::io("extend", &self.path))?;
            self.allocated += written as u64;
        }
        Ok(())
    }
}

impl SegmentContents {
    /// Reads a segment. Corruption in the middle is an error; an invalid end is reported in `tail`.
    pub(super) fn read(path: &Path, keys: &DataKeys) -> Result<Self, LogError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|mut file| file.read_to_end(&mut bytes))
            .map_err(LogError::io("read", path))?;
        if has_newer_magic(&bytes, HEADER_MAGIC) {
            return Err(LogError::Newer { path: path.to_owned() });
        }
        let corrupt = |offset: usize| LogError::Corrupt {
            path: path.to_owned(),
            offset: offset as u64,
        };
        let salt = header_salt(&bytes).ok_or_else(|| corrupt(0))?;
        let key = find_file_key(keys, &salt, frame_at(&bytes, HEADER_BYTES), path)?;
        let mut contents = Self {
            records: Vec::new(),
            end: HEADER_BYTES as u64,
            tail: Tail::None,
        };
        let mut offset = HEADER_BYTES;
        while let Some(encrypted) = frame_at(&bytes, offset) {
            let number = contents.records.len() as u64;
            let plain = key
                .decrypt(number, encrypted)
                .map_err(|_| LogError::Key { path: path.to_owned() })?;
            contents
                .records
                .push(Record::read(plain.into()).ok_or_else(|| corrupt(offset))?);
            offset += FRAME_HEADER_BYTES + encrypted.len();
        }
        contents.end = offset as u64;
        contents.tail = match &bytes[offset..] {
            [] => Tail::None,
            rest if rest.iter().all(|byte| *byte == 0) => Tail::Zeros,
            rest if contains_later_frame(rest) => return Err(corrupt(offset)),
            rest => Tail::Torn(without_trailing_zeros(rest).to_vec()),
        };
        Ok(contents)
    }

    /// Atomically replaces a finished segment with its records encrypted under `key`. The caller syncs the directory.
    pub(super) fn reencrypt(&self, path: &Path, key: &DataKey) -> Result<(), LogError> {
        let temporary = path.with_extension("tmp");
        let (mut bytes, key) = new_header(key, path)?;
        for (number, record) in self.records.iter().enumerate() {
            bytes.append(&mut encrypt_frame(&key, number as u64, record, path)?);
        }
        write_atomic(&temporary, path, &bytes, 0o666, Durability::ContentSynced)
            .map_err(LogError::io("write", &temporary))
    }

    /// Truncates the segment after its last valid frame. A torn frame is first copied to `<segment>.dropped`.
    pub(super) fn truncate_tail(&self, path: &Path) -> Result<(), LogError> {
        if let Tail::Torn(bytes) = &self.tail {
            let copy = path.with_extension("dropped");
            let saved = File::create(&copy).and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
            saved.map_err(LogError::io("write", &copy))?;
            sync_directory(path.parent().unwrap_or(path))?;
            tracing::warn!(
                segment = %path.display(),
                offset = self.end,
                bytes = bytes.len(),
                copy = %copy.display(),
                "dropping an incomplete or damaged frame at the end of the Raft log; this is expected after a crash \
                 during a write, but otherwise this manager has lost its last write"
            );
        }
        let file = OpenOptions::new()
            .write(true)
            .open(path)
            .map_err(LogError::io("open", path))?;
        truncate(&file, path, self.end)
    }
}

/// Returns whether a valid frame starts anywhere after the first byte.
fn contains_later_frame(bytes: &[u8]) -> bool {
    (1..bytes.len()).any(|offset| frame_at(bytes, offset).is_some())
}

fn without_trailing_zeros(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    &bytes[..end]
}

fn truncate(file: &File, path: &Path, end: u64) -> Result<(), LogError> {
    file.set_len(end)
        .and_then(|()| file.sync_all())
        .map_err(LogError::io("truncate", path))
}

/// Returns the header of a new segment and the key derived from its salt.
fn new_header(key: &DataKey, path: &Path) -> Result<(Vec<u8>, FileKey), LogError> {
    let salt = new_salt().map_err(LogError::io("generate a salt for", path))?;
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend_from_slice(HEADER_MAGIC);
    header.extend_from_slice(&salt);
    header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
    Ok((header, file_key(key, &salt, path)?))
}

fn encrypt_frame(key: &FileKey, number: u64, record: &Record, path: &Path) -> Result<Vec<u8>, LogError> {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    record.write(&mut frame);
    key.encrypt(number, &mut frame, FRAME_HEADER_BYTES)
        .map_err(|_| LogError::Key { path: path.to_owned() })?;
    let body_length = u32::try_from(frame.len() - FRAME_HEADER_BYTES)
        .map_err(|_| std::io::Error::new(std::io::ErrorKind::FileTooLarge, "a record holds at most 4 GiB"))
        .map_err(LogError::io("write", path))?;
    frame[..4].copy_from_slice(FRAME_MAGIC);
    frame[4..8].copy_from_slice(&body_length.to_le_bytes());
    let checksum = frame_checksum(body_length, &frame[FRAME_HEADER_BYTES..]);
    frame[8..FRAME_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    Ok(frame)
}

fn file_key(key: &DataKey, salt: &[u8; SALT_BYTES], path: &Path) -> Result<FileKey, LogError> {
    FileKey::new(key, salt, KIND).map_err(|_| LogError::Key { path: path.to_owned() })
}

/// Returns the key that decrypts the first record, or the current key if there is no record.
fn find_file_key(
    keys: &DataKeys,
    salt: &[u8; SALT_BYTES],
    first: Option<&[u8]>,
    path: &Path,
) -> Result<FileKey, LogError> {
    let Some(first) = first else {
        return file_key(keys.current(), salt, path);
    };
    for key in keys.all() {
        let key = file_key(key, salt, path)?;
        if key.decrypt(0, first).is_ok() {
            return Ok(key);
        }
    }
    Err(LogError::Key { path: path.to_owned() })
}

/// Returns the salt in a segment's header, if the header is valid.
fn header_salt(bytes: &[u8]) -> Option<[u8; SALT_BYTES]> {
    let header = bytes.get(..HEADER_BYTES)?;
    let (checksummed, checksum) = header.split_at(HEADER_BYTES - 4);
    let is_valid = checksummed.starts_with(HEADER_MAGIC) && crc32fast::hash(checksummed).to_le_bytes() == checksum;
    if is_valid {
        checksummed[HEADER_MAGIC.len()..].try_into().ok()
    } else {
        None
    }
}

/// Returns the body of the frame at `offset`, if the frame is valid.
fn frame_at(bytes: &[u8], offset: usize) -> Option<&[u8]> {
    let frame = bytes.get(offset..)?;
    let after_magic = frame.strip_prefix(FRAME_MAGIC)?;
    let (length, after_length) = after_magic.split_first_chunk::<4>()?;
    let (checksum, after_header) = after_length.split_first_chunk::<4>()?;
    let length = u32::from_le_bytes(*length);
    let checksum = u32::from_le_bytes(*checksum);
    let body = after_header.get(..length as usize)?;
    (body.len() >= TAG_BYTES && frame_checksum(length, body) == checksum).then_some(body)
}

fn frame_checksum(length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}
