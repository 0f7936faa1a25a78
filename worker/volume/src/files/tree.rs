//! Looks paths up in a directory whose content a service controls.
//!
//! The kernel resolves each path without following a symlink or crossing a mount. The result is pinned with an `O_PATH`
//! descriptor, which opens nothing, and is opened through that descriptor only once it is known to be a regular file or a
//! directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use shoal_fs::{Confinement, descriptor_path};

use super::error::FilesError;
use super::state::{Depth, FileKind, FileState, PERMISSIONS, join, split};
use crate::limits::{FILE_CHUNK_BYTES, FILES_MAX, READ_FILES_TIMEOUT};

/// An open directory. Paths are relative to it, and the empty path is the directory itself.
#[derive(Debug)]
pub(super) struct Tree(OwnedFd);

/// An entry of a tree. It stays the same file even if another takes its path.
#[derive(Debug)]
pub(super) struct Entry {
    handle: File,
    pub(super) metadata: Metadata,
}

/// A cheap fingerprint of an entry. It changes if the entry is replaced, or if a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    inode: u64,
    /// `None` for a directory, because adding or removing its entries does not count as a change of the directory.
    written: Option<LastWrite>,
}

/// The change time and size of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LastWrite {
    seconds: i64,
    nanoseconds: i64,
    size: u64,
}

impl From<OwnedFd> for Tree {
    fn from(directory: OwnedFd) -> Self {
        Self(directory)
    }
}

impl AsFd for Tree {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Tree {
    /// Opens a directory of the host.
    pub(super) fn open(root: &Path) -> Result<Self, FilesError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        rustix::fs::open(root, flags, Mode::empty())
            .map(Self)
            .map_err(|error| FilesError::file("open", "", error))
    }

    /// Returns `None` if the path does not exist, or is below something other than a directory.
    pub(super) fn find(&self, path: &str) -> Result<Option<Entry>, FilesError> {
        let handle = match self.lookup(path, OFlags::PATH | OFlags::NOFOLLOW) {
            Ok(handle) => File::from(handle),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
            Err(Errno::XDEV) => return Err(FilesError::obstructed(path, "is in another file system: unmount that")),
            Err(error) => return Err(FilesError::file("read", path, error)),
        };
        let metadata = handle
            .metadata()
            .map_err(|error| FilesError::file("read", path, error))?;
        Ok(Some(Entry { handle, metadata }))
    }

    /// Returns an `O_PATH` descriptor of the path's directory, and the path's name there.
    pub(super) fn parent<'a>(&self, path: &'a str) -> Result<(OwnedFd, &'a str), Errno> {
        let (directory, name) = split(path);
        Ok((self.lookup(directory, OFlags::PATH | OFlags::DIRECTORY)?, name))
    }

    pub(super) fn open_directory(&self, path: &str) -> Result<File, Errno> {
        self.lookup(path, OFlags::RDONLY | OFlags::DIRECTORY).map(File::from)
    }

    /// Describes those of the paths that exist, and with [`Depth::Recursive`] everything below them.
    pub(super) fn describe_all(
        &self,
        paths: &[String],
        depth: Depth,
    ) -> Result<BTreeMap<String, FileState>, FilesError> {
        let deadline = Instant::now() + READ_FILES_TIMEOUT;
        let mut files = BTreeMap::new();
        let mut pending = paths.to_vec();
        while let Some(path) = pending.pop() {
            if files.contains_key(&path) {
                continue;
            }
            let Some(entry) = self.find(&path)? else { continue };
            if depth == Depth::Recursive && entry.kind() == FileKind::Directory {
                for name in entry.list(&path)? {
                    pending.push(child_path(&path, name)?);
                }
            }
            let state = entry.describe(&path, deadline)?;
            files.insert(path, state);
            if files.len() + pending.len() > FILES_MAX {
                return Err(FilesError::TooManyFiles);
            }
        }
        Ok(files)
    }

    /// `flags` must contain `O_PATH` or `O_DIRECTORY`, so that no device or FIFO is opened.
    fn lookup(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { "." } else { path };
        Confinement::BeneathNoSymlinksOrMounts.open(self, path, flags)
    }
}

fn child_path(directory: &str, name: OsString) -> Result<String, FilesError> {
    match name.into_string() {
        Ok(name) => Ok(join(directory, &name)),
        Err(name) => {
            let path = join(directory, &name.to_string_lossy());
            Err(FilesError::obstructed(&path, "has a name that is not UTF-8: rename it"))
        }
    }
}

impl Entry {
    pub(super) fn kind(&self) -> FileKind {
        let kind = self.metadata.file_type();
        if kind.is_file() {
            FileKind::File
        } else if kind.is_dir() {
            FileKind::Directory
        } else if kind.is_symlink() {
            FileKind::Symlink
        } else {
            FileKind::Other
        }
    }

    pub(super) fn stamp(&self) -> Stamp {
        let metadata = &self.metadata;
        let written = LastWrite {
            seconds: metadata.ctime(),
            nanoseconds: metadata.ctime_nsec(),
            size: metadata.size(),
        };
        Stamp {
            inode: metadata.ino(),
            written: if metadata.is_dir() { None } else { Some(written) },
        }
    }

    pub(super) fn describe(&self, path: &str, deadline: Instant) -> Result<FileState, FilesError> {
        let kind = self.kind();
        let content = match kind {
            FileKind::File => self.digest(path, deadline)?,
            FileKind::Symlink => self.target(path)?,
            FileKind::Directory | FileKind::Other => String::new(),
        };
        Ok(FileState {
            kind,
            content,
            size: if kind == FileKind::File {
                self.metadata.size()
            } else {
                0
            },
            mode: self.metadata.mode() & PERMISSIONS,
            uid: self.metadata.uid(),
            gid: self.metadata.gid(),
            modified: self.metadata.mtime(),
        })
    }

    /// Returns the names in a directory.
    pub(super) fn list(&self, path: &str) -> Result<Vec<OsString>, FilesError> {
        let failed = |error| FilesError::file("list", path, error);
        let mut names = Vec::new();
        for entry in fs::read_dir(descriptor_path(&self.handle)).map_err(failed)? {
            names.push(entry.map_err(failed)?.file_name());
            if names.len() > FILES_MAX {
                return Err(FilesError::TooManyFiles);
            }
        }
        Ok(names)
    }

    /// Opens a regular file for reading or writing. It fails instead of waiting for a process that has a lease on the file.
    pub(super) fn open_file(&self, access: OFlags) -> io::Result<File> {
        if self.kind() != FileKind::File {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::open(descriptor_path(&self.handle), flags, Mode::empty())?.into())
    }

    /// Returns a file's SHA-256 in hexadecimal. It reads only up to the size in the metadata, so that it ends even if
    /// the file keeps growing.
    fn digest(&self, path: &str, deadline: Instant) -> Result<String, FilesError> {
        let failed = |error| FilesError::file("read", path, error);
        let mut file = self
            .open_file(OFlags::RDONLY)
            .map_err(failed)?
            .take(self.metadata.size());
        let mut buffer = chunk_buffer(self.metadata.size());
        let mut digest = Sha256::new();
        while let count @ 1.. = file.read(&mut buffer).map_err(failed)? {
            digest.update(&buffer[..count]);
            if Instant::now() > deadline {
                return Err(FilesError::TooSlow);
            }
        }
        Ok(shoal_syntax::hex::encode(digest.finalize()))
    }

    fn target(&self, path: &str) -> Result<String, FilesError> {
        let target = rustix::fs::readlinkat(&self.handle, "", Vec::new());
        let target = target.map_err(|error| FilesError::file("read", path, error))?;
        target
            .into_string()
            .map_err(|_| FilesError::obstructed(path, "has a target that is not UTF-8: change it"))
    }
}

/// Returns a buffer for reading a file of this size.
pub(super) fn chunk_buffer(size: u64) -> Vec<u8> {
    vec![0; usize::try_from(size).unwrap_or(usize::MAX).min(FILE_CHUNK_BYTES)]
}
