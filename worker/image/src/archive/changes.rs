//! Lists how an overlay differs from its lower layers, for `docker diff`. Only the upper directory is walked.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::{
    entry::{Entry, EntryKind},
    error::ArchiveError,
    layer::{LayerEntry, walk_layer},
    root::Root,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Modified,
    Added,
    Deleted,
}

/// Returns the changes by absolute path. As in Docker, a change modifies all parent directories, the content of a
/// deleted directory is not listed, and files are compared by their metadata.
pub fn changes(upper: &Path, merged: &Root, lower: &Root) -> Result<BTreeMap<PathBuf, Change>, ArchiveError> {
    let mut comparison = Comparison {
        merged,
        lower,
        changes: BTreeMap::new(),
        added_subtree: None,
    };
    comparison
        .add_deleted(Path::new("/"))
        .map_err(|error| ArchiveError::file(b"/", error))?;
    walk_layer(upper, Some(merged), |entry| match entry {
        LayerEntry::Present(found) => comparison
            .compare(&found.entry)
            .map_err(|error| ArchiveError::file(&found.entry.path, error)),
        LayerEntry::Whiteout(_) => Ok(()),
    })?;
    Ok(comparison.changes)
}

struct Comparison<'a> {
    merged: &'a Root,
    lower: &'a Root,
    changes: BTreeMap<PathBuf, Change>,
    /// The most recently visited path that is not a directory in both trees. The lower layers have nothing below it, so
    /// all its descendants count as added. One path is enough, because the walk is depth-first: it visits a directory
    /// and then all its descendants before any other path.
    added_subtree: Option<PathBuf>,
}

impl Comparison<'_> {
    /// Records how an entry of the upper directory differs from the same path in the lower layers.
    fn compare(&mut self, new: &Entry) -> io::Result<()> {
        let path = Path::new("/").join(new.as_path());
        let is_in_added_subtree = self
            .added_subtree
            .as_ref()
            .is_some_and(|directory| path.starts_with(directory));
        if is_in_added_subtree {
            self.add(&path, Change::Added);
            return Ok(());
        }
        let old = match self.lower.lstat(&path) {
            // ENXIO means a socket. An image cannot contain sockets, so the path counts as absent.
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => None,
            old => if_exists(old)?,
        };
        match &old {
            None => self.add(&path, Change::Added),
            Some(old) if differs(old, new) => self.add(&path, Change::Modified),
            Some(_) => {}
        }
        if new.kind == EntryKind::Directory && old.is_some_and(|old| old.kind == EntryKind::Directory) {
            return self.add_deleted(&path);
        }
        self.added_subtree = Some(path);
        Ok(())
    }

    /// Records the entries of `directory` that only the lower layers have. It compares names instead of reading
    /// whiteouts, because an opaque directory deletes files without them.
    fn add_deleted(&mut self, directory: &Path) -> io::Result<()> {
        let Some(present) = if_exists(self.merged.list(directory))? else {
            return Ok(());
        };
        let present = BTreeSet::from_iter(present);
        for name in self.lower.list(directory)? {
            if !present.contains(&name) {
                self.add(&directory.join(name), Change::Deleted);
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &Path, change: Change) {
        self.changes.insert(path.to_owned(), change);
        for parent in path.ancestors().skip(1).filter(|parent| *parent != Path::new("/")) {
            self.changes.entry(parent.to_owned()).or_insert(Change::Modified);
        }
    }
}

/// Returns whether the metadata of two entries differs. Their paths are not compared.
fn differs(old: &Entry, new: &Entry) -> bool {
    let Entry {
        kind,
        path: _,
        link,
        mode,
        uid,
        gid,
        size,
        mtime,
        device,
        xattrs,
    } = new;
    // Copying a file up changes the time of its directory, so a directory's time is left out of the comparison.
    let time_differs = *kind != EntryKind::Directory && *mtime != old.mtime;
    time_differs
        || *kind != old.kind
        || *link != old.link
        || *mode != old.mode
        || *uid != old.uid
        || *gid != old.gid
        || *size != old.size
        || *device != old.device
        || *xattrs != old.xattrs
}

fn if_exists<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}
