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
        let create = || DirBuilder::new().mode(0o700).create(&path);
        let created = create().or_else(|error| match error.kind() {
            ErrorKind::NotFound => DirBuilder::new()
                .mode(0o700)
                .recursive(true)
                .create(root)
                .and_then(|()| create()),
            _ => Err(error),
        });
        match created {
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
        let own = self.handle.metadata().context("examine the state directory")?;
        if fs::metadata(&self.path).is_ok_and(|named| named.ino() == own.ino()) {
            Ok(())
        } else {
            Err(Error::NotFound)
        }
    }

    pub(super) fn unlock(&self) {
        // Exiting releases the lock too.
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
        // No container outlives a power failure.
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

    /// Returns whether the init process still listens for `start`. It ignores a connection that sends nothing.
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
        // A file that remains makes the last step fail.
        for name in names {
            let _removed = fs::remove_file(self.path.join(name));
        }
        fs::remove_dir(&self.path).context(what)
    }

    /// Returns a path through the descriptor. It fits a socket address, and cannot lead to a later container's file.
    fn file(&self, name: &str) -> PathBuf {
        descriptor_path(&self.handle).join(name)
    }
}

const RECORD: &str = "state.json";
const GATE: &str = "start.sock";
