//! Opens paths beneath the root of a tree, without following a symlink or crossing a mount.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, fstat};
use rustix::io::Errno;
use shoal_fs::mount_table::mount_point_error;
use shoal_fs::{Confinement, descriptor_path};

use crate::limits::FILE_SYNCS_MAX;

/// The root directory of a tree. Paths are relative to it, and the empty path is the root itself.
#[derive(Debug)]
pub(crate) struct Root(OwnedFd);

impl Root {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(
            path,
            OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?))
    }

    pub(crate) fn resolve(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        match Confinement::BeneathNoSymlinksOrMounts.open_once(&self.0, path, flags | OFlags::NOFOLLOW) {
            Err(Errno::XDEV) => Err(mount_point_error(&descriptor_path(&self.0).read_link()?.join(path))),
            opened => Ok(opened?),
        }
    }

    /// Returns an entry's directory and its name in it.
    pub(crate) fn parent<'a>(&self, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok((self.resolve(parent, OFlags::PATH | OFlags::DIRECTORY)?, name))
    }

    /// Opens a regular file. The type is checked first, because opening a device or a FIFO has side effects.
    pub(crate) fn file(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let handle = self.resolve(path, OFlags::PATH)?;
        if FileType::from_raw_mode(fstat(&handle)?.st_mode) != FileType::RegularFile {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(rustix::fs::open(descriptor_path(&handle), flags | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Writes the whole file system's dirty data to disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.0)?)
    }

    /// Writes these files and directories to disk. If they are many, or one is of another kind, it syncs the file system.
    pub(crate) fn sync_entries<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> io::Result<()> {
        let paths: Vec<&Path> = paths.take(FILE_SYNCS_MAX + 1).collect();
        if paths.len() > FILE_SYNCS_MAX {
            return self.sync();
        }
        for path in paths {
            let directory = self.resolve(path, OFlags::DIRECTORY).map(File::from);
            match directory.or_else(|_| self.file(path, OFlags::RDONLY)) {
                Ok(file) => file.sync_all()?,
                Err(_) => return self.sync(),
            }
        }
        Ok(())
    }

    /// Returns whether the tree is on a tmpfs.
    pub(crate) fn is_in_memory(&self) -> io::Result<bool> {
        const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
        Ok(rustix::fs::fstatfs(&self.0)?.f_type == TMPFS_MAGIC)
    }
}
