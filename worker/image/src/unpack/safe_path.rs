//! Filesystem operations that are confined to a directory.
//!
//! The kernel resolves every path beneath the root descriptor (openat2), without following symlinks or crossing mounts.
//! Entries are created relative to such a descriptor, with a single-component name.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat, Timestamps, XattrFlags},
    io::Errno,
};

use crate::limits;

/// A path within a layer, as components without `/`, `.`, `..` or NUL. Empty for the layer's root.
pub(super) type PathComponents = Vec<Vec<u8>>;

/// An open directory in which entries can be created.
#[derive(Debug)]
pub(super) struct DirFd(OwnedFd);

impl DirFd {
    /// Opens the root of a layer.
    pub(super) fn root(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::openat(CWD, path, DIRECTORY_FLAGS, Mode::empty())?))
    }

    /// Opens a subdirectory.
    pub(super) fn open(&self, parts: &[Vec<u8>]) -> Result<Self, Errno> {
        let path = if parts.is_empty() { b".".to_vec() } else { parts.join(&b'/') };
        loop {
            match rustix::fs::openat2(&self.0, path.as_slice(), DIRECTORY_FLAGS, Mode::empty(), RESOLVE) {
                // A concurrent rename interfered with resolution, and the kernel requests a retry.
                Err(Errno::AGAIN) => {}
                outcome => return outcome.map(Self),
            }
        }
    }

    /// Replaces the symlinks in the path of a directory by their targets, with this directory as the root. The directory
    /// need not exist, but as in Docker each target must be an existing directory.
    pub(super) fn resolve_symlinks(&self, parts: &[Vec<u8>]) -> Result<PathComponents, Errno> {
        let mut resolved = PathComponents::new();
        // The next component is last. Those above the first `own` come from symlinks.
        let mut pending: Vec<Vec<u8>> = parts.iter().rev().cloned().collect();
        let (mut own, mut links) = (pending.len(), 0);
        while let Some(part) = pending.pop() {
            let is_from_link = pending.len() >= own;
            own = own.min(pending.len());
            if part == b".." {
                resolved.pop();
                continue;
            }
            let directory = self.open(&resolved)?;
            match directory.lstat(&part)?.map(|stat| FileType::from_raw_mode(stat.st_mode)) {
                Some(FileType::Directory) => resolved.push(part),
                Some(FileType::Symlink) if links == limits::SYMLINKS_MAX => return Err(Errno::LOOP),
                Some(FileType::Symlink) => {
                    links += 1;
                    let target = rustix::fs::readlinkat(&directory.0, part.as_slice(), Vec::new())?.into_bytes();
                    if target.starts_with(b"/") {
                        resolved.clear();
                    }
                    let names = target.rsplit(|&byte| byte == b'/').filter(|name| !name.is_empty() && *name != b".");
                    pending.extend(names.map(<[u8]>::to_vec));
                }
                _ if is_from_link => return Err(Errno::NOENT),
                _ => {
                    resolved.push(part);
                    resolved.extend(pending.drain(..).rev());
                }
            }
        }
        Ok(resolved)
    }

    pub(super) fn create_directory(&self, name: &[u8]) -> Result<(), Errno> {
        rustix::fs::mkdirat(&self.0, name, Mode::from_raw_mode(0o755))
    }

    /// Creates a file. Fails if any entry already has the name.
    pub(super) fn create_file(&self, name: &[u8]) -> Result<File, Errno> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.0, name, flags, Mode::from_raw_mode(0o600))?.into())
    }

    pub(super) fn create_symlink(&self, name: &[u8], target: &[u8]) -> Result<(), Errno> {
        rustix::fs::symlinkat(target, &self.0, name)
    }

    /// Creates a hard link to `target` in `other`. A symlink is linked, not followed.
    pub(super) fn create_hard_link(&self, name: &[u8], other: &Self, target: &[u8]) -> Result<(), Errno> {
        rustix::fs::linkat(&other.0, target, &self.0, name, AtFlags::empty())
    }

    pub(super) fn create_node(&self, name: &[u8], kind: FileType, device: (u32, u32)) -> Result<(), Errno> {
        let device = rustix::fs::makedev(device.0, device.1);
        rustix::fs::mknodat(&self.0, name, kind, Mode::from_raw_mode(0o600), device)
    }

    /// Stats an entry without following symlinks. Returns `None` if it does not exist.
    pub(super) fn lstat(&self, name: &[u8]) -> Result<Option<Stat>, Errno> {
        match rustix::fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Removes an entry recursively.
    pub(super) fn remove(&self, name: &[u8]) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.0, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => fs::remove_dir_all(self.path_of(name)),
            outcome => Ok(outcome?),
        }
    }

    pub(super) fn chown(&self, name: &[u8], uid: u32, gid: u32) -> Result<(), Errno> {
        let (uid, gid) = (rustix::fs::Uid::from_raw(uid), rustix::fs::Gid::from_raw(gid));
        rustix::fs::chownat(&self.0, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Sets the mode of a newly created node, which must not be a symlink.
    pub(super) fn set_node_mode(&self, name: &[u8], mode: u32) -> Result<(), Errno> {
        rustix::fs::chmodat(&self.0, name, Mode::from_raw_mode(mode), AtFlags::empty())
    }

    pub(super) fn set_times(&self, name: &[u8], times: &Timestamps) -> Result<(), Errno> {
        rustix::fs::utimensat(&self.0, name, times, AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Sets an xattr on an entry without following symlinks.
    pub(super) fn set_xattr_of(&self, name: &[u8], key: &[u8], value: &[u8]) -> Result<(), Errno> {
        rustix::fs::lsetxattr(self.path_of(name), key, value, XattrFlags::empty())
    }

    /// Marks this directory as opaque, which hides its content in the lower layers.
    pub(super) fn set_opaque(&self) -> Result<(), Errno> {
        rustix::fs::fsetxattr(&self.0, OPAQUE, b"y", XattrFlags::empty())
    }

    pub(super) fn is_opaque(&self) -> bool {
        let mut value = [0u8; 1];
        rustix::fs::fgetxattr(&self.0, OPAQUE, &mut value[..]).is_ok_and(|count| count == 1 && value[0] == b'y')
    }

    /// Returns a /proc/self/fd path to `name` in this directory.
    fn path_of(&self, name: &[u8]) -> PathBuf {
        use std::os::unix::ffi::OsStrExt as _;
        let directory = format!("/proc/self/fd/{}", self.0.as_raw_fd());
        Path::new(&directory).join(std::ffi::OsStr::from_bytes(name))
    }
}

impl AsFd for DirFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Returns whether the entry is an overlayfs whiteout.
pub(super) fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

pub(super) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// The xattr that marks an overlayfs directory as opaque.
const OPAQUE: &[u8] = b"trusted.overlay.opaque";

// Not O_PATH: attributes are set through the descriptor.
const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);
const RESOLVE: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_MAGICLINKS)
    .union(ResolveFlags::NO_XDEV);
