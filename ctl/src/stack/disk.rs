//! Describes the checkout's files to the planner.
//!
//! A file's *stamp* is made from its metadata, and changes whenever the file does. A file whose stamp is in the record
//! of sent files need not be read again.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use shoal_api::types::{FileKind, FileState};
use shoal_compose::Stack;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::edits::{LocalFile, LocalFiles};
use shoal_plan::{CopyUpdate, Directory, Disk, FileInfo, Found, SentRecord};
use time::OffsetDateTime;

use super::tree::{Hasher, Tree};
use crate::limits::{FILE_TIME_RESOLUTION, MARKED_FILE_BYTES_MAX, PROJECT_FILE_HEAD_BYTES};

const NANOSECONDS_PER_SECOND: i128 = 1_000_000_000;
/// The length of a fingerprint in hexadecimal digits.
const FINGERPRINT_DIGITS: usize = 16;
/// Takes the place of a stamp that would not be reliable. It matches no recorded stamp, so the file is read again.
const NO_STAMP: &str = "";

/// The files of this machine, for one project.
pub(super) struct LocalDisk {
    pub(super) directory: Directory,
}

impl LocalDisk {
    pub(super) fn of(stack: &Stack) -> Self {
        Self {
            directory: Directory::of(stack),
        }
    }

    /// Describes all that is at and below the update's paths. It reads only the files whose stamps the record lacks.
    pub(super) fn local_files(&self, update: &CopyUpdate, record: &SentRecord) -> Result<LocalFiles, Error> {
        let mut files = LocalFiles::new();
        for root in update.outermost_paths() {
            let tree = Tree::scan(&self.directory, root, &update.left_out)
                .map_err(|obstacle| self.unsendable(root, &obstacle))?;
            files.extend(describe_tree(&tree, &|path| update.volume.inner_path(path), record)?);
        }
        Ok(files)
    }

    pub(super) fn unsendable(&self, path: &Path, obstacle: &str) -> Error {
        let path = self.directory.relative(path);
        Error::usage(
            format!("{} cannot be sent: {obstacle}", path.display()),
            "correct that, and run the command again",
        )
    }
}

/// Describes a tree's files, by the names that `name_of` gives them in a volume.
pub(super) fn describe_tree(
    tree: &Tree,
    name_of: &dyn Fn(&Path) -> PathBuf,
    record: &SentRecord,
) -> Result<LocalFiles, Error> {
    let now = OffsetDateTime::now_utc().unix_timestamp_nanos();
    let mut files = LocalFiles::new();
    for (path, metadata) in &tree.entries {
        let Ok(name) = name_of(path).into_os_string().into_string() else {
            note(&format!(
                "WARNING: edits of {} are not sent, because its name is not UTF-8",
                path.display()
            ));
            continue;
        };
        let changed_at = i128::from(metadata.ctime()) * NANOSECONDS_PER_SECOND + i128::from(metadata.ctime_nsec());
        // Another edit within the same tick of the file system's clock would leave the stamp as it is. So a stamp is
        // reliable only if the clock has fractions of a second, and the tick of the last change is over.
        let has_fine_clock = metadata.ctime_nsec() != 0;
        let is_past_tick = now - changed_at > FILE_TIME_RESOLUTION.as_nanos().cast_signed();
        let has_settled = has_fine_clock && is_past_tick;
        let stamp = if metadata.is_file() && has_settled {
            stamp(metadata)
        } else {
            NO_STAMP.to_owned()
        };
        let state = match record.state_with_stamp(&name, &stamp) {
            Some(known) => known.clone(),
            None => file_state(path, metadata).map_err(Error::file("read", path))?,
        };
        files.insert(
            name,
            LocalFile {
                state,
                stamp,
                changed_at,
            },
        );
    }
    Ok(files)
}

/// Returns a text that changes whenever the file does. It includes the ctime, which no program can set.
fn stamp(metadata: &Metadata) -> String {
    format!(
        "{:x}-{:x}-{:x}-{:x}",
        metadata.ino(),
        metadata.len(),
        metadata.ctime(),
        metadata.ctime_nsec()
    )
}

fn file_state(path: &Path, metadata: &Metadata) -> io::Result<FileState> {
    let mut state = FileState {
        kind: FileKind::Directory,
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        modified: metadata.mtime(),
        ..FileState::default()
    };
    if metadata.is_symlink() {
        state.kind = FileKind::Symlink;
        state.content = fs::read_link(path)?.to_string_lossy().into_owned();
    } else if metadata.is_file() {
        let mut hasher = Hasher::default();
        state.kind = FileKind::File;
        state.size = io::copy(&mut File::open(path)?, &mut hasher)?;
        state.content = hasher.finish();
    }
    Ok(state)
}

impl Disk for LocalDisk {
    fn find(&self, path: &Path) -> Found {
        match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Found::Nothing,
            Ok(found) if found.is_file() && is_text(path) => Found::TextFile,
            Ok(found) if found.is_file() => Found::OtherFile,
            Ok(found) if found.file_type().is_socket() => Found::Socket,
            Ok(_) | Err(_) => examine_directory(path),
        }
    }

    fn file(&self, path: &Path) -> Option<FileInfo> {
        let file = fs::metadata(path).ok().filter(Metadata::is_file)?;
        Some(FileInfo {
            size: file.len(),
            mode: file.mode(),
            uid: file.uid(),
            gid: file.gid(),
        })
    }

    fn read_text(&self, path: &Path) -> Option<String> {
        let is_small = self.file(path)?.size <= MARKED_FILE_BYTES_MAX;
        if is_small { fs::read_to_string(path).ok() } else { None }
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        // The path may not exist yet. Resolve its longest ancestor that does, and append the rest unchanged.
        let resolve_below = |existing: &Path| {
            let mut resolved = existing.canonicalize().ok()?;
            resolved.extend(path.strip_prefix(existing).ok()?);
            Some(resolved)
        };
        path.ancestors()
            .find_map(resolve_below)
            .unwrap_or_else(|| path.to_owned())
    }

    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String> {
        Tree::scan_for_image(&self.directory, path, left_out).err()
    }

    fn identity(&self, directory: &Path) -> Option<String> {
        let metadata = fs::metadata(directory).ok()?;
        // A file system reuses inode numbers, so the birth time is added to tell the directories apart. If the file
        // system has no birth times, the path is added instead.
        let birth = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        match birth {
            Some(birth) => Some(format!("{} {}", metadata.ino(), birth.as_nanos())),
            None => Some(format!("{} {}", metadata.ino(), directory.display())),
        }
    }

    fn fingerprint(&self, path: &Path) -> String {
        let mut hasher = Hasher::default();
        let entries = Tree::scan(&self.directory, path, &[])
            .map(|tree| tree.entries)
            .unwrap_or_default();
        for (path, metadata) in &entries {
            // A directory's own times add nothing to its entries, and change when an editor makes a temporary file.
            let details = if metadata.is_dir() {
                metadata.mode().to_string()
            } else {
                stamp(metadata)
            };
            let name = path.file_name().unwrap_or_default().display();
            // A hasher accepts all that is written to it.
            let _written = writeln!(hasher, "{name}/{details}");
        }
        hasher.finish()[..FINGERPRINT_DIGITS].to_owned()
    }
}

/// Tells whether a directory is empty, has only hidden files, or has other files. An unreadable directory may have
/// data, so it counts as not empty.
fn examine_directory(path: &Path) -> Found {
    let Ok(entries) = fs::read_dir(path) else {
        return Found::Directory;
    };
    let mut found = Found::EmptyDirectory;
    for entry in entries {
        let is_hidden = entry.is_ok_and(|entry| entry.file_name().as_bytes().starts_with(b"."));
        if !is_hidden {
            return Found::Directory;
        }
        found = Found::HiddenFiles;
    }
    found
}

/// Returns whether the file is not empty, and its start has no control characters other than those of text.
fn is_text(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PROJECT_FILE_HEAD_BYTES).read_to_end(&mut head));
    let is_text_byte = |byte: &u8| *byte >= b' ' || b"\t\n\r\x0c\x1b".contains(byte);
    read.is_ok() && !head.is_empty() && head.iter().all(is_text_byte)
}
