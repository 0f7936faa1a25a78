//! Creates one entry in an open directory and applies its metadata. Unpacking a layer and extracting an archive share
//! this, and differ in how they find the directory and in what they replace.

use std::{
    io::{self, Read, Write as _},
    os::fd::AsFd,
};

use rustix::{
    fs::{FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};

use super::{
    directory::{DirFd, PathComponents},
    entry::{Entry, EntryKind, display_path},
};
use crate::{
    limits,
    writeback::{self, Writeback},
};

pub(crate) const COPY_BUFFER: usize = 256 << 10;

/// Error from creating one entry.
pub(crate) enum EntryError {
    Invalid(String),
    System(io::Error),
    /// Reading the input stream failed.
    Stream(io::Error),
}

impl From<Errno> for EntryError {
    fn from(error: Errno) -> Self {
        Self::System(error.into())
    }
}

impl From<io::Error> for EntryError {
    fn from(error: io::Error) -> Self {
        Self::System(error)
    }
}

/// Splits a path into components. Leading slashes and `.` refer to the archive's root, and `..` is applied lexically.
/// At the root, `..` has no effect in an absolute path and is an error in a relative one.
pub(crate) fn split(path: &[u8]) -> Result<PathComponents, EntryError> {
    if path.contains(&0) {
        return Err(EntryError::Invalid("its path contains a NUL byte".into()));
    }
    let mut parts = PathComponents::new();
    let is_absolute = path.starts_with(b"/");
    for part in path.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                if parts.is_empty() && !is_absolute {
                    let reason = format!("the path {:?} is outside of the archive", display_path(path));
                    return Err(EntryError::Invalid(reason));
                }
                parts.pop();
            }
            name => parts.push(name.to_vec()),
        }
    }
    check_depth(parts)
}

pub(crate) fn check_depth(parts: PathComponents) -> Result<PathComponents, EntryError> {
    if parts.len() > limits::PATH_DEPTH_MAX {
        return Err(EntryError::Invalid(format!(
            "its path has more than {} components",
            limits::PATH_DEPTH_MAX
        )));
    }
    Ok(parts)
}

/// Creates a regular file, a symlink, a device or a FIFO. The name must be free.
pub(crate) fn create_leaf(
    parent: &DirFd,
    name: &[u8],
    entry: &Entry,
    data: &mut impl Read,
    buffer: &mut [u8],
    writeback: Writeback,
) -> Result<(), EntryError> {
    match entry.kind {
        EntryKind::File => {
            let mut file = parent.create_file(name)?;
            let writes_back_early = writeback == Writeback::Early && entry.size >= limits::WRITEBACK_FILE_BYTES_MIN;
            let mut dirty_bytes = 0;
            while let count @ 1.. = data.read(buffer).map_err(EntryError::Stream)? {
                file.write_all(&buffer[..count])?;
                dirty_bytes += count;
                if writes_back_early && dirty_bytes >= limits::WRITEBACK_STEP_BYTES {
                    writeback::start(&file);
                    dirty_bytes = 0;
                }
            }
            if writes_back_early {
                writeback::start(&file);
            }
            set_metadata(&file, entry)?;
            return Ok(rustix::fs::futimens(&file, &times(entry.mtime))?);
        }
        EntryKind::Symlink => parent.create_symlink(name, &entry.link)?,
        EntryKind::CharDevice => parent.create_node(name, FileType::CharacterDevice, entry.device)?,
        EntryKind::BlockDevice => parent.create_node(name, FileType::BlockDevice, entry.device)?,
        EntryKind::Fifo => parent.create_node(name, FileType::Fifo, (0, 0))?,
        EntryKind::Directory | EntryKind::HardLink => return Err(Errno::INVAL.into()),
    }
    // Opening a symlink would follow it, and opening a device or FIFO could block or have effects. Their metadata is
    // therefore set by name.
    parent.chown(name, entry.uid, entry.gid)?;
    if entry.kind != EntryKind::Symlink {
        parent.set_node_mode(name, entry.mode)?;
    }
    for (key, value) in entry.xattrs.iter().filter(|(key, _)| is_allowed_xattr(key)) {
        ignore_unsupported_xattr(parent.set_xattr_of(name, key, value), key)?;
    }
    Ok(parent.set_times(name, &times(entry.mtime))?)
}

/// Sets owner, mode and xattrs, in that order, because chown clears setuid bits and file capabilities.
pub(crate) fn set_metadata(file: impl AsFd, entry: &Entry) -> Result<(), Errno> {
    rustix::fs::fchown(&file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
    rustix::fs::fchmod(&file, Mode::from_raw_mode(entry.mode))?;
    for (key, value) in entry.xattrs.iter().filter(|(key, _)| is_allowed_xattr(key)) {
        ignore_unsupported_xattr(
            rustix::fs::fsetxattr(&file, key.as_slice(), value, XattrFlags::empty()),
            key,
        )?;
    }
    Ok(())
}

/// Returns false for overlayfs control attributes, which an archive must not be able to set.
pub(super) fn is_allowed_xattr(key: &[u8]) -> bool {
    !key.starts_with(b"trusted.overlay.") && !key.starts_with(b"user.overlay.")
}

/// Ignores errors from filesystems without xattr support, except for file capabilities, whose loss makes programs fail
/// in obscure ways.
fn ignore_unsupported_xattr(outcome: Result<(), Errno>, key: &[u8]) -> Result<(), Errno> {
    match outcome {
        Err(Errno::OPNOTSUPP) if key != b"security.capability" => Ok(()),
        // `user.` attributes are allowed only on regular files and directories.
        Err(Errno::PERM) if key.starts_with(b"user.") => Ok(()),
        outcome => outcome,
    }
}

/// Uses an entry's `mtime` for both the access and the modification time.
pub(crate) fn times(mtime: (i64, u32)) -> Timestamps {
    let (seconds, nanoseconds) = mtime;
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: nanoseconds.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}
