//! What the worker's core persists: two files below `<data-root>/worker`, each replaced whole.
//!
//! The same files are below `<exec-root>/worker`, written first and never synced: a daemon that was killed finds there what
//! the disk did not have yet. After a loss of power they are gone, or older, or torn, and then the disk's are good.
//!
//! A file that cannot be parsed is left in place, and the daemon refuses to start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use shoal_fs::state_file::{self, Durability, unreadable};
use shoal_network::check_tunnel_keys;
use shoal_proto::codec;
use shoal_worker_core::{Record, Saved};

use crate::WorkerError;
use crate::executor::chain;

/// The files.
#[derive(Debug, Clone)]
pub(crate) struct StateFiles {
    directory: PathBuf,
    notes: PathBuf,
}

impl StateFiles {
    /// Below the roots; the folders are made. Notes of before the host's last start are removed.
    pub(crate) fn open(data_root: &Path, exec_root: &Path) -> Result<Self, WorkerError> {
        let files = Self { directory: data_root.join("worker"), notes: exec_root.join("worker") };
        for directory in [&files.directory, &files.notes] {
            fs::create_dir_all(directory).map_err(|source| failed("create", directory, source))?;
        }
        let (boot, noted) = (fs::read(BOOT_ID).unwrap_or_default(), files.notes.join(BOOT));
        if fs::read(&noted).ok().as_ref() != Some(&boot) {
            for name in [ASSIGNMENTS, ENDED] {
                remove(&files.notes.join(name))?;
            }
            replace(&files.notes, BOOT, &boot, Durability::Unsynced)?;
        }
        Ok(files)
    }

    /// What was noted or saved last. What the disk lacks of it is saved.
    pub(crate) fn load(&self) -> Result<Saved, WorkerError> {
        Ok(Saved { assignments: self.read(ASSIGNMENTS)?, ended: self.read(ENDED)?.unwrap_or_default() })
    }

    /// Like [`Self::load`], but also checks the tunnel keys. Called at startup, before any container is touched.
    pub(crate) fn verify(&self) -> Result<Saved, WorkerError> {
        let keys = self.tunnel_keys();
        check_tunnel_keys(&keys).map_err(|source| failed("read", &keys, source))?;
        self.load()
    }

    /// Writes what changed where a daemon that is killed finds it again.
    pub(crate) fn note(&self, record: &Record) -> Result<(), WorkerError> {
        for (name, bytes) in encoded(record)? {
            if let Err(error) = replace(&self.notes, name, &bytes, Durability::Unsynced) {
                // An older one would be taken for newer than what the disk has.
                remove(&self.notes.join(name))?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Writes what changed to disk.
    pub(crate) fn save(&self, record: &Record) -> Result<(), WorkerError> {
        for (name, bytes) in encoded(record)? {
            replace(&self.directory, name, &bytes, Durability::Synced)?;
        }
        Ok(())
    }

    /// Forgets all: the swarm was left.
    pub(crate) fn forget(&self) -> Result<(), WorkerError> {
        for name in [ASSIGNMENTS, ENDED] {
            remove(&self.notes.join(name))?;
        }
        for name in [ASSIGNMENTS, ENDED, TUNNEL_KEYS] {
            remove(&self.directory.join(name))?;
        }
        sync(&self.directory)
    }

    /// Where this node's private keys of the tunnel are kept.
    pub(crate) fn tunnel_keys(&self) -> PathBuf {
        self.directory.join(TUNNEL_KEYS)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, WorkerError> {
        let (saved_path, noted_path) = (self.directory.join(name), self.notes.join(name));
        let saved = read_file(&saved_path)?;
        // Parsed even if the exec root has a newer copy, so that an unreadable file is never overwritten.
        let saved_value = saved.as_ref().map(|bytes| decode(&saved_path, bytes)).transpose()?;
        let Some(noted) = read_file(&noted_path)?.filter(|noted| Some(noted) != saved.as_ref()) else {
            return Ok(saved_value);
        };
        let value = decode(&noted_path, &noted)?;
        replace(&self.directory, name, &noted, Durability::Synced)?;
        Ok(Some(value))
    }
}

/// The files that changed, in the order in which they must be written.
fn encoded(record: &Record) -> Result<Vec<(&'static str, Vec<u8>)>, WorkerError> {
    let assignments = record.assignments.as_ref().map(|set| (ASSIGNMENTS, codec::encode(&**set)));
    let ended = record.ended.as_ref().map(|ended| (ENDED, codec::encode(&**ended)));
    let files = assignments.into_iter().chain(ended);
    files.map(|(name, bytes)| Ok((name, bytes.map_err(WorkerError::Encode)?))).collect()
}

fn read_file(path: &Path) -> Result<Option<Vec<u8>>, WorkerError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(failed("read", path, source)),
    }
}

fn decode<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, WorkerError> {
    let alternative = "delete it: containers keep running, and the node gets its tasks from the managers again";
    codec::decode(bytes).map_err(|error| failed("read", path, unreadable(chain(&error), alternative)))
}

fn replace(directory: &Path, name: &str, bytes: &[u8], durability: Durability) -> Result<(), WorkerError> {
    let path = directory.join(name);
    state_file::replace(&path, bytes, durability).map_err(|source| failed("write", &path, source))
}

fn remove(path: &Path) -> Result<(), WorkerError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("remove", path, source)),
        _ => Ok(()),
    }
}

fn sync(directory: &Path) -> Result<(), WorkerError> {
    let sync = || File::open(directory)?.sync_all();
    sync().map_err(|source| failed("sync", directory, source))
}

fn failed(action: &'static str, path: &Path, source: io::Error) -> WorkerError {
    WorkerError::File { action, path: path.to_owned(), source }
}

const ASSIGNMENTS: &str = "assignments";
const ENDED: &str = "ended";
const TUNNEL_KEYS: &str = "tunnel.keys";
/// Which start of the host the notes are of.
const BOOT: &str = "boot";
/// Changes with every start of the host.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::model::{AssignmentSet, Drained};

    use super::*;

    fn record(drained: u128) -> Record {
        let mut set = AssignmentSet::default();
        set.drained.insert(crate::testing::task_id(drained), Drained { index: 1 });
        Record { assignments: Some(Arc::new(set)), ended: None }
    }

    #[test]
    fn an_unreadable_file_is_kept_and_named_in_the_error() {
        let root = tempfile::tempdir().unwrap();
        let (data, exec) = (root.path().join("data"), root.path().join("exec"));
        let files = StateFiles::open(&data, &exec).unwrap();
        assert_eq!(files.load().unwrap(), Saved::default());
        files.save(&record(1)).unwrap();
        assert_eq!(files.load().unwrap().assignments.as_ref(), record(1).assignments.as_ref());
        files.note(&record(2)).unwrap();
        let paths = [exec.join("worker/assignments"), data.join("worker/assignments"), data.join("worker/ended")];
        for path in paths.into_iter().chain([files.tunnel_keys()]) {
            fs::write(&path, b"damaged").unwrap();
            let message = chain(&files.verify().unwrap_err());
            assert!(message.contains(path.to_str().unwrap()) && message.contains("or delete it"), "{message}");
            assert_eq!(fs::read(&path).unwrap(), b"damaged");
            fs::remove_file(&path).unwrap();
            files.verify().unwrap();
            files.note(&record(2)).unwrap();
        }
        files.save(&Record { assignments: None, ended: Some(Arc::default()) }).unwrap();
        files.forget().unwrap();
        assert_eq!(fs::read_dir(data.join("worker")).unwrap().count(), 0);
    }

    #[test]
    fn a_note_is_newer_than_the_disk_until_the_host_starts_anew() {
        let root = tempfile::tempdir().unwrap();
        let (data, exec) = (root.path().join("data"), root.path().join("exec"));
        let open = || StateFiles::open(&data, &exec).unwrap();
        let assigned = |files: &StateFiles| files.load().unwrap().assignments;
        open().save(&record(1)).unwrap();
        open().note(&record(2)).unwrap();
        assert_eq!(assigned(&open()).as_ref(), record(2).assignments.as_ref());
        open().note(&record(3)).unwrap();
        fs::write(exec.join("worker/boot"), "another").unwrap();
        assert_eq!(assigned(&open()).as_ref(), record(2).assignments.as_ref(), "it was saved when it was loaded");
        fs::write(exec.join("worker/assignments"), b"\xc1torn").unwrap();
        fs::write(exec.join("worker/boot"), "before a power failure").unwrap();
        assert_eq!(assigned(&open()).as_ref(), record(2).assignments.as_ref());
    }

    #[test]
    fn a_note_that_can_not_be_written_leaves_no_older_one() {
        let root = tempfile::tempdir().unwrap();
        let (data, exec) = (root.path().join("data"), root.path().join("exec"));
        let files = StateFiles::open(&data, &exec).unwrap();
        files.note(&record(1)).unwrap();
        fs::create_dir(exec.join("worker/assignments.new")).unwrap();
        files.note(&record(2)).unwrap_err();
        files.save(&record(2)).unwrap();
        assert_eq!(files.load().unwrap().assignments.as_ref(), record(2).assignments.as_ref());
    }
}
