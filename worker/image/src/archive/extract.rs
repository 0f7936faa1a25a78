//! Creates entries in an existing tree, with the rules of `docker cp`: directories merge, anything else is replaced,
//! and symlinks among an entry's parents are followed inside the root.

use std::{
    fmt,
    io::{self, Read},
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::{
    create::{COPY_BUFFER, EntryError, create_leaf, set_metadata, split, times},
    directory::{DirFd, PathComponents, is_directory},
    entry::{Entry, EntryKind, as_path, display_path},
    error::{ArchiveError, TarError},
    reader::TarReader,
    root::Root,
    walk::{Found, HardLinks},
};
use crate::limits::LAYER_ENTRIES_MAX;
use crate::writeback::Writeback;

#[derive(Debug, Clone, Copy, Default)]
pub struct ExtractOptions {
    /// The user and group that replace those of every entry, and that own the parent directories that have no entry.
    /// With `None`, entries keep their owners, and such parents get the IDs in `root`.
    pub owner: Option<(u32, u32)>,
    /// The user and group of root, which are not 0 in the mounts of a user namespace.
    pub root: (u32, u32),
    /// Refuses to replace a directory with another kind of file, or the reverse.
    pub no_overwrite_dir_non_dir: bool,
}

/// Creates entries below a directory of a [`Root`].
pub struct Extractor<'a> {
    root: &'a Root,
    destination: PathBuf,
    options: ExtractOptions,
    /// The previous entry's parent. The next entry usually has the same one.
    parent: Option<(PathComponents, DirFd)>,
    /// In seconds and nanoseconds. They are applied last, because creating a file changes its directory's mtime.
    directory_times: Vec<(PathBuf, (i64, u32))>,
    links: HardLinks,
    entries: u64,
    buffer: Vec<u8>,
}

/// Extracts an uncompressed archive into the existing directory `destination`. A failure leaves the entries before it.
pub fn extract(tar: impl Read, root: &Root, destination: &Path, options: ExtractOptions) -> Result<(), ArchiveError> {
    let mut reader = TarReader::new(tar);
    let mut extractor = Extractor::new(root, destination, options);
    while let Some(entry) = reader.next_entry()? {
        extractor.add(&entry, &mut reader)?;
    }
    extractor.finish()
}

/// Normalizes an entry's path: `./a//b/../c/` becomes `a/c`, and the root becomes empty.
pub fn clean_path(path: &[u8]) -> Result<Vec<u8>, TarError> {
    split(path).map(|parts| parts.join(&b'/')).map_err(|error| match error {
        EntryError::Invalid(reason) => TarError::Malformed {
            entry: display_path(path),
            reason,
        },
        EntryError::System(error) | EntryError::Stream(error) => TarError::Read(error),
    })
}

impl<'a> Extractor<'a> {
    #[must_use]
    pub fn new(root: &'a Root, destination: &Path, options: ExtractOptions) -> Self {
        Self {
            root,
            destination: destination.to_owned(),
            options,
            parent: None,
            directory_times: Vec::new(),
            links: HardLinks::default(),
            entries: 0,
            buffer: vec![0; COPY_BUFFER],
        }
    }

    /// Creates an entry. Its path and a hard link's target are relative to the destination. An entry for the destination
    /// itself is ignored.
    pub fn add(&mut self, entry: &Entry, mut data: impl Read) -> Result<(), ArchiveError> {
        let failed = |error| match error {
            EntryError::Invalid(reason) => TarError::Malformed {
                entry: entry.display_path(),
                reason,
            }
            .into(),
            EntryError::Stream(error) => TarError::Read(error).into(),
            EntryError::System(error) => ArchiveError::file(&entry.path, error),
        };
        let mut parents = self.check(entry).map_err(failed)?;
        let Some(name) = parents.pop() else { return Ok(()) };
        let parent = self.open_parent(&parents).map_err(|error| failed(error.into()))?;
        let found = parent.lstat(&name).map_err(|error| failed(error.into()))?;
        let exists = found.is_some();
        let was_directory = found.as_ref().is_some_and(is_directory);
        let is_dir = entry.kind == EntryKind::Directory;
        if self.options.no_overwrite_dir_non_dir && exists && was_directory != is_dir {
            let (existing, new) = if was_directory {
                ("directory", "non-directory")
            } else {
                ("non-directory", "directory")
            };
            let path = self.path_of(&parents).join(as_path(&name)).display().to_string();
            return Err(ArchiveError::Overwrite { path, existing, new });
        }
        let with_new_owner = self.options.owner.map(|(uid, gid)| Entry {
            uid,
            gid,
            ..entry.clone()
        });
        let entry = with_new_owner.as_ref().unwrap_or(entry);
        let merges_directories = was_directory && is_dir;
        if exists && !merges_directories {
            parent.remove(&name).map_err(|error| failed(error.into()))?;
        }
        let created = match entry.kind {
            EntryKind::Directory => self.create_directory(&parent, &parents, &name, entry),
            EntryKind::HardLink => self.create_hard_link(&parent, &name, entry),
            _ => create_leaf(&parent, &name, entry, &mut data, &mut self.buffer, Writeback::Lazy),
        };
        self.parent = Some((parents, parent));
        created.map_err(failed)
    }

    /// Copies an entry of a walk. Files that are hard links to each other stay so.
    pub fn copy(&mut self, mut found: Found) -> Result<(), ArchiveError> {
        self.links.apply(&mut found);
        match found.data()? {
            Some(file) => self.add(&found.entry, file.take(found.entry.size)),
            None => self.add(&found.entry, io::empty()),
        }
    }

    /// Sets the modification times of the directories.
    pub fn finish(self) -> Result<(), ArchiveError> {
        for (path, mtime) in &self.directory_times {
            let directory = self.root.directory(path);
            match directory.and_then(|directory| rustix::fs::futimens(directory, &times(*mtime))) {
                // These errors mean that a later entry or the container has replaced the directory.
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(ArchiveError::file(path.as_os_str().as_encoded_bytes(), error)),
            }
        }
        Ok(())
    }

    /// Validates an entry before anything is removed for it, and returns its path.
    fn check(&mut self, entry: &Entry) -> Result<PathComponents, EntryError> {
        self.entries += 1;
        let path = split(&entry.path)?;
        if self.entries > LAYER_ENTRIES_MAX {
            return Err(EntryError::Invalid(format!(
                "the archive has more than {LAYER_ENTRIES_MAX} entries"
            )));
        }
        if entry.kind == EntryKind::HardLink && split(&entry.link)? == path {
            return Err(EntryError::Invalid("it is a hard link to itself".to_owned()));
        }
        if entry.kind == EntryKind::Symlink && entry.link.is_empty() {
            return Err(EntryError::Invalid("it is a symbolic link without a target".to_owned()));
        }
        if entry.kind != EntryKind::Directory && path.is_empty() {
            return Err(EntryError::Invalid("it has no name".to_owned()));
        }
        Ok(path)
    }

    /// Opens an entry's parent directory, and creates it if it is missing. Reuses the previous entry's if it is the
    /// same.
    fn open_parent(&mut self, parents: &[Vec<u8>]) -> io::Result<DirFd> {
        match self.parent.take() {
            Some((known, directory)) if known == parents => Ok(directory),
            _ => self.root.ensure_directory(
                &self.path_of(parents),
                self.options.owner.unwrap_or(self.options.root),
                0o755,
            ),
        }
    }

    fn create_directory(
        &mut self,
        parent: &DirFd,
        parents: &[Vec<u8>],
        name: &[u8],
        entry: &Entry,
    ) -> Result<(), EntryError> {
        match parent.create_directory(name) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // Opened from the root, because it may be a mount point.
        let path = self.path_of(parents).join(as_path(name));
        set_metadata(self.root.directory(&path)?, entry)?;
        self.directory_times.push((path, entry.mtime));
        Ok(())
    }

    fn create_hard_link(&self, parent: &DirFd, name: &[u8], entry: &Entry) -> Result<(), EntryError> {
        let mut parents = split(&entry.link)?;
        let target = parents.pop().unwrap_or_default();
        let directory = self.root.directory(&self.path_of(&parents));
        match directory.and_then(|directory| parent.create_hard_link(name, &directory, &target)) {
            Err(Errno::NOENT | Errno::NOTDIR) => Err(EntryError::Invalid(format!(
                "hard link target {:?} does not exist",
                display_path(&entry.link)
            ))),
            outcome => Ok(outcome?),
        }
    }

    fn path_of(&self, parts: &[Vec<u8>]) -> PathBuf {
        self.destination.join(as_path(&parts.join(&b'/')))
    }
}

impl fmt::Debug for Extractor<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Extractor")
            .field("destination", &self.destination)
            .finish_non_exhaustive()
    }
}
