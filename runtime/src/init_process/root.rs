//! Opens and creates paths inside a container's root. [`Confinement`] keeps every lookup beneath it.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, mkdirat, openat, readlinkat};
use rustix::io::Errno;
use shoal_fs::Confinement;

use crate::limits::SYMLINKS_MAX;

/// The root of a container.
#[derive(Debug)]
pub(super) struct Root {
    directory: OwnedFd,
    /// How many dangling symlinks are followed to create one path.
    links: usize,
}

/// What to create at a path that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Directory,
    File,
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}

impl Root {
    pub(super) fn new(directory: OwnedFd) -> Self {
        Self { directory, links: 0 }
    }

    /// Chooses whether creating a path through a dangling symlink creates the link's target, inside the root, or fails.
    pub(super) fn creating_link_targets(self, creates: bool) -> Self {
        Self {
            links: if creates { SYMLINKS_MAX } else { 0 },
            ..self
        }
    }

    /// Opens a path, resolving symlinks inside the root.
    pub(super) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        Ok(Confinement::InRoot.open(self, path, flags)?)
    }

    /// Opens a path that must not contain symlinks.
    pub(super) fn open_no_symlinks(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        Ok(Confinement::InRootNoSymlinks.open(self, path, flags)?)
    }

    /// Opens a directory, creating any missing components.
    pub(super) fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        let mut links = self.links;
        self.open_or_create(path, Kind::Directory, &mut links)
    }

    /// Opens a directory whose path must not contain symlinks, creating any missing components.
    pub(super) fn real_directory(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.open_no_symlinks(path, OFlags::PATH | OFlags::DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.directory(path)?;
                self.open_no_symlinks(path, OFlags::PATH | OFlags::DIRECTORY)
            }
            outcome => outcome,
        }
    }

    /// Opens a path. If it does not exist, creates an empty file and its parent directories.
    pub(super) fn file(&self, path: &Path) -> io::Result<OwnedFd> {
        let mut links = self.links;
        self.open_or_create(path, Kind::File, &mut links)
    }

    /// Opens or creates the directory that contains `path`, and returns it with the last component.
    pub(super) fn parent<'a>(&self, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        Ok((self.directory(parent)?, name))
    }

    /// `links` counts down the dangling symlinks that may still be followed.
    fn open_or_create(&self, path: &Path, kind: Kind, links: &mut usize) -> io::Result<OwnedFd> {
        let path = Path::new("/").join(path);
        let flags = if kind == Kind::Directory {
            OFlags::PATH | OFlags::DIRECTORY
        } else {
            OFlags::PATH
        };
        match self.open(&path, flags) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            outcome => return outcome,
        }
        let above = path.parent().ok_or(Errno::NOENT)?;
        let parent = self.open_or_create(above, Kind::Directory, links)?;
        // Create relative to the parent's descriptor, so the entry lands where the previous component resolved.
        let name = path.file_name().unwrap_or(OsStr::new("."));
        let created = if kind == Kind::Directory {
            mkdirat(&parent, name, DIRECTORY_MODE)
        } else {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(&parent, name, flags, Mode::from_raw_mode(0o644)).map(drop)
        };
        match created {
            Err(Errno::EXIST) => {
                // The name exists although it could not be opened, so it may be a dangling symlink.
                if let Ok(content) = readlinkat(&parent, name, Vec::new())
                    && *links > 0
                {
                    *links -= 1;
                    self.open_or_create(&above.join(OsStr::from_bytes(content.as_bytes())), kind, links)?;
                }
            }
            outcome => outcome?,
        }
        self.open(&path, flags)
    }
}

/// Mode of implicitly created directories.
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn root(directory: &Path) -> Root {
        Root::new(std::fs::File::open(directory).unwrap().into())
    }

    #[test]
    fn symlinks_resolve_inside_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let inside = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(inside.path().join("real/etc")).unwrap();
        symlink("/real", inside.path().join("link")).unwrap();
        symlink(outside.path(), inside.path().join("out")).unwrap();
        symlink("../../../../../../etc", inside.path().join("up")).unwrap();
        let root = root(inside.path());
        root.file(Path::new("/link/etc/hosts")).unwrap();
        assert!(inside.path().join("real/etc/hosts").is_file());
        // A dangling link is neither followed outside nor replaced.
        assert!(root.directory(Path::new("/out/made")).is_err());
        assert!(root.file(Path::new("/up/made")).is_err());
        assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
        assert!(root.real_directory(Path::new("/link")).is_err());
        root.real_directory(Path::new("/a/b/c")).unwrap();
        assert!(inside.path().join("a/b/c").is_dir());
        assert!(root.open(Path::new("/proc/self/fd/0"), OFlags::PATH).is_err());
        let root = root.creating_link_targets(true);
        root.file(Path::new("/up/made")).unwrap();
        assert!(inside.path().join("etc/made").is_file());
        root.directory(Path::new("/out/made")).unwrap();
        assert!(
            inside
                .path()
                .join(outside.path().strip_prefix("/").unwrap())
                .join("made")
                .is_dir()
        );
        assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
