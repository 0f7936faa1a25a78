//! Creates a layer's files from its tar entries and converts Docker whiteouts to the overlayfs format.
//!
//! The directory starts empty, so everything in it comes from the same layer. A whiteout hides only lower layers and
//! never removes an entry of its own layer, in whichever order the two appear.

use std::collections::BTreeSet;
use std::{io::Read, path::Path};

use rustix::{
    fs::{FileType, Mode},
    io::Errno,
};
use shoal_syntax::human::byte_size;

use super::pipeline::Pipeline;
use crate::{
    archive::{
        Entry, EntryKind, TarError, TarReader,
        create::{COPY_BUFFER, EntryError, check_depth, create_leaf, set_metadata, split, times},
        directory::{DirFd, PathComponents, is_directory, is_whiteout},
        entry::display_path,
        layer::{OPAQUE_MARK, WHITEOUT},
    },
    digest::{Algorithm, Digest},
    error::ImageError,
    limits,
    writeback::Writeback,
};

/// Result of unpacking a layer.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// Digest of the uncompressed stream.
    pub(crate) diff_id: Digest,
    /// Total size of the layer's files in bytes.
    pub(crate) size: u64,
    pub(crate) entries: u64,
    /// Parent directories that have no tar entry of their own. Parents come before children.
    pub(crate) implicit_directories: Vec<PathComponents>,
}

/// Unpacks an uncompressed tar stream into the empty directory `target`.
pub(crate) fn unpack(
    mut stream: impl Read + Send,
    target: &Path,
    algorithm: Algorithm,
) -> Result<Unpacked, ImageError> {
    std::thread::scope(|scope| {
        let pipeline = Pipeline::start(scope, &mut stream, algorithm);
        let pipeline = pipeline.map_err(|error| ImageError::storage("start the threads that unpack", target, error))?;
        create_entries(TarReader::new(pipeline), target)
    })
}

fn create_entries(mut reader: TarReader<Pipeline<'_>>, target: &Path) -> Result<Unpacked, ImageError> {
    let root = DirFd::root(target).map_err(|error| ImageError::storage("open", target, error))?;
    let mut layer = Layer {
        root,
        target,
        parent: None,
        directory_times: Vec::new(),
        implicit_directories: BTreeSet::from([PathComponents::new()]),
        entries: 0,
        bytes: 0,
        buffer: vec![0; COPY_BUFFER],
    };
    while let Some(entry) = reader.next_entry().map_err(|error| layer.read_error(error))? {
        layer.apply(&entry, &mut reader)?;
    }
    let pipeline = reader.drain().map_err(|error| layer.read_error(error))?;
    layer.finish()?;
    let implicit_directories = layer.implicit_directories.into_iter().collect();
    Ok(Unpacked {
        diff_id: pipeline.digest(),
        size: layer.bytes,
        entries: layer.entries,
        implicit_directories,
    })
}

/// A layer's directory while it is being filled.
#[derive(Debug)]
struct Layer<'a> {
    root: DirFd,
    target: &'a Path,
    /// Cached parent of the previous entry. The next entry usually has the same parent.
    parent: Option<(PathComponents, DirFd)>,
    /// Each directory's mtime in seconds and nanoseconds. They are applied last, because creating a file changes its
    /// directory's mtime.
    directory_times: Vec<(PathComponents, (i64, u32))>,
    /// The directories that have had no tar entry so far. The root, whose path is empty, starts as one of them.
    implicit_directories: BTreeSet<PathComponents>,
    entries: u64,
    bytes: u64,
    buffer: Vec<u8>,
}

impl Layer<'_> {
    /// Checks the layer's limits, creates one entry, and converts a failure to an error that names the entry.
    fn apply(&mut self, entry: &Entry, data: &mut impl Read) -> Result<(), ImageError> {
        self.entries += 1;
        self.bytes += entry.size;
        if self.entries > limits::LAYER_ENTRIES_MAX {
            return Err(ImageError::TooLarge {
                what: "layer",
                limit: format!("{} entries", limits::LAYER_ENTRIES_MAX),
            });
        }
        if self.bytes > limits::LAYER_BYTES_MAX {
            return Err(ImageError::TooLarge {
                what: "layer",
                limit: format!("{} unpacked", byte_size(limits::LAYER_BYTES_MAX)),
            });
        }
        self.create_entry(entry, data).map_err(|failure| match failure {
            EntryError::Invalid(reason) => ImageError::Layer {
                entry: entry.display_path(),
                reason,
            },
            EntryError::Stream(error) => self.read_error(TarError::Read(error)),
            EntryError::System(error) => match Errno::from_io_error(&error) {
                // These errors are caused by the layer's content, not the disk.
                Some(Errno::NAMETOOLONG | Errno::MLINK | Errno::INVAL | Errno::ILSEQ) => ImageError::Layer {
                    entry: entry.display_path(),
                    reason: error.to_string(),
                },
                _ => ImageError::storage("unpack layer file", self.target.join(entry.display_path()), error),
            },
        })
    }

    fn create_entry(&mut self, entry: &Entry, data: &mut impl Read) -> Result<(), EntryError> {
        let mut parts = split(&entry.path)?;
        let Some(name) = parts.pop() else {
            return self.apply_root_entry(entry);
        };
        let is_aufs_metadata = parts
            .iter()
            .chain([&name])
            .any(|part| part.starts_with(WHITEOUT_META) && part != OPAQUE_MARK);
        if is_aufs_metadata {
            // Skip AUFS metadata files, as Docker does.
            return Ok(());
        }
        if parts.iter().any(|part| part.starts_with(WHITEOUT)) {
            return Err(EntryError::Invalid("a whiteout cannot be a directory".into()));
        }
        let (parent_path, parent) = self.open_parent(parts)?;
        let outcome = if name == OPAQUE_MARK {
            parent.set_opaque().map_err(EntryError::from)
        } else if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            create_whiteout(&parent, hidden)
        } else {
            let path = parent_path.iter().chain([&name]).cloned().collect();
            self.create_named_entry(entry, &parent, path, data)
        };
        self.parent = Some((parent_path, parent));
        outcome
    }

    /// Applies the root entry's owner, mode and mtime to the layer's root directory.
    fn apply_root_entry(&mut self, entry: &Entry) -> Result<(), EntryError> {
        if entry.kind != EntryKind::Directory {
            return Err(EntryError::Invalid("the root of a layer must be a directory".into()));
        }
        set_metadata(self.root.open(&[])?, entry)?;
        self.implicit_directories.remove(&PathComponents::new());
        self.directory_times.push((PathComponents::new(), entry.mtime));
        Ok(())
    }

    /// Creates an entry that is not a whiteout. It replaces an earlier entry of this layer with the same path.
    fn create_named_entry(
        &mut self,
        entry: &Entry,
        parent: &DirFd,
        path: PathComponents,
        data: &mut impl Read,
    ) -> Result<(), EntryError> {
        let Some(name) = path.last() else { return Ok(()) };
        let existing = parent.lstat(name)?;
        if entry.kind == EntryKind::Directory {
            return self.create_directory(entry, parent, path, existing.as_ref());
        }
        if entry.kind == EntryKind::HardLink && split(&entry.link)? == path {
            return Err(EntryError::Invalid("it is a hard link to itself".into()));
        }
        if entry.kind == EntryKind::Symlink && entry.link.is_empty() {
            return Err(EntryError::Invalid("it is a symbolic link without a target".into()));
        }
        if let Some(existing) = existing {
            parent.remove(name)?;
            if is_directory(&existing) {
                self.implicit_directories.retain(|known| !known.starts_with(&path));
                self.directory_times.retain(|(known, _)| !known.starts_with(&path));
            }
        }
        if entry.kind == EntryKind::HardLink {
            return self.create_hard_link(entry, parent, name);
        }
        create_leaf(parent, name, entry, data, &mut self.buffer, Writeback::Early)
    }

    fn create_directory(
        &mut self,
        entry: &Entry,
        parent: &DirFd,
        path: PathComponents,
        existing: Option<&rustix::fs::Stat>,
    ) -> Result<(), EntryError> {
        let Some(name) = path.last() else { return Ok(()) };
        if !existing.is_some_and(is_directory) {
            if existing.is_some() {
                parent.remove(name)?;
            }
            parent.create_directory(name)?;
        }
        let directory = parent.open(std::slice::from_ref(name))?;
        if existing.is_some_and(is_whiteout) {
            // The directory was deleted and recreated, so it must hide the lower layers' content.
            directory.set_opaque()?;
        }
        set_metadata(&directory, entry)?;
        self.implicit_directories.remove(&path);
        self.directory_times.push((path, entry.mtime));
        Ok(())
    }

    fn create_hard_link(&mut self, entry: &Entry, parent: &DirFd, name: &[u8]) -> Result<(), EntryError> {
        let mut target = split(&entry.link)?;
        let missing_target = || {
            EntryError::Invalid(format!(
                "hard link target {:?} is not a file of this layer",
                display_path(&entry.link)
            ))
        };
        let target_name = target.pop().ok_or_else(missing_target)?;
        let resolved = self.root.resolve_symlinks(&target);
        let directory = match resolved.and_then(|path| self.root.open(&path)) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => return Err(missing_target()),
            outcome => outcome?,
        };
        let existing = directory.lstat(&target_name)?.ok_or_else(missing_target)?;
        if is_directory(&existing) || is_whiteout(&existing) {
            return Err(missing_target());
        }
        Ok(parent.create_hard_link(name, &directory, &target_name)?)
    }

    /// Opens a directory, creating it and its parents if they are missing. Also returns its path without symlinks.
    fn open_parent(&mut self, parts: PathComponents) -> Result<(PathComponents, DirFd), EntryError> {
        // The caller puts the directory back into the cache when it has finished with it.
        if let Some(cached) = self.parent.take().filter(|(cached_path, _)| *cached_path == parts) {
            return Ok(cached);
        }
        // These errors mean that a parent is missing or that the path has a symlink. Both are handled below.
        match self.root.open(&parts) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            outcome => return Ok((parts, outcome?)),
        }
        let parts = match self.root.resolve_symlinks(&parts) {
            Err(Errno::NOENT | Errno::LOOP) => {
                return Err(EntryError::Invalid(
                    "a symbolic link on its path leads to no directory of the layer".into(),
                ));
            }
            outcome => check_depth(outcome?)?,
        };
        let directory = self.create_parents(&parts)?;
        Ok((parts, directory))
    }

    /// Creates the missing directories of a path without symlinks, and opens the last one.
    fn create_parents(&mut self, parts: &[Vec<u8>]) -> Result<DirFd, EntryError> {
        let mut directory = self.root.open(&[])?;
        for (depth, name) in parts.iter().enumerate() {
            let existing = directory.lstat(name)?;
            directory = match &existing {
                Some(stat) if is_directory(stat) => directory.open(std::slice::from_ref(name))?,
                Some(stat) if is_whiteout(stat) => {
                    directory.remove(name)?;
                    let created = create_default_directory(&directory, name)?;
                    // The directory must still hide the lower layers, as the whiteout did.
                    created.set_opaque()?;
                    created
                }
                Some(_) => {
                    return Err(EntryError::Invalid(
                        "a directory on its path is a file of the same layer".into(),
                    ));
                }
                None => {
                    let created = create_default_directory(&directory, name)?;
                    self.implicit_directories.insert(parts[..=depth].to_vec());
                    created
                }
            };
        }
        Ok(directory)
    }

    /// Sets the directories' mtimes, now that nothing more is created in them.
    fn finish(&mut self) -> Result<(), ImageError> {
        for (path, mtime) in &self.directory_times {
            let set_mtime = || -> Result<(), Errno> { rustix::fs::futimens(self.root.open(path)?, &times(*mtime)) };
            set_mtime().map_err(|error| ImageError::storage("set timestamps in", self.target, error.into()))?;
        }
        Ok(())
    }

    fn read_error(&self, error: TarError) -> ImageError {
        match error {
            TarError::Malformed { entry, reason } => ImageError::Layer { entry, reason },
            // An error with an errno comes from the disk. Any other means that the stream itself is corrupt.
            TarError::Read(error) => match Errno::from_io_error(&error) {
                Some(_) => ImageError::storage("read a layer for", self.target, error),
                None => ImageError::malformed("layer", error.to_string()),
            },
        }
    }
}

/// Creates and opens a directory that has no tar entry to take its mode from.
fn create_default_directory(parent: &DirFd, name: &[u8]) -> Result<DirFd, EntryError> {
    parent.create_directory(name)?;
    let directory = parent.open(&[name.to_vec()])?;
    rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o755))?;
    Ok(directory)
}

/// Creates a whiteout that hides `name` in the lower layers. In overlayfs, that is a character device numbered 0:0.
fn create_whiteout(parent: &DirFd, name: &[u8]) -> Result<(), EntryError> {
    if name.is_empty() || name == b"." || name == b".." {
        return Err(EntryError::Invalid(
            "it is a whiteout of its own directory or its parent".into(),
        ));
    }
    match parent.lstat(name)? {
        None => Ok(parent.create_node(name, FileType::CharacterDevice, (0, 0))?),
        // This layer has a directory with that name. Keep it, but hide the lower layers' content.
        Some(stat) if is_directory(&stat) => Ok(parent.open(&[name.to_vec()])?.set_opaque()?),
        Some(_) => Ok(()),
    }
}

/// The prefix of AUFS's own files, of which only the opaque marker has a meaning in a layer.
const WHITEOUT_META: &[u8] = b".wh..wh.";
