//! Sets disk space and inodes aside, so that the daemon can stop, remove and move things on a full disk.
//!
//! The reserve is a directory of preallocated files and empty directories, called spares. Freeing them would not help,
//! because the container that filled the disk would take the space first. Instead a spare is overwritten and renamed
//! into place. When it replaces a file, the two are exchanged and the old file becomes a spare, so files can be
//! replaced any number of times.
//!
//! The reserve belongs to the process. Until [`open`] is called, and on a file system other than the reserve's, every
//! function reports the full disk as usual.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{CWD, FallocateFlags, RenameFlags};

use crate::atomic::{sync_directory, sync_parent};

/// The size of a spare file, and so of the largest file that can be written. It holds the names of a thousand images.
const FILE_BYTES: u64 = 256 << 10;
/// The number of spare files in a complete reserve.
const FILES: usize = 48;
/// The number of spare files that [`take_file`] never takes. Each move of a container or volume off a full disk needs
/// one for its fence, the file that keeps the data from being used on this node.
const FILES_KEPT: usize = 32;
/// The number of spare directories. Each move needs up to two.
const DIRECTORIES: usize = 2 * FILES_KEPT;
/// The spare files that one call of [`retry`] deletes at most.
const RETRIES: usize = 3;

static RESERVE: Mutex<Option<Reserve>> = Mutex::new(None);

/// Creates or completes the reserve in `directory`, as far as there is space, and uses it from now on.
///
/// # Errors
/// Fails if the reserve is incomplete. [`refill`] then tries again.
pub fn open(directory: &Path) -> io::Result<()> {
    let mut reserve = RESERVE.lock().unwrap_or_else(PoisonError::into_inner);
    reserve
        .insert(Reserve {
            directory: directory.to_owned(),
            is_complete: false,
        })
        .fill()
}

/// Replaces the spares that have been used, if there is space. If none was used, it makes no system call.
pub fn refill() {
    with_reserve(|reserve| if reserve.is_complete { Ok(()) } else { reserve.fill() });
}

/// Creates a directory with mode 0700, unless it exists. On a full disk it uses a spare one.
///
/// # Errors
/// Fails if the parent is missing, or if there is neither space nor a spare.
pub fn create_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) if is_full(&error) && with_reserve(|reserve| reserve.take_directory(path)) => Ok(()),
        created => created,
    }
}

/// Renames a whole spare file to `path`, for a log that must keep growing. Its content is arbitrary. Returns false if
/// too few are left.
#[must_use]
pub fn take_file(path: &Path) -> bool {
    with_reserve(|reserve| reserve.take_file(path))
}

/// Runs an operation that adds a name to a directory, such as a rename or a link. If the directory cannot grow, it
/// deletes a spare file and tries again.
///
/// # Errors
/// Returns the operation's last error.
pub fn retry(operation: impl Fn() -> io::Result<()>) -> io::Result<()> {
    match operation() {
        Err(error) if is_full(&error) && with_reserve(|reserve| reserve.retry(&operation)) => Ok(()),
        outcome => outcome,
    }
}

/// Durably replaces or creates `path` with a spare file. Returns whether that succeeded.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> bool {
    with_reserve(|reserve| reserve.write(path, bytes))
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Runs `work` on the reserve, and returns whether it succeeded. Returns false if no reserve is open. The error of
/// `work` is dropped, because the full disk is what the user has to know about.
fn with_reserve(work: impl FnOnce(&mut Reserve) -> io::Result<()>) -> bool {
    let mut reserve = RESERVE.lock().unwrap_or_else(PoisonError::into_inner);
    reserve.as_mut().is_some_and(|reserve| work(reserve).is_ok())
}

#[derive(Debug)]
struct Reserve {
    directory: PathBuf,
    /// Every spare exists and has its full size.
    is_complete: bool,
}

/// A file of the reserve. Files sort by capacity first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SpareFile {
    /// The bytes that are allocated to the file.
    capacity: u64,
    path: PathBuf,
}

impl Reserve {
    /// Creates the missing spares, and grows the spare files to their full size.
    fn fill(&mut self) -> io::Result<()> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.directory)?;
        for path in self.names("file", FILES) {
            let file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(path)?;
            if file.metadata()?.len() < FILE_BYTES {
                rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES)?;
            }
        }
        for path in self.names("directory", DIRECTORIES) {
            builder.create(path)?;
        }
        self.is_complete = true;
        Ok(())
    }

    /// Writes `bytes` to the smallest spare file that can take them, and puts that file at `path`.
    fn write(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.begin_use(path)?;
        // After an exchange that was never synced, a power failure could turn a spare back into the file that it was.
        sync_directory(&self.directory)?;
        let length = bytes.len() as u64;
        // A copy-on-write file system can overwrite only the spares that have never been written, so try each in turn.
        let mut fitting = self
            .files()
            .into_iter()
            .filter(|spare| spare.capacity >= length)
            .map(|spare| spare.path);
        let spare = fitting
            .find(|spare| overwrite(spare, bytes).is_ok())
            .ok_or(ErrorKind::StorageFull)?;
        if !path.try_exists()? {
            self.retry(|| fs::rename(&spare, path))?;
            return sync_parent(path);
        }
        rustix::fs::renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE)?;
        sync_parent(path)?;
        sync_directory(&self.directory)?;
        // The spare now holds the replaced file's content, which may include keys. Erase it, or else delete the spare.
        let old_length = fs::metadata(&spare)?.len();
        if overwrite(&spare, &vec![0; old_length as usize]).is_err() {
            fs::remove_file(&spare)?;
        }
        Ok(())
    }

    fn take_directory(&mut self, path: &Path) -> io::Result<()> {
        self.begin_use(path)?;
        let spare = self
            .names("directory", DIRECTORIES)
            .find(|spare| spare.exists())
            .ok_or(ErrorKind::StorageFull)?;
        self.retry(|| fs::rename(&spare, path))
    }

    fn take_file(&mut self, path: &Path) -> io::Result<()> {
        self.begin_use(path)?;
        let mut full_sized = self.files().into_iter().filter(|spare| spare.capacity >= FILE_BYTES);
        let spare = full_sized.nth(FILES_KEPT).ok_or(ErrorKind::StorageFull)?;
        fs::rename(spare.path, path)
    }

    /// Repeats `operation` while the disk is full, and deletes the largest spare file before each new attempt.
    fn retry(&mut self, operation: impl Fn() -> io::Result<()>) -> io::Result<()> {
        self.is_complete = false;
        for spare in self.files().into_iter().rev().take(RETRIES) {
            match operation() {
                Err(error) if is_full(&error) => {
                    // Truncate the file first, because XFS frees the blocks of a deleted file only in the background.
                    File::create(&spare.path).and_then(|_| fs::remove_file(&spare.path))?;
                }
                outcome => return outcome,
            }
        }
        operation()
    }

    /// Checks that `path` is on the reserve's file system, so that a spare can be renamed there, and marks the reserve
    /// for a refill.
    fn begin_use(&mut self, path: &Path) -> io::Result<()> {
        let parent = path.parent().ok_or(ErrorKind::InvalidInput)?;
        if fs::metadata(parent)?.dev() != fs::metadata(&self.directory)?.dev() {
            return Err(ErrorKind::CrossesDevices.into());
        }
        self.is_complete = false;
        Ok(())
    }

    /// Returns the spare files that exist, smallest first.
    fn files(&self) -> Vec<SpareFile> {
        let mut files = Vec::new();
        for path in self.names("file", FILES) {
            if let Ok(metadata) = fs::metadata(&path) {
                // `st_blocks` counts units of 512 bytes.
                let capacity = metadata.blocks() * 512;
                files.push(SpareFile { capacity, path });
            }
        }
        files.sort();
        files
    }

    fn names(&self, kind: &str, count: usize) -> impl Iterator<Item = PathBuf> {
        (0..count).map(move |number| self.directory.join(format!("{kind}-{number}")))
    }
}

/// Writes into the blocks that the file already has, and syncs it.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(root: &Path) -> Reserve {
        let mut reserve = Reserve {
            directory: root.join("reserve"),
            is_complete: false,
        };
        reserve.fill().unwrap();
        reserve
    }

    fn whole_files(reserve: &Reserve) -> usize {
        reserve
            .files()
            .iter()
            .filter(|spare| spare.capacity >= FILE_BYTES)
            .count()
    }

    #[test]
    fn replacing_a_file_again_uses_no_further_spare_and_leaves_no_old_content() {
        let root = tempfile::tempdir().unwrap();
        let (mut reserve, path) = (filled(root.path()), root.path().join("record"));
        for text in ["the first", "second", "and the third", "last"] {
            reserve.write(&path, text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!((reserve.files().len(), whole_files(&reserve)), (FILES - 1, FILES - 2));
        assert_eq!(fs::read(&reserve.files()[0].path).unwrap(), [0; 13]);

        reserve.write(&path, &vec![1; 2 * FILE_BYTES as usize]).unwrap_err();
        assert_eq!(fs::read_to_string(&path).unwrap(), "last");
        reserve.fill().unwrap();
        assert_eq!(whole_files(&reserve), FILES);
    }

    #[test]
    fn a_log_leaves_the_files_that_moves_need() {
        let root = tempfile::tempdir().unwrap();
        let mut reserve = filled(root.path());
        while reserve.take_file(&root.path().join("segment")).is_ok() {}
        assert_eq!(whole_files(&reserve), FILES_KEPT);
    }

    #[test]
    fn an_operation_that_keeps_failing_uses_a_bounded_number_of_spares() {
        let root = tempfile::tempdir().unwrap();
        let mut reserve = filled(root.path());
        reserve.retry(|| Err(ErrorKind::NotFound.into())).unwrap_err();
        assert_eq!(whole_files(&reserve), FILES);
        reserve.retry(|| Err(ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!(whole_files(&reserve), FILES - RETRIES);
    }
}
