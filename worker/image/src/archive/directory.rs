//! Filesystem operations that are confined to a directory.
//!
//! The kernel resolves every path beneath the root descriptor (openat2), without following symlinks or crossing mounts.
//! Entries are created relative to such a descriptor, with a single-component name.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, Stat, Timestamps, XattrFlags},
    io::Errno,
};
use shoal_fs::{Confinement, descriptor_path};

use crate::limits;

/// A path within a layer, as components without `/`, `.`, `..` or NUL. Empty for the layer's root.
pub(crate) type PathComponents = Vec<Vec<u8>>;

/// An open directory in which entries can be created.
#[derive(Debug)]
pub(crate) struct DirFd(pub(super) OwnedFd);

impl DirFd {
    /// Opens the root of a layer.
    pub(crate) fn root(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::openat(CWD, path, DIRECTORY_FLAGS, Mode::empty())?))
    }

    /// Opens a subdirectory.
    pub(crate) fn open(&self, parts: &[Vec<u8>]) -> Result<Self, Errno> {
        let path = if parts.is_empty() {
            b".".to_vec()
        } else {
            parts.join(&b'/')
        };
        loop {
            match Confinement::BeneathNoSymlinksOrMounts.open_once(self, path.as_slice(), DIRECTORY_FLAGS) {
                // A concurrent rename interfered with resolution, and the kernel requests a retry.
                Err(Errno::AGAIN) => {}
                outcome => return outcome.map(Self),
            }
        }
    }

    /// Replaces the symlinks in the path of a directory by their targets, with this directory as the root. The directory
    /// need not exist, but as in Docker each target must be an existing directory.
    pub(crate) fn resolve_symlinks(&self, parts: &[Vec<u8>]) -> Result<PathComponents, Errno> {
        let mut resolved = PathComponents::new();
        // `pending` is a stack with the next component on top. Its bottom `original_left` components come from `parts`,
        // and those above them from the targets of symlinks.
        let mut pending: Vec<Vec<u8>> = parts.iter().rev().cloned().collect();
        let mut original_left = pending.len();
        let mut links = 0;
        while let Some(part) = pending.pop() {
            let is_from_link = pending.len() >= original_left;
            original_left = original_left.min(pending.len());
            if part == b".." {
                resolved.pop();
                continue;
            }
            let directory = self.open(&resolved)?;
            let stat = directory.lstat(&part)?;
            match stat.map(|stat| FileType::from_raw_mode(stat.st_mode)) {
                Some(FileType::Directory) => resolved.push(part),
                Some(FileType::Symlink) if links == limits::SYMLINKS_MAX => return Err(Errno::LOOP),
                Some(FileType::Symlink) => {
                    links += 1;
                    let target = rustix::fs::readlinkat(&directory.0, part.as_slice(), Vec::new())?.into_bytes();
                    if target.starts_with(b"/") {
                        resolved.clear();
                    }
                    let names = target
                        .rsplit(|&byte| byte == b'/')
                        .filter(|name| !name.is_empty() && *name != b".");
                    pending.extend(names.map(<[u8]>::to_vec));
                }
                Some(_) | None => {
                    if is_from_link {
                        return Err(Errno::NOENT);
                    }
                    // The path leaves the existing directories here, so the rest of it has no symlinks.
                    resolved.push(part);
                    resolved.extend(pending.drain(..).rev());
                }
            }
        }
        Ok(resolved)
    }

    pub(crate) fn create_directory(&self, name: &[u8]) -> Result<(), Errno> {
        rustix::fs::mkdirat(&self.0, name, Mode::from_raw_mode(0o755))
    }

    /// Creates a file. Fails if any entry already has the name.
    pub(crate) fn create_file(&self, name: &[u8]) -> Result<File, Errno> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.0, name, flags, Mode::from_raw_mode(0o600))?.into())
    }

    pub(crate) fn create_symlink(&self, name: &[u8], target: &[u8]) -> Result<(), Errno> {
        rustix::fs::symlinkat(target, &self.0, name)
    }

    /// Creates a hard link to `target` in `other`. A symlink is linked, not followed.
    pub(crate) fn create_hard_link(&self, name: &[u8], other: &Self, target: &[u8]) -> Result<(), Errno> {
        rustix::fs::linkat(&other.0, target, &self.0, name, AtFlags::empty())
    }

    pub(crate) fn create_node(&self, name: &[u8], kind: FileType, device: (u32, u32)) -> Result<(), Errno> {
        let (major, minor) = device;
        let device = rustix::fs::makedev(major, minor);
        rustix::fs::mknodat(&self.0, name, kind, Mode::from_raw_mode(0o600), device)
    }

    /// Stats an entry without following symlinks. Returns `None` if it does not exist.
    pub(crate) fn lstat(&self, name: &[u8]) -> Result<Option<Stat>, Errno> {
        match rustix::fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Removes an entry recursively.
    pub(crate) fn remove(&self, name: &[u8]) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.0, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => shoal_fs::remove_tree(&self.path_of(name)),
            outcome => Ok(outcome?),
        }
    }

    pub(crate) fn chown(&self, name: &[u8], uid: u32, gid: u32) -> Result<(), Errno> {
        let uid = rustix::fs::Uid::from_raw(uid);
        let gid = rustix::fs::Gid::from_raw(gid);
        rustix::fs::chownat(&self.0, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Sets the mode of a device or FIFO. chmod follows symlinks, and a container may have put a symlink in the node's
    /// place, so the node is first pinned with a descriptor and checked.
    pub(crate) fn set_node_mode(&self, name: &[u8], mode: u32) -> Result<(), Errno> {
        let node = open_handle(&self.0, name)?;
        if FileType::from_raw_mode(rustix::fs::fstat(&node)?.st_mode) == FileType::Symlink {
            return Err(Errno::LOOP);
        }
        rustix::fs::chmod(descriptor_path(&node), Mode::from_raw_mode(mode))
    }

    pub(crate) fn set_times(&self, name: &[u8], times: &Timestamps) -> Result<(), Errno> {
        rustix::fs::utimensat(&self.0, name, times, AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Sets an xattr on an entry without following symlinks.
    pub(crate) fn set_xattr_of(&self, name: &[u8], key: &[u8], value: &[u8]) -> Result<(), Errno> {
        rustix::fs::lsetxattr(self.path_of(name), key, value, XattrFlags::empty())
    }

    /// Marks this directory as opaque, which hides its content in the lower layers.
    pub(crate) fn set_opaque(&self) -> Result<(), Errno> {
        rustix::fs::fsetxattr(&self.0, OPAQUE, b"y", XattrFlags::empty())
    }

    pub(crate) fn is_opaque(&self) -> bool {
        let mut value = [0u8; 1];
        rustix::fs::fgetxattr(&self.0, OPAQUE, &mut value[..]).is_ok_and(|count| count == 1 && value[0] == b'y')
    }

    /// Returns a /proc/self/fd path to `name` in this directory.
    fn path_of(&self, name: &[u8]) -> PathBuf {
        use std::os::unix::ffi::OsStrExt as _;
        descriptor_path(&self.0).join(std::ffi::OsStr::from_bytes(name))
    }
}

impl AsFd for DirFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Returns an `O_PATH` descriptor of a directory's entry. It pins the entry without opening it or following it.
pub(super) fn open_handle(directory: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    rustix::fs::openat(
        directory,
        name,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// Returns whether the entry is an overlayfs whiteout.
pub(crate) fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

pub(crate) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// The xattr that marks an overlayfs directory as opaque.
pub(super) const OPAQUE: &[u8] = b"trusted.overlay.opaque";

// Not O_PATH: attributes are set through the descriptor.
const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC)
    .union(OFlags::NOFOLLOW);
