//! Claims the data root and the exec root before anything in them is opened.
//!
//! Invariants: one daemon uses a root at a time; a root with a newer format version is never modified; an exec root
//! that has containers is used only with the data root that holds their records. With any other data root they would
//! look like orphans and be removed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use shoal_fs::disk::reserve;
use shoal_fs::state_file::{self, Durability};
use shoal_proto::format::FORMAT_VERSION;

const LOCK_FILE: &str = "shoald.lock";
/// In both roots: the format version in decimal. A root without this file is version 1.
const VERSION_FILE: &str = "format-version";
/// In the data root: 128 random bits in hexadecimal, which identify this engine.
const ENGINE_ID_FILE: &str = "engine-id";
const ENGINE_ID_DIGITS: usize = 32;
/// In the exec root: the engine ID and the path of the data root that it is used with, separated by a space.
const OWNER_FILE: &str = "data-root";
/// In the data root: the space that is set aside for a full disk.
const RESERVE_DIRECTORY: &str = "reserve";

/// A root cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum RootError {
    #[error("failed to access {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "failed to start daemon: another shoald is using the {flag} {path}: stop it, or give the second daemon its own --data-root, --exec-root, --pidfile, --host and --cgroup-parent"
    )]
    InUse { flag: &'static str, path: PathBuf },
    #[error(
        "{path} has format version {found}, but this shoald supports only up to {FORMAT_VERSION}: reinstall the newer release"
    )]
    Newer { path: PathBuf, found: u32 },
    #[error("{path} cannot be parsed: it must contain {expected}")]
    Damaged { path: PathBuf, expected: &'static str },
    #[error(
        "failed to start daemon: the exec-root {exec_root} has containers of the data-root {owner}: use that \
         --data-root, or choose another --exec-root"
    )]
    OtherOwner { exec_root: PathBuf, owner: PathBuf },
}

/// Exclusive use of both roots, until it is dropped.
#[derive(Debug)]
pub struct Roots {
    data_root: PathBuf,
    exec_root: PathBuf,
    engine_id: String,
    _locks: Vec<Flock<File>>,
}

impl Roots {
    /// Creates, locks and checks the roots.
    ///
    /// # Errors
    /// Fails if using the roots would break one of the module's invariants.
    pub fn lock(data_root: &Path, exec_root: &Path) -> Result<Self, RootError> {
        let data_root = create(data_root)?;
        let exec_root = create(exec_root)?;
        let mut locks = vec![lock("data-root", &data_root)?];
        if exec_root != data_root {
            locks.push(lock("exec-root", &exec_root)?);
        }
        check_version(&data_root)?;
        check_version(&exec_root)?;
        let roots = Self {
            engine_id: engine_id(&data_root)?,
            data_root,
            exec_root,
            _locks: locks,
        };
        roots.check_owner()?;
        Ok(roots)
    }

    /// Records the format version and the ownership. Call it after every other startup check has passed, and before any
    /// store is opened.
    ///
    /// # Errors
    /// Fails with [`RootError::Io`] if a file cannot be written.
    pub fn claim(&self) -> Result<(), RootError> {
        store(&self.data_root, ENGINE_ID_FILE, &self.engine_id)?;
        store(
            &self.exec_root,
            OWNER_FILE,
            &format!("{} {}\n", self.engine_id, self.data_root.display()),
        )?;
        store(&self.data_root, VERSION_FILE, &format!("{FORMAT_VERSION}\n"))?;
        store(&self.exec_root, VERSION_FILE, &format!("{FORMAT_VERSION}\n"))
    }

    /// Sets disk space aside in the data root. The daemon also runs without it.
    pub fn open_reserve(&self) {
        let path = self.data_root.join(RESERVE_DIRECTORY);
        if let Err(error) = reserve::open(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to complete the disk space reserve");
        }
    }

    /// Returns the ID that identifies this engine for as long as its data root exists.
    #[must_use]
    pub fn engine_id(&self) -> &str {
        &self.engine_id
    }

    /// Checks that the exec root has no containers of another data root. A data root that was moved keeps its ID, and
    /// one that was emptied keeps its path. Both still count as the owner.
    fn check_owner(&self) -> Result<(), RootError> {
        let path = self.exec_root.join(OWNER_FILE);
        let Some(text) = read(&path)? else { return Ok(()) };
        let expected = "an engine ID and the path of a data root";
        let (id, owner) = text.split_once(' ').ok_or(RootError::Damaged { path, expected })?;
        let is_owner = id == self.engine_id || Path::new(owner) == self.data_root;
        if is_owner || !shoal_worker::has_containers(&self.exec_root) {
            return Ok(());
        }
        Err(RootError::OtherOwner {
            exec_root: self.exec_root.clone(),
            owner: owner.into(),
        })
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RootError {
    move |source| RootError::Io {
        path: path.to_owned(),
        source,
    }
}

/// Creates a root and returns its canonical path. Other users may traverse a root to reach sockets and volumes, but not
/// list it.
fn create(root: &Path) -> Result<PathBuf, RootError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o711)
        .create(root)
        .and_then(|()| root.canonicalize())
        .map_err(failed(root))
}

fn lock(flag: &'static str, root: &Path) -> Result<Flock<File>, RootError> {
    let path = root.join(LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(failed(&path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| lock_error(flag, root, errno))
}

/// Only `EWOULDBLOCK` means that another process holds the lock.
fn lock_error(flag: &'static str, root: &Path, errno: Errno) -> RootError {
    if errno == Errno::EWOULDBLOCK {
        RootError::InUse {
            flag,
            path: root.to_owned(),
        }
    } else {
        RootError::Io {
            path: root.join(LOCK_FILE),
            source: errno.into(),
        }
    }
}

fn check_version(root: &Path) -> Result<(), RootError> {
    let path = root.join(VERSION_FILE);
    let Some(text) = read(&path)? else { return Ok(()) };
    match text.parse::<u32>() {
        Ok(1..=FORMAT_VERSION) => Ok(()),
        Ok(0) | Err(_) => Err(RootError::Damaged {
            path,
            expected: "the format version, such as 2",
        }),
        Ok(found) => Err(RootError::Newer { path, found }),
    }
}

/// Reads the engine ID, or generates one that [`Roots::claim`] then stores.
fn engine_id(data_root: &Path) -> Result<String, RootError> {
    let path = data_root.join(ENGINE_ID_FILE);
    // An empty file counts as missing: format version 1 did not sync this file, so a power failure could leave it
    // empty.
    match read(&path)?.filter(|id| !id.is_empty()) {
        None => Ok(format!("{:032x}", rand::random::<u128>())),
        Some(id) if id.len() == ENGINE_ID_DIGITS => Ok(id),
        Some(_) => Err(RootError::Damaged {
            path,
            expected: "32 hexadecimal digits; remove it to get a new ID",
        }),
    }
}

fn read(path: &Path) -> Result<Option<String>, RootError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(path)(error)),
    }
}

/// Replaces a file atomically. An unchanged file is not written, so the daemon can restart on a full disk.
fn store(root: &Path, name: &str, text: &str) -> Result<(), RootError> {
    let path = root.join(name);
    if read(&path)?.as_deref() == Some(text.trim()) {
        return Ok(());
    }
    state_file::replace(&path, text.as_bytes(), Durability::Synced).map_err(failed(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_or_damaged_roots_are_refused_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let exec = directory.path().join("exec");
        Roots::lock(&data, &exec).unwrap().claim().unwrap();
        for (path, content) in [
            (data.join(VERSION_FILE), "99\n"),
            (exec.join(VERSION_FILE), "99\n"),
            (data.join(VERSION_FILE), ""),
            (data.join(ENGINE_ID_FILE), "short"),
        ] {
            let original = fs::read(&path).unwrap();
            fs::write(&path, content).unwrap();
            let error = Roots::lock(&data, &exec).unwrap_err().to_string();
            assert!(error.contains(path.to_str().unwrap()), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            fs::write(&path, original).unwrap();
        }
    }

    #[test]
    fn a_version_1_root_keeps_its_engine_id() {
        let root = tempfile::tempdir().unwrap();
        let id = "0123456789abcdef0123456789abcdef";
        fs::write(root.path().join(ENGINE_ID_FILE), id).unwrap();
        let roots = Roots::lock(root.path(), root.path()).unwrap();
        roots.claim().unwrap();
        assert_eq!(roots.engine_id(), id);
        assert_eq!(
            read(&root.path().join(VERSION_FILE)).unwrap(),
            Some(FORMAT_VERSION.to_string())
        );
    }

    #[test]
    fn only_a_held_lock_is_reported_as_another_daemon() {
        let root = tempfile::tempdir().unwrap();
        let _held = lock("data-root", root.path()).unwrap();
        let error = lock("data-root", root.path()).unwrap_err();
        assert!(matches!(error, RootError::InUse { .. }), "{error}");
        let error = lock_error("data-root", root.path(), Errno::ENOLCK);
        assert!(matches!(error, RootError::Io { .. }), "{error}");
    }
}
