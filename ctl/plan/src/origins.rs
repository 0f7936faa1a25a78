//! Records from which local path a copy was made, and finds that path again from another project directory.
//!
//! A copy names its paths relative to the project's directory, so that every checkout finds them. But Compose files in two
//! directories, such as `compose.yaml` and `tests/compose.yaml`, can have one project name. `./data` then means two
//! paths, and `../data` means the first one's. The record's origins tell such a directory from another checkout.

use std::path::{Path, PathBuf};

use crate::copies::CopyVolume;
use crate::directory::{Directory, short_digest};
use crate::facts::{Disk, Found};
use crate::limits::OUTER_DIRECTORIES_MAX;
use crate::sent_record::MountedPath;

/// Names local paths from the view of one project directory.
#[derive(Clone, Copy)]
pub(crate) struct Origins<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) disk: &'a dyn Disk,
}

impl<'a> Origins<'a> {
    /// Returns the record's entry for a path that this checkout sends.
    pub(crate) fn describe(self, path: &Path, is_written: bool) -> MountedPath {
        let outer_directories = self
            .directory
            .base_of(path)
            .ancestors()
            .skip(1)
            .take(OUTER_DIRECTORIES_MAX);
        let below_root = self.repository_root().and_then(|root| path.strip_prefix(root).ok());
        MountedPath {
            is_written,
            origins: self.of(path).into_iter().collect(),
            outer_origins: outer_directories.filter_map(|base| self.below(base, path)).collect(),
            in_repository: below_root.map(|path| path.display().to_string()),
        }
    }

    /// Names a local path by a directory above it that exists, so that the name survives a rename of that directory.
    pub(crate) fn of(self, path: &Path) -> Option<String> {
        self.below(self.directory.base_of(path), path)
    }

    /// Names a local path as `IDENTITY/REST`: a digest of the identity of the directory `base`, and the path below it.
    pub(crate) fn below(self, base: &Path, path: &Path) -> Option<String> {
        let rest = path.strip_prefix(base).ok()?;
        Some(Path::new(&self.identity(base)?).join(rest).display().to_string())
    }

    /// Returns the local path from which a volume's `inner` path was copied, if this project directory would not look
    /// for it there. Returns `None` for another checkout of the same directory.
    pub(crate) fn find_misplaced(self, volume: &str, inner: &str, mounted: &MountedPath) -> Option<PathBuf> {
        let is_in_place = |path: &PathBuf| {
            let mut copies = path
                .ancestors()
                .flat_map(|root| CopyVolume::named_after(self.directory, root));
            copies.any(|copy| copy.name == volume && copy.key(path) == inner)
        };
        let mut sent_from_here = Vec::new();
        for base in self.directory.path.ancestors() {
            sent_from_here.extend(self.resolve(base, &mounted.origins));
        }
        if sent_from_here.iter().any(is_in_place) {
            return None;
        }
        // The place in a repository is the same in all its checkouts, even if one of them is inside another.
        let source = match self.repository_root().zip(mounted.in_repository.as_ref()) {
            Some((root, path)) => self.unless_moved(root.join(path)),
            None => {
                // Only the project's own directory counts here, since two checkouts often have the same parent.
                sent_from_here.extend(self.resolve(&self.directory.path, &mounted.outer_origins));
                sent_from_here.pop()
            }
        };
        source.filter(|path| !is_in_place(path))
    }

    /// Returns the paths for those of the `origins` that are named after the directory `base`.
    fn resolve(self, base: &Path, origins: &[String]) -> Vec<PathBuf> {
        let Some(identity) = self.identity(base) else {
            return Vec::new();
        };
        let rests = origins
            .iter()
            .filter_map(|origin| Path::new(origin).strip_prefix(&identity).ok());
        rests.map(|rest| base.join(rest)).collect()
    }

    /// Returns `None` if the directory around the path is gone, because the project has then moved as a whole.
    fn unless_moved(self, path: PathBuf) -> Option<PathBuf> {
        let is_moved = self.disk.find(path.parent()?) == Found::Nothing;
        if is_moved { None } else { Some(path) }
    }

    fn identity(self, directory: &Path) -> Option<String> {
        Some(short_digest(&self.disk.identity(directory)?))
    }

    /// Returns the root of the Git working tree that has the project's directory.
    fn repository_root(self) -> Option<&'a Path> {
        let mut directories = self.directory.path.ancestors();
        directories.find(|directory| self.disk.find(&directory.join(".git")) != Found::Nothing)
    }
}
