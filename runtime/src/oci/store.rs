//! A container's state directory, `ROOT/ID`. Creating it claims the ID, and a command that changes the container holds
//! a lock on it. Commands that only read take no lock, so that hooks can call them.
//!
//! It holds the record, a copy of `config.json`, and the socket on which a created container waits for `start`.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use shoal_fs::{Durability, descriptor_path, write_atomic};

use crate::oci::error::{Context, Error, Result};
use crate::oci::record::Record;
use crate::spec::ContainerId;

#[derive(Debug)]
pub(super) struct StateDirectory {
    path: PathBuf,
    handle: File,
}

impl StateDirectory {
    /// Creates and locks the directory.
    pub(super) fn create(root: &Path, id: &ContainerId) -> Result<Self> {
        let path = root.join(id.as_str());
        match create_in_root(root, &path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Err(Error::Exists),
            created => created.context(format_args!("create {}", path.display()))?,
        }
        let directory = Self::open(root, id)?;
        directory.lock()?;
        Ok(directory)
    }

    pub(super) fn open(root: &Path, id: &ContainerId) -> Result<Self> {
        let path = root.join(id.as_str());
        match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::NotFound),
            opened => Ok(Self {
                handle: opened.context(format_args!("open {}", path.display()))?,
                path,
            }),
        }
    }

    /// Waits for the lock. Fails with `NotFound` if the container was deleted meanwhile.
    pub(super) fn lock(&self) -> Result<()> {
        flock(&self.handle, FlockOperation::LockExclusive).context("lock the state directory")?;
        let locked = self.handle.metadata().context("examine the state directory")?;
        // The path may by now lead to nothing, or to the directory of a new container with the same ID.
        if fs::metadata(&self.path).is_ok_and(|at_path| at_path.ino() == locked.ino()) {
            Ok(())
        } else {
            Err(Error::NotFound)
        }
    }

    pub(super) fn unlock(&self) {
        // A failure is harmless, because exiting releases the lock too.
        let _held = flock(&self.handle, FlockOperation::Unlock);
    }

    /// Returns whether another command holds the lock. The caller must not hold it.
    pub(super) fn is_locked(&self) -> bool {
        let is_locked = flock(&self.handle, FlockOperation::NonBlockingLockShared).is_err();
        self.unlock();
        is_locked
    }

    /// Fails with `NotFound` if there is no record, in which case nothing else of the container exists either.
    pub(super) fn read_record(&self) -> Result<Record> {
        let what = format!("read {}", self.path.join(RECORD).display());
        match fs::read(self.file(RECORD)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::NotFound),
            bytes => serde_json::from_slice(&bytes.context(&what)?).context(&what),
        }
    }

    pub(super) fn write_record(&self, record: &Record) -> Result<()> {
        let bytes = serde_json::to_vec(record).context("encode the container's state")?;
        // The record is not synced, because no container outlives a power failure.
        write_atomic(
            &self.path.join("state.new"),
            &self.path.join(RECORD),
            &bytes,
            0o600,
            Durability::Unsynced,
        )
        .context(format_args!("write the state in {}", self.path.display()))
    }

    /// Returns the path of the configuration as it was when the container was created.
    pub(super) fn config(&self) -> PathBuf {
        self.path.join("config.json")
    }

    pub(super) fn listen_for_start(&self) -> Result<UnixListener> {
        UnixListener::bind(self.file(GATE)).context("create the start socket")
    }

    pub(super) fn connect_for_start(&self) -> Result<UnixStream> {
        UnixStream::connect(self.file(GATE)).context("connect to the created container")
    }

    /// Returns whether the init process still listens for `start`. The test connects without sending anything,
    /// which does not start the container.
    pub(super) fn waits_for_start(&self) -> bool {
        let probe = || {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
            connect(socket, &SocketAddrUnix::new(self.file(GATE))?)
        };
        matches!(probe(), Ok(()) | Err(Errno::AGAIN))
    }

    /// Removes only the runtime's own files, in case `--root` names the wrong directory. The record goes last.
    pub(super) fn remove(&self) -> Result<()> {
        let names = [GATE, "state.new", "config.json", RECORD];
        let is_foreign = |entry: fs::DirEntry| !names.iter().any(|name| entry.file_name() == *name);
        let what = format!("remove {}", self.path.display());
        if fs::read_dir(&self.path).context(&what)?.flatten().any(is_foreign) {
            return Err(Error::refused(format!(
                "{} is not the state of a container; check --root",
                self.path.display()
            )));
        }
        // Errors are ignored here: some of the files may not exist, and one that remains makes `remove_dir` fail.
        for name in names {
            let _removed = fs::remove_file(self.path.join(name));
        }
        fs::remove_dir(&self.path).context(what)
    }

    /// Returns the path of a file in the directory, by way of the directory's open descriptor in `/proc`. That path is
    /// short enough for a socket address, and cannot lead to the file of a later container with the same ID.
    fn file(&self, name: &str) -> PathBuf {
        descriptor_path(&self.handle).join(name)
    }
}

/// Creates the directory `path`, and first its parent `root` if that is missing. Fails if `path` exists.
fn create_in_root(root: &Path, path: &Path) -> std::io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            DirBuilder::new().mode(0o700).recursive(true).create(root)?;
            DirBuilder::new().mode(0o700).create(path)
        }
        outcome => outcome,
    }
}

const RECORD: &str = "state.json";
/// The socket on which a created container's init process waits for `start`.
const GATE: &str = "start.sock";
