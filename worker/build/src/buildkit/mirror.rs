//! Remembers the files of recent build contexts, so that a rebuild transfers and hashes only those that changed.
//!
//! A mirror is one append-only pack file in the build cache, and an index in memory. Builds that still read a pack are
//! therefore never disturbed, and nothing needs to be synced: a restarted daemon starts new packs.
//!
//! As in BuildKit, a file counts as unchanged if its path, size and modification time are. Times in whole seconds are
//! not trusted, because they come from a coarse file system or from a tool that gives all files the same time.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use sha2::{Digest as _, Sha256};

use super::limits::{MIRROR_FILES_MAX, MIRRORS_MAX};
use super::listing::Listed;

const PACK: &str = "pack";

type MirrorLock = Arc<tokio::sync::Mutex<Mirror>>;

/// The mirrors by key, most recently used first.
#[derive(Debug, Default)]
pub(super) struct Mirrors(Mutex<VecDeque<(String, MirrorLock)>>);

impl Mirrors {
    /// Returns the mirror for `key`. If all are taken, it reuses the least recently used one.
    pub(super) fn get(&self, key: &str) -> MirrorLock {
        let mut mirrors = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let existing = mirrors.iter().position(|(known, _)| known == key);
        // A new key takes the mirror in the last allowed position. While the list is shorter, `remove` finds nothing
        // there, and a new mirror is created.
        let position = existing.unwrap_or(MIRRORS_MAX - 1);
        let mirror = match mirrors.remove(position) {
            Some((_, mirror)) => mirror,
            None => {
                let mirror = Mirror {
                    number: mirrors.len(),
                    ..Mirror::default()
                };
                Arc::new(mirror.into())
            }
        };
        mirrors.push_front((key.to_owned(), Arc::clone(&mirror)));
        mirror
    }
}

#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// Names the mirror's directory, so that a reused mirror or a restarted daemon replaces an old pack.
    pub(super) number: usize,
    /// The reserved part of the pack. It includes the ranges of failed transfers, whose writes may still be in flight.
    length: u64,
    /// Sorted by fingerprint.
    files: Vec<Stored>,
}

/// One version of a file whose content is in the pack.
#[derive(Debug)]
struct Stored {
    fingerprint: [u8; 16],
    offset: u64,
    digest: [u8; 32],
}

impl Mirror {
    /// Opens the pack in `directory`, and gives each file its place in it. Unchanged files also get their digest.
    pub(super) fn open(&mut self, directory: &Path, key: &str, entries: &mut [Listed]) -> io::Result<File> {
        let path = directory.join(PACK);
        let mut options = File::options();
        options.read(true).write(true);
        // Start a new pack if too little of the old one can be reused, or if pruning the cache has deleted it.
        let opened = options.open(&path);
        let is_reused = opened.is_ok() && self.reuse(key, entries);
        let pack = match opened {
            Ok(pack) if is_reused => pack,
            existing => {
                self.length = 0;
                self.files = Vec::new();
                if existing.is_ok() {
                    std::fs::remove_file(&path)?;
                }
                options.create_new(true).open(&path)?
            }
        };
        self.length = reserve(self.length, entries);
        Ok(pack)
    }

    /// Gives the unchanged files their offsets and digests in the existing pack, and returns true.
    ///
    /// If they make up no more than half of the pack, it changes nothing and returns false, and the caller starts a new
    /// pack. That bounds the space taken by old versions, and transfers no more bytes again than it frees.
    fn reuse(&self, key: &str, entries: &mut [Listed]) -> bool {
        let mut unchanged = Vec::new();
        for listed in entries {
            if let Some(stored) = self.find_stored(key, listed) {
                unchanged.push((stored, listed));
            }
        }
        let reusable_bytes: u64 = unchanged.iter().map(|(_, listed)| listed.entry.size).sum();
        if reusable_bytes <= self.length / 2 {
            return false;
        }
        for (stored, listed) in unchanged {
            listed.offset = stored.offset;
            listed.digest = Some(stored.digest);
        }
        true
    }

    /// Returns the pack's copy of a file, if the file has not changed since it was stored.
    fn find_stored(&self, key: &str, listed: &Listed) -> Option<&Stored> {
        let fingerprint = fingerprint(key, listed)?;
        let index = self
            .files
            .binary_search_by_key(&fingerprint, |stored| stored.fingerprint)
            .ok()?;
        self.files.get(index)
    }

    /// Makes the next transfer a complete one.
    pub(super) fn forget(&mut self) {
        self.files = Vec::new();
    }

    /// Records the result of a complete transfer.
    pub(super) fn remember(&mut self, key: &str, entries: &[Listed]) {
        let stored = |listed: &Listed| {
            Some(Stored {
                fingerprint: fingerprint(key, listed)?,
                offset: listed.offset,
                digest: listed.digest?,
            })
        };
        self.files = entries.iter().filter_map(stored).take(MIRROR_FILES_MAX).collect();
        self.files.sort_by_key(|stored| stored.fingerprint);
        self.files.shrink_to_fit();
    }
}

/// Removes a pack unless its transfer completes. One that has failed or was cancelled may have filled the disk. It must
/// be dropped while the mirror is locked, whose next transfer then starts a new pack.
pub(super) struct IncompletePack(Option<PathBuf>);

impl IncompletePack {
    pub(super) fn new(directory: &Path) -> Self {
        Self(Some(directory.join(PACK)))
    }

    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for IncompletePack {
    fn drop(&mut self) {
        if let Some(path) = &self.0
            && let Err(error) = std::fs::remove_file(path)
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to remove an incomplete build context"
            );
        }
    }
}

/// Places the files that must be transferred one after another from `start`, and returns where they end.
pub(super) fn reserve(start: u64, entries: &mut [Listed]) -> u64 {
    let mut end = start;
    for listed in entries.iter_mut().filter(|listed| listed.needs_content()) {
        listed.offset = end;
        end += listed.entry.size;
    }
    end
}

/// Identifies one version of one file. Returns `None` if there is no content, or if the modification time is in whole
/// seconds, so that a change could go unnoticed.
fn fingerprint(key: &str, Listed { entry, .. }: &Listed) -> Option<[u8; 16]> {
    let (seconds, nanos) = entry.mtime;
    if entry.size == 0 || nanos == 0 {
        return None;
    }
    let numbers = [entry.size, seconds.cast_unsigned(), nanos.into(), key.len() as u64].map(u64::to_le_bytes);
    let hash = Sha256::new()
        .chain_update(numbers.as_flattened())
        .chain_update(key)
        .chain_update(&entry.path);
    <[u8; 32]>::from(hash.finalize()).first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use shoal_image::archive::{Entry, EntryKind};

    use super::*;

    /// Syncs files given as path, size and nanoseconds of the modification time. Returns those that were transferred,
    /// as `PATH@OFFSET`.
    fn sync(mirror: &mut Mirror, directory: &Path, key: &str, files: &[(&str, u64, u32)]) -> String {
        let listed = |&(path, size, nanos): &(&str, u64, u32)| Listed {
            entry: Entry {
                size,
                mtime: (1, nanos),
                ..Entry::new(EntryKind::File, path)
            },
            offset: 0,
            digest: None,
        };
        let mut entries: Vec<Listed> = files.iter().map(listed).collect();
        mirror.open(directory, key, &mut entries).unwrap();
        let mut transferred = Vec::new();
        for listed in entries.iter_mut().filter(|listed| listed.needs_content()) {
            listed.digest = Some([0; 32]);
            transferred.push(format!(
                "{}@{}",
                String::from_utf8_lossy(&listed.entry.path),
                listed.offset
            ));
        }
        mirror.remember(key, &entries);
        transferred.join(" ")
    }

    #[test]
    fn only_changed_files_are_transferred() {
        let mut mirror = Mirror::default();
        let directory = tempfile::tempdir().unwrap();
        let mut sync = |key, files: &[_]| sync(&mut mirror, directory.path(), key, files);
        assert_eq!(sync("k", &[("a", 100, 1), ("b", 10, 1)]), "a@0 b@100");
        assert_eq!(sync("k", &[("a", 100, 1), ("b", 10, 1)]), "");
        assert_eq!(sync("k", &[("a", 100, 1), ("b", 10, 2)]), "b@110");
        assert_eq!(sync("k", &[("a", 100, 1), ("b", 11, 2), ("c", 1, 0)]), "b@120 c@131");
        assert_eq!(sync("k", &[("a", 100, 1), ("b", 11, 2), ("c", 1, 0)]), "c@132");
        // Most of the pack is garbage.
        assert_eq!(sync("k", &[("a", 100, 2), ("b", 11, 2)]), "a@0 b@100");
        assert_eq!(sync("other", &[("a", 100, 2), ("b", 11, 2)]), "a@0 b@100");
        std::fs::remove_file(directory.path().join("pack")).unwrap();
        assert_eq!(sync("other", &[("a", 100, 2), ("b", 11, 2)]), "a@0 b@100");
    }

    #[test]
    fn a_replaced_pack_stays_readable() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Mirror::default().open(directory.path(), "k", &mut []).unwrap();
        let old = open();
        old.write_all_at(b"old", 0).unwrap();
        open().write_all_at(b"new", 0).unwrap();
        assert_eq!(io::read_to_string(old).unwrap(), "old");
    }

    #[test]
    fn the_least_recently_used_mirror_is_reused() {
        let mirrors = Mirrors::default();
        let number = |key: usize| mirrors.get(&key.to_string()).try_lock().unwrap().number;
        assert!((0..MIRRORS_MAX).all(|key| number(key) == key));
        assert_eq!([number(0), number(MIRRORS_MAX), number(0)], [0, 1, 0]);
    }
}
