//! Opens paths that must not leave a directory whose content is untrusted: a container's root, a layer or a volume.
//!
//! The kernel resolves the whole path (openat2), so neither `..` nor a symlink escapes, even if the tree changes during
//! the lookup. No magic link of /proc is followed. The result is a close-on-exec descriptor, so its target cannot be
//! swapped afterwards. Callers create entries relative to such a descriptor, with a name of one component.
//!
//! The runtime calls this between clone and exec, so it must not take a lock or start a thread.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// How a lookup treats symlinks, `..` and mount points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confinement {
    /// As after chroot: absolute paths and symlinks start at the directory, and `..` stops there.
    InRoot,
    /// Like `InRoot`, but a symlink fails with ELOOP.
    InRootNoSymlinks,
    /// Follows relative symlinks. An absolute path or symlink, or a `..` that leaves the directory, fails with EXDEV.
    Beneath,
    /// Like `Beneath`, but a symlink fails with ELOOP and a mount point with EXDEV.
    BeneathNoSymlinksOrMounts,
}

impl Confinement {
    /// Opens `path` in `root`. Retries a bounded number of times while [`Self::open_once`] fails with EAGAIN.
    pub fn open(self, root: impl AsFd, path: impl Arg + Copy, flags: OFlags) -> Result<OwnedFd, Errno> {
        let mut retries = 0;
        loop {
            match self.open_once(&root, path, flags) {
                Err(Errno::AGAIN) if retries < RETRIES_MAX => retries += 1,
                outcome => return outcome,
            }
        }
    }

    /// Opens `path` in `root`. Fails with EAGAIN if a mount or rename anywhere on the host races with a `..`.
    pub fn open_once(self, root: impl AsFd, path: impl Arg, flags: OFlags) -> Result<OwnedFd, Errno> {
        let resolve = match self {
            Self::InRoot => ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
            Self::InRootNoSymlinks => ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_SYMLINKS,
            Self::Beneath => ResolveFlags::BENEATH,
            Self::BeneathNoSymlinksOrMounts => {
                ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV
            }
        };
        openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)
    }
}

/// Bounded so that a process that renames in a loop cannot stall a lookup forever.
const RETRIES_MAX: u32 = 128;
