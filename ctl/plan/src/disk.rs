//! The files of the client's machine, as the planner sees them.

use std::path::{Path, PathBuf};

/// What the client finds at a path, following symlinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    EmptyDirectory,
    /// A directory that has only hidden entries, such as `.gitkeep`.
    HiddenFiles,
    /// A directory with other entries, or one that cannot be read.
    Directory,
    TextFile,
    /// An empty or a binary file.
    OtherFile,
    Socket,
}

impl Found {
    /// Returns whether the path is missing or has no visible content, as a data directory does in a fresh checkout when
    /// version control ignores it.
    pub(crate) fn is_lacking(self) -> bool {
        matches!(self, Self::Nothing | Self::EmptyDirectory | Self::HiddenFiles)
    }

    pub(crate) fn is_file(self) -> bool {
        matches!(self, Self::TextFile | Self::OtherFile)
    }
}

/// The metadata of a regular file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileInfo {
    pub size: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// The files of the client's machine. All paths are absolute and normalized.
pub trait Disk {
    fn find(&self, path: &Path) -> Found;

    /// Returns `None` unless the path is a regular file.
    fn file(&self, path: &Path) -> Option<FileInfo>;

    /// Returns the content of a small text file.
    fn read_text(&self, path: &Path) -> Option<String>;

    /// Follows the symlinks in the part of the path that exists.
    fn resolve(&self, path: &Path) -> PathBuf;

    /// Returns why the path cannot be sent without the paths in `left_out`, if it cannot.
    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String>;

    /// Identifies a directory on this machine. The result survives a rename, but a copy has another.
    fn identity(&self, directory: &Path) -> Option<String>;

    /// Returns a digest of the names, sizes and times of the files at and below the path.
    fn fingerprint(&self, path: &Path) -> String;
}
