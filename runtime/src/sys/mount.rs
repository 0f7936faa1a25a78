//! A wrapper for mount_setattr(2).
#![expect(unsafe_code, reason = "raw system call")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use serde::{Deserialize, Serialize};

pub(crate) const ATTR_RDONLY: u64 = 0x1;
pub(crate) const ATTR_NOSUID: u64 = 0x2;
pub(crate) const ATTR_NODEV: u64 = 0x4;
pub(crate) const ATTR_NOEXEC: u64 = 0x8;
/// The bits that select when access times are updated. If all are clear, the mode is `relatime`.
pub(crate) const ATTR_ATIME_MODE: u64 = 0x70;
pub(crate) const ATTR_NOATIME: u64 = 0x10;
pub(crate) const ATTR_STRICTATIME: u64 = 0x20;
pub(crate) const ATTR_NODIRATIME: u64 = 0x80;
const ATTR_IDMAP: u64 = 0x10_0000;
pub(crate) const ATTR_NOSYMFOLLOW: u64 = 0x20_0000;

/// The changes to apply to a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct MountAttributes {
    /// `ATTR_*` flags to set.
    pub(crate) set: u64,
    /// `ATTR_*` flags to clear.
    pub(crate) clear: u64,
    pub(crate) propagation: Option<Propagate>,
    /// Whether to apply the changes to submounts too.
    pub(crate) recursive: bool,
}

/// A mount's propagation type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u64)]
pub(crate) enum Propagate {
    Unbindable = 1 << 17,
    Private = 1 << 18,
    Slave = 1 << 19,
    Shared = 1 << 20,
}

impl Propagate {
    /// Returns the change to this type.
    pub(crate) fn change(self, recursive: bool) -> MountAttributes {
        MountAttributes {
            propagation: Some(self),
            recursive,
            ..MountAttributes::default()
        }
    }
}

/// Makes a mount and its submounts read-only. The descriptor must refer to the root of the mount.
pub fn make_read_only(mount: impl AsFd) -> io::Result<()> {
    set_attributes(
        mount,
        MountAttributes {
            set: ATTR_RDONLY,
            recursive: true,
            ..MountAttributes::default()
        },
    )
}

/// Applies `attributes` with mount_setattr(2). The descriptor must refer to the root of the mount.
pub(crate) fn set_attributes(mount: impl AsFd, attributes: MountAttributes) -> io::Result<()> {
    // The kernel reads the user namespace only with `ATTR_IDMAP`.
    let no_user_namespace = 0;
    mount_setattr(mount.as_fd(), attributes, no_user_namespace)
}

/// Makes a mount that was never attached show the IDs on disk as those of a user namespace.
pub(crate) fn map_ids(mount: impl AsFd, namespace: BorrowedFd<'_>, recursive: bool) -> io::Result<()> {
    let change = MountAttributes {
        set: ATTR_IDMAP,
        recursive,
        ..MountAttributes::default()
    };
    mount_setattr(mount.as_fd(), change, namespace.as_raw_fd() as u64)
}

fn mount_setattr(mount: BorrowedFd<'_>, attributes: MountAttributes, userns: u64) -> io::Result<()> {
    #[repr(C)]
    struct MountAttr {
        set: u64,
        clear: u64,
        propagation: u64,
        userns: u64,
    }
    let attr = MountAttr {
        set: attributes.set,
        clear: attributes.clear,
        propagation: attributes.propagation.map_or(0, |propagation| propagation as u64),
        userns,
    };
    let flags = libc::AT_EMPTY_PATH | if attributes.recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the path is an empty C string, the struct has the given size, and both outlive the call.
    let outcome = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attr,
            size_of::<MountAttr>(),
        )
    };
    if outcome == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
