//! The description of one file, in an archive or in a directory tree.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, path::Path};

/// Tar entry type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    File,
    HardLink,
    Symlink,
    CharDevice,
    BlockDevice,
    Directory,
    Fifo,
}

/// Pairs of name and value.
pub(super) type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// A file's name and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub kind: EntryKind,
    pub path: Vec<u8>,
    /// Target of a hard link or symbolic link.
    pub link: Vec<u8>,
    /// Permissions with setuid, setgid and sticky.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Zero unless this is a regular file.
    pub size: u64,
    /// Seconds and nanoseconds since 1970.
    pub mtime: (i64, u32),
    /// Major and minor number.
    pub device: (u32, u32),
    pub xattrs: Xattrs,
}

impl Entry {
    /// Returns an empty entry that root owns, dated 1970, with mode 0755 for a directory and 0644 otherwise.
    pub fn new(kind: EntryKind, path: impl Into<Vec<u8>>) -> Self {
        Self {
            kind,
            path: path.into(),
            link: Vec::new(),
            mode: if kind == EntryKind::Directory { 0o755 } else { 0o644 },
            uid: 0,
            gid: 0,
            size: 0,
            mtime: (0, 0),
            device: (0, 0),
            xattrs: Vec::new(),
        }
    }

    #[must_use]
    pub fn as_path(&self) -> &Path {
        as_path(&self.path)
    }

    /// Returns the path for use in messages.
    #[must_use]
    pub fn display_path(&self) -> String {
        display_path(&self.path)
    }

    /// Moves the entry below `directory`. An entry with an empty path becomes that directory.
    pub fn prefix_path(&mut self, directory: &[u8]) {
        self.path = join(directory, &self.path);
    }
}

pub(super) fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

/// Joins two paths, either of which may be empty.
pub(super) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    let separator: &[u8] = if directory.is_empty() || name.is_empty() {
        b""
    } else {
        b"/"
    };
    [directory, separator, name].concat()
}

/// Converts a path to text for messages, truncated to 200 characters.
pub(crate) fn display_path(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(200).collect()
}
