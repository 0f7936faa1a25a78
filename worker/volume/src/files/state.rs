//! Defines the state of a path in a volume and the edits that change it, with the checks that need no disk access.

use super::error::FilesError;
use crate::limits::{NAME_BYTES_MAX, PATH_BYTES_MAX};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    File,
    Directory,
    Symlink,
    /// A socket, a pipe or a device.
    Other,
}

/// What a path holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileState {
    pub kind: FileKind,
    /// For a file, its SHA-256 in hexadecimal. For a symlink, its target. Otherwise empty.
    pub content: String,
    /// Zero unless it is a file.
    pub size: u64,
    /// The permission bits, with the setuid, setgid and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// In seconds since 1970.
    pub modified: i64,
}

/// Creates, replaces or deletes one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEdit {
    pub path: String,
    /// The kind and the content that the path must have before a request's first edit. `None` if it must not exist.
    pub old: Option<FileState>,
    /// `None` deletes the path, but leaves a directory that is not empty.
    pub new: Option<FileState>,
    /// Overwrites an existing file, so that its bind mounts see the edit. A crash can leave such a file half written.
    pub in_place: bool,
}

/// How much of a directory is described.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Itself,
    Recursive,
}

/// The bits of a mode that chmod(2) sets.
pub(super) const PERMISSIONS: u32 = 0o7777;

impl FileEdit {
    pub(super) fn check(&self) -> Result<(), FilesError> {
        check_path(&self.path)?;
        let invalid = |problem| Err(FilesError::invalid(&self.path, problem));
        let stays_directory = self.new.as_ref().is_some_and(|new| new.kind == FileKind::Directory);
        if self.path.is_empty() && !stays_directory {
            return invalid("the root must stay a directory: edit the paths in it");
        }
        let Some(new) = &self.new else { return Ok(()) };
        if new.mode & !PERMISSIONS != 0 {
            return invalid("its mode has more than the permission bits: use at most 0o7777");
        }
        // chown(2) takes this value to mean no change.
        if new.uid == u32::MAX || new.gid == u32::MAX {
            return invalid("4294967295 is not a valid user or group: use another ID");
        }
        if new.kind != FileKind::File && new.size != 0 {
            return invalid("only a file has a size: set it to 0");
        }
        let is_valid_target = (1..=PATH_BYTES_MAX).contains(&new.content.len()) && !new.content.contains('\0');
        match new.kind {
            FileKind::Other => invalid("sockets, pipes and devices cannot be created: leave it out"),
            FileKind::Symlink if !is_valid_target => invalid("its target is empty, too long or has a NUL: correct it"),
            FileKind::File | FileKind::Directory | FileKind::Symlink => Ok(()),
        }
    }
}

/// Fails unless the path is relative to the volume's root and in normal form. The empty path is the root itself.
pub(super) fn check_path(path: &str) -> Result<(), FilesError> {
    if path.is_empty() {
        return Ok(());
    }
    if path.len() > PATH_BYTES_MAX || path.split('/').any(|name| name.len() > NAME_BYTES_MAX) {
        let start = &path[..path.floor_char_boundary(NAME_BYTES_MAX)];
        return Err(FilesError::invalid(
            start,
            "it or one of its names is too long: shorten it",
        ));
    }
    if path.contains('\0') || path.split('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err(FilesError::invalid(
            path,
            "write it relative to the volume's root, without `.`, `..` or empty names",
        ));
    }
    Ok(())
}

/// Splits a path into its directory and its name: `a/b` into `a` and `b`. The directory of a top-level name is the
/// empty path, which is the root. The root itself has the name `.`.
pub(super) fn split(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(parts) => parts,
        None if path.is_empty() => ("", "."),
        None => ("", path),
    }
}

pub(super) fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() {
        name.to_owned()
    } else {
        format!("{directory}/{name}")
    }
}
