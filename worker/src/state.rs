//! Persists the worker core's state in two files under `<data-root>/worker`. Each is replaced atomically.
//!
//! Unsynced copies are written first to `<exec-root>/worker`, so a daemon that was killed can recover changes that had
//! not reached the disk. After a power loss those copies may be missing, stale or torn, and the data-root files are
//! used.
//!
//! A file that cannot be parsed is left in place, and the daemon refuses to start.
//!
//! `assignments` has the last assignments, and `ended` the tasks that have ended. The code calls the unsynced copies
//! volatile.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use shoal_fs::state_file::{self, Durability, unreadable};
use shoal_network::check_tunnel_keys;
use shoal_proto::codec;
use shoal_worker_core::{PersistedState, StateUpdate};

use crate::WorkerError;
use crate::executor::chain;

/// The worker's state files.
#[derive(Debug, Clone)]
pub(crate) struct StateFiles {
    directory: PathBuf,
    volatile_directory: PathBuf,
}

impl StateFiles {
    /// Creates the state directories and removes volatile copies from a previous boot.
    pub(crate) fn open(data_root: &Path, exec_root: &Path) -> Result<Self, WorkerError> {
        let files = Self {
            directory: data_root.join("worker"),
            volatile_directory: exec_root.join("worker"),
        };
        for directory in [&files.directory, &files.volatile_directory] {
            fs::create_dir_all(directory).map_err(|source| failed("create", directory, source))?;
        }
        let boot = fs::read(BOOT_ID).unwrap_or_default();
        let boot_path = files.volatile_directory.join(BOOT);
        let is_same_boot = fs::read(&boot_path).is_ok_and(|recorded| recorded == boot);
        if !is_same_boot {
            for name in [ASSIGNMENTS, ENDED] {
                remove(&files.volatile_directory.join(name))?;
            }
            replace_unsynced(&files.volatile_directory, BOOT, &boot)?;
        }
        Ok(files)
    }

    /// Loads the latest state. A volatile copy that differs from the durable file is persisted.
    pub(crate) fn load(&self) -> Result<PersistedState, WorkerError> {
        Ok(PersistedState {
            assignments: self.read(ASSIGNMENTS)?,
            ended: self.read(ENDED)?.unwrap_or_default(),
        })
    }

    /// Like [`Self::load`], but also checks the tunnel keys. Called at startup, before any container is touched.
    pub(crate) fn verify(&self) -> Result<PersistedState, WorkerError> {
        let keys = self.tunnel_keys();
        check_tunnel_keys(&keys).map_err(|source| failed("read", &keys, source))?;
        self.load()
    }

    /// Writes the changed files to the exec-root without syncing, so that they survive a daemon crash.
    pub(crate) fn save_volatile(&self, record: &StateUpdate) -> Result<(), WorkerError> {
        let files = encoded(record)?;
        for (index, (name, bytes)) in files.iter().enumerate() {
            if let Err(error) = replace_unsynced(&self.volatile_directory, name, bytes) {
                // The copies of this file and of the remaining ones are now stale, and would be mistaken for being
                // newer than the durable files.
                for (unwritten, _) in &files[index..] {
                    remove(&self.volatile_directory.join(unwritten))?;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Writes the changed files to the data-root and syncs them.
    pub(crate) fn save(&self, record: &StateUpdate) -> Result<(), WorkerError> {
        for (name, bytes) in encoded(record)? {
            self.persist(name, &bytes)?;
        }
        Ok(())
    }

    /// Removes all state after the node leaves the swarm.
    pub(crate) fn clear(&self) -> Result<(), WorkerError> {
        for name in [ASSIGNMENTS, ENDED] {
            remove(&self.volatile_directory.join(name))?;
        }
        for name in [ASSIGNMENTS, ENDED, TUNNEL_KEYS] {
            remove(&self.directory.join(name))?;
        }
        sync(&self.directory)
    }

    /// Returns the path of this node's private tunnel keys.
    pub(crate) fn tunnel_keys(&self) -> PathBuf {
        self.directory.join(TUNNEL_KEYS)
    }

    /// Reads one state file, and prefers its volatile copy, which is never older. Returns `None` if neither exists.
    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, WorkerError> {
        let saved_path = self.directory.join(name);
        let volatile_path = self.volatile_directory.join(name);
        let saved = read_file(&saved_path)?;
        // Parsed even if the exec root has a newer copy, so that an unreadable file is never overwritten.
        let saved_value = saved.as_ref().map(|bytes| decode(&saved_path, bytes)).transpose()?;
        let Some(volatile) = read_file(&volatile_path)?.filter(|volatile| Some(volatile) != saved.as_ref()) else {
            return Ok(saved_value);
        };
        let value = decode(&volatile_path, &volatile)?;
        // A failure is only logged, because the daemon must start on a full disk. The volatile copy stays until the
        // next save or reboot.
        if let Err(error) = self.persist(name, &volatile) {
            tracing::error!(error = chain(&error), "failed to save the assignments");
        }
        Ok(Some(value))
    }

    fn persist(&self, name: &str, bytes: &[u8]) -> Result<(), WorkerError> {
        let path = self.directory.join(name);
        state_file::replace_essential(&path, bytes).map_err(|source| failed("write", &path, source))
    }
}

/// Encodes the files that changed, in the order in which they must be written.
fn encoded(record: &StateUpdate) -> Result<Vec<(&'static str, Vec<u8>)>, WorkerError> {
    let mut files = Vec::new();
    if let Some(assignments) = &record.assignments {
        let bytes = codec::encode(&**assignments).map_err(WorkerError::Encode)?;
        files.push((ASSIGNMENTS, bytes));
    }
    if let Some(ended) = &record.ended {
        let bytes = codec::encode(&**ended).map_err(WorkerError::Encode)?;
        files.push((ENDED, bytes));
    }
    Ok(files)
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

fn replace_unsynced(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), WorkerError> {
    let path = directory.join(name);
    state_file::replace(&path, bytes, Durability::Unsynced).map_err(|source| failed("write", &path, source))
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
    WorkerError::File {
        action,
        path: path.to_owned(),
        source,
    }
}

const ASSIGNMENTS: &str = "assignments";
const ENDED: &str = "ended";
const TUNNEL_KEYS: &str = "tunnel.keys";
/// File that records which boot the volatile copies belong to.
const BOOT: &str = "boot";
/// Changes on every boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::model::{AssignmentSet, Drained, Timestamp};

    use super::*;

    fn record(drained: u128) -> StateUpdate {
        let mut set = AssignmentSet::default();
        set.drained
            .insert(crate::testing::task_id(drained), Drained { index: 1 });
        StateUpdate {
            assignments: Some(Arc::new(set)),
            ended: None,
        }
    }

    #[test]
    fn an_unreadable_file_is_kept_and_named_in_the_error() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let exec = root.path().join("exec");
        let files = StateFiles::open(&data, &exec).unwrap();
        assert_eq!(files.load().unwrap(), PersistedState::default());
        files.save(&record(1)).unwrap();
        assert_eq!(
            files.load().unwrap().assignments.as_ref(),
            record(1).assignments.as_ref()
        );
        files.save_volatile(&record(2)).unwrap();
        let paths = [
            exec.join("worker/assignments"),
            data.join("worker/assignments"),
            data.join("worker/ended"),
        ];
        for path in paths.into_iter().chain([files.tunnel_keys()]) {
            fs::write(&path, b"damaged").unwrap();
            let message = chain(&files.verify().unwrap_err());
            assert!(
                message.contains(path.to_str().unwrap()) && message.contains("or delete it"),
                "{message}"
            );
            assert_eq!(fs::read(&path).unwrap(), b"damaged");
            fs::remove_file(&path).unwrap();
            files.verify().unwrap();
            files.save_volatile(&record(2)).unwrap();
        }
        files
            .save(&StateUpdate {
                assignments: None,
                ended: Some(Arc::default()),
            })
            .unwrap();
        files.clear().unwrap();
        assert_eq!(fs::read_dir(data.join("worker")).unwrap().count(), 0);
    }

    #[test]
    fn volatile_copy_takes_precedence_until_reboot() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let exec = root.path().join("exec");
        let open = || StateFiles::open(&data, &exec).unwrap();
        let assigned = |files: &StateFiles| files.load().unwrap().assignments;
        open().save(&record(1)).unwrap();
        open().save_volatile(&record(2)).unwrap();
        assert_eq!(assigned(&open()).as_ref(), record(2).assignments.as_ref());
        open().save_volatile(&record(3)).unwrap();
        fs::write(exec.join("worker/boot"), "another").unwrap();
        assert_eq!(
            assigned(&open()).as_ref(),
            record(2).assignments.as_ref(),
            "it was saved when it was loaded"
        );
        fs::write(exec.join("worker/assignments"), b"\xc1torn").unwrap();
        fs::write(exec.join("worker/boot"), "before a power failure").unwrap();
        assert_eq!(assigned(&open()).as_ref(), record(2).assignments.as_ref());
    }

    #[test]
    fn failed_volatile_write_removes_the_stale_copy() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let exec = root.path().join("exec");
        let files = StateFiles::open(&data, &exec).unwrap();
        files.save_volatile(&record(1)).unwrap();
        fs::create_dir(exec.join("worker/assignments.new")).unwrap();
        files.save_volatile(&record(2)).unwrap_err();
        files.save(&record(2)).unwrap();
        assert_eq!(
            files.load().unwrap().assignments.as_ref(),
            record(2).assignments.as_ref()
        );
    }

    #[test]
    fn failed_volatile_write_of_the_assignments_loses_no_ended_task() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let exec = root.path().join("exec");
        let files = StateFiles::open(&data, &exec).unwrap();
        let older = StateUpdate {
            ended: Some(Arc::default()),
            ..record(1)
        };
        files.save_volatile(&older).unwrap();

        let mut state = PersistedState::default();
        state.interrupt(crate::testing::task_id(1), Timestamp(1));
        let newer = StateUpdate {
            ended: Some(Arc::clone(&state.ended)),
            ..record(2)
        };
        fs::create_dir(exec.join("worker/assignments.new")).unwrap();
        files.save_volatile(&newer).unwrap_err();
        files.save(&newer).unwrap();
        assert_eq!(files.load().unwrap().ended, state.ended);
    }
}
