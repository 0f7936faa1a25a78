//! Resolves paths inside a container's root. The kernel (openat2) keeps every component beneath the root and follows no
//! magic links. The result is a descriptor, so its target cannot be swapped afterwards.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, openat, openat2};
use rustix::io::Errno;

/// The root of a container.
#[derive(Debug)]
pub(super) struct Root(OwnedFd);

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Root {
    pub(super) fn new(directory: OwnedFd) -> Self {
        Self(directory)
    }

    /// Opens a path, resolving symlinks inside the root.
    pub(super) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.open_with(path, flags, ResolveFlags::empty())
    }

    /// Opens a path that must not contain symlinks.
    pub(super) fn open_no_symlinks(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.open_with(path, flags, ResolveFlags::NO_SYMLINKS)
    }

    fn open_with(&self, path: &Path, flags: OFlags, more: ResolveFlags) -> io::Result<OwnedFd> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | more;
        let mut attempts = 0;
        loop {
            match openat2(&self.0, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
                // A concurrent rename interfered with resolution, so retry a bounded number of times.
                Err(Errno::AGAIN) if attempts < ATTEMPTS_MAX => attempts += 1,
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Opens a directory, creating any missing components.
    pub(super) fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        self.open_or_create(path, OFlags::PATH | OFlags::DIRECTORY, |parent, name| {
            Ok(mkdirat(parent, name, DIRECTORY_MODE)?)
        })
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
        self.open_or_create(path, OFlags::PATH, |parent, name| {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(parent, name, flags, Mode::from_raw_mode(0o644))?;
            Ok(())
        })
    }

    fn open_or_create(
        &self,
        path: &Path,
        flags: OFlags,
        create_last: impl Fn(BorrowedFd<'_>, &OsStr) -> io::Result<()>,
    ) -> io::Result<OwnedFd> {
        match self.open(path, flags) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            outcome => return outcome,
        }
        let mut reached = PathBuf::from("/");
        let mut parent = self.open(&reached, OFlags::PATH | OFlags::DIRECTORY)?;
        let parts: Vec<&OsStr> = path.components().filter_map(normal).collect();
        for (n, part) in parts.iter().enumerate() {
            reached.push(part);
            let last = n + 1 == parts.len();
            let wanted = if last { flags } else { OFlags::PATH | OFlags::DIRECTORY };
            parent = match self.open(&reached, wanted) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    // Create relative to the parent's descriptor, so the entry lands where the previous component
                    // resolved.
                    match if last {
                        create_last(parent.as_fd(), part)
                    } else {
                        Ok(mkdirat(&parent, *part, DIRECTORY_MODE)?)
                    } {
                        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                        outcome => outcome?,
                    }
                    self.open(&reached, wanted)?
                }
                outcome => outcome?,
            };
        }
        Ok(parent)
    }
}

fn normal<'a>(component: Component<'a>) -> Option<&'a OsStr> {
    match component {
        Component::Normal(name) => Some(name),
        _ => None,
    }
}

/// Maximum retries of a lookup that races with a rename.
const ATTEMPTS_MAX: u32 = 128;

/// Mode of implicitly created directories.
pub(super) const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);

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
    }
}
