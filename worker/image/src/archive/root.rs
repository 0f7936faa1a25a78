//! A directory in which paths resolve as they would after chroot.
//!
//! Every lookup uses [`Confinement::InRoot`]. /proc and /sys appear empty.

use std::{
    ffi::OsString,
    fs::{File, Metadata},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::{OsStrExt as _, OsStringExt as _},
    },
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, StatVfsMountFlags},
    io::Errno,
};
use shoal_fs::Confinement;
use shoal_fs::overlay::{self, Upper};

use super::{
    create::set_metadata,
    directory::{DirFd, is_directory},
    entry::{Entry, EntryKind, as_path},
    walk::{self, Walk},
};
use crate::limits::SYMLINKS_MAX;

/// The root of a tree. Absolute and relative paths both start at it.
#[derive(Debug)]
pub struct Root(OwnedFd);

impl From<OwnedFd> for Root {
    fn from(directory: OwnedFd) -> Self {
        Self(directory)
    }
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Root {
    /// Opens a directory of the host.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(
            path,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?))
    }

    /// Mounts layers, top first. See [`overlay::mount`].
    pub fn overlay(lower: &[PathBuf], upper: Option<Upper<'_>>) -> io::Result<Self> {
        overlay::mount(lower, upper).map(Self)
    }

    /// Describes a file, following a symlink at the end of the path.
    pub fn stat(&self, path: &Path) -> io::Result<Entry> {
        self.describe(path, OFlags::PATH)
    }

    /// Describes a file without following a symlink at the end of the path.
    pub fn lstat(&self, path: &Path) -> io::Result<Entry> {
        self.describe(path, OFlags::PATH | OFlags::NOFOLLOW)
    }

    /// Like [`Self::lstat`], but also works for a socket and reports the size of every kind of file.
    pub fn symlink_metadata(&self, path: &Path) -> io::Result<Metadata> {
        File::from(self.lookup(path, OFlags::PATH | OFlags::NOFOLLOW)?).metadata()
    }

    /// Returns an `O_PATH` descriptor of a file, for use as the source or the target of a mount.
    pub fn handle(&self, path: &Path) -> io::Result<OwnedFd> {
        Ok(self.lookup(path, OFlags::PATH)?)
    }

    /// Returns whether the file is on a read-only mount.
    pub fn is_read_only(&self, path: &Path) -> io::Result<bool> {
        let file_system = rustix::fs::fstatvfs(self.handle(path)?)?;
        Ok(file_system.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    /// Returns the absolute path, with all symlinks replaced by their targets. It need not exist.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let reversed = |path: &Path| {
            path.components()
                .rev()
                .map(|part| PathBuf::from(&part))
                .collect::<Vec<_>>()
        };
        let mut resolved = PathBuf::from("/");
        // A stack of the components that remain, with the next one on top.
        let mut pending = reversed(path);
        let mut links = 0;
        while let Some(part) = pending.pop() {
            if part == Path::new("..") {
                resolved.pop();
            } else if part != Path::new(".") {
                resolved.push(part);
                let Some(target) = self.link_target(&resolved)? else {
                    continue;
                };
                links += 1;
                if links > SYMLINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                resolved.pop();
                pending.extend(reversed(as_path(&target)));
            }
        }
        Ok(resolved)
    }

    /// Opens a regular file for reading.
    pub fn open_file(&self, path: &Path) -> io::Result<File> {
        walk::open_regular(self.lookup(path, OFlags::PATH)?)
    }

    /// Returns the sorted names in a directory.
    pub fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let names = walk::list(self.lookup(path, OFlags::PATH | OFlags::DIRECTORY)?)?;
        Ok(names.into_iter().map(OsString::from_vec).collect())
    }

    /// Walks the tree at `path`, which may be a single file. A symlink at the end of the path is not followed.
    pub fn walk(&self, path: &Path) -> io::Result<Walk> {
        Ok(Walk::new(self.lookup(path, OFlags::PATH | OFlags::NOFOLLOW)?))
    }

    /// Creates a directory and its missing parents. Existing directories keep their owner and mode.
    pub fn create_directories(&self, path: &Path, owner: (u32, u32), mode: u32) -> io::Result<()> {
        self.ensure_directory(path, owner, mode).map(drop)
    }

    /// Like [`Self::create_directories`], but returns the open directory.
    pub(super) fn ensure_directory(&self, path: &Path, owner: (u32, u32), mode: u32) -> io::Result<DirFd> {
        match self.directory(path) {
            Err(Errno::NOENT) => {}
            opened => return Ok(opened?),
        }
        let (uid, gid) = owner;
        let metadata = Entry {
            uid,
            gid,
            mode,
            ..Entry::new(EntryKind::Directory, "")
        };
        let mut reached = PathBuf::from("/");
        let mut directory = self.directory(&reached)?;
        for part in self.resolve(path)?.components() {
            let Component::Normal(name) = part else { continue };
            reached.push(name);
            if directory.lstat(name.as_bytes())?.is_none() {
                match directory.create_directory(name.as_bytes()) {
                    Ok(()) => set_metadata(self.directory(&reached)?, &metadata)?,
                    Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            directory = self.directory(&reached)?;
        }
        Ok(directory)
    }

    pub(super) fn directory(&self, path: &Path) -> Result<DirFd, Errno> {
        self.lookup(path, OFlags::RDONLY | OFlags::DIRECTORY).map(DirFd)
    }

    fn describe(&self, path: &Path, flags: OFlags) -> io::Result<Entry> {
        let handle = self.lookup(path, flags)?;
        let stat = rustix::fs::fstat(&handle)?;
        Ok(walk::describe(&handle, &stat, path.as_os_str().as_bytes().to_vec())?)
    }

    /// Returns `None` if the path does not exist or is not a symlink.
    fn link_target(&self, path: &Path) -> Result<Option<Vec<u8>>, Errno> {
        let handle = self.lookup(path, OFlags::PATH | OFlags::NOFOLLOW);
        match handle.and_then(|handle| rustix::fs::readlinkat(handle, "", Vec::new())) {
            Ok(target) => Ok(Some(target.into_bytes())),
            // With an empty name, readlinkat reports ENOENT for anything but a symlink.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::INVAL) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// `flags` must contain `O_PATH` or `O_DIRECTORY`, so that no device or FIFO is opened.
    fn lookup(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let handle = Confinement::InRoot.open(self, path, flags)?;
        // The files of /proc and /sys are hidden, because they could show the daemon more than the container may see.
        if walk::is_kernel_file_system(&handle)? && !is_directory(&rustix::fs::fstat(&handle)?) {
            return Err(Errno::NOENT);
        }
        Ok(handle)
    }
}
