//! Records from which project directory a copy was made, and finds that directory again from another one.
//!
//! A copy names its paths relative to the project's directory, so that every checkout finds them. But Compose files in two
//! directories, such as `compose.yaml` and `tests/compose.yaml`, can have one project name. `./data` then means two
//! paths, and `../data` means the first one's.
//!
//! So the record has the directory's *position* below several *anchors*: the root of its Git working tree, the outermost
//! directory with a Compose file, and the directories just above it. The first two are the same in every checkout.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shoal_compose::FILE_NAMES;

use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, short_digest};
use crate::facts::{Disk, Found};
use crate::limits::OUTER_DIRECTORIES_MAX;
use crate::sent_record::MountedPath;

/// The key in `positions` for the path from the root of the Git working tree.
pub(crate) const GIT_ANCHOR: &str = "git";
/// The key in `positions` for the path from the outermost directory that has a Compose file.
const COMPOSE_ANCHOR: &str = "compose";

/// Names local paths from the view of one project directory.
#[derive(Clone, Copy)]
pub(crate) struct Origins<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) disk: &'a dyn Disk,
}

/// A path that a copy has from another project directory.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) directory: PathBuf,
    pub(crate) path: PathBuf,
}

/// Without Git, a second checkout can look like another directory of the same checkout. This chooses the assumption.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Assume a second checkout if the recorded directory is a sibling of this one, or no longer exists.
    IsCheckout,
    IsOtherDirectory,
}

impl<'a> Origins<'a> {
    /// Returns the record's entry for a path that this checkout sends.
    pub(crate) fn describe(self, path: &Path, is_written: bool) -> MountedPath {
        let mut anchors = vec![(COMPOSE_ANCHOR.to_owned(), self.outermost_project())];
        if let Some(root) = self.repository_root() {
            anchors.push((GIT_ANCHOR.to_owned(), root));
        }
        for directory in self.nearby_directories() {
            anchors.extend(self.identity(directory).map(|identity| (identity, directory)));
        }
        let mut positions = BTreeMap::new();
        for (anchor, root) in anchors {
            if let Ok(position) = self.directory.path.strip_prefix(root) {
                positions.insert(anchor, position.display().to_string());
            }
        }
        MountedPath {
            is_written,
            origins: self.of(path).into_iter().collect(),
            sent_as: self.directory.relative(path).display().to_string(),
            positions,
            chosen_at: None,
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

    /// Returns where a volume's `inner` path was copied from, if this project directory would not look for it there.
    /// Returns `None` for another checkout of the same directory.
    pub(crate) fn find_misplaced(
        self,
        volume: &str,
        inner: &str,
        mounted: &MountedPath,
        doubt: Doubt,
    ) -> Option<Source> {
        let is_in_place = |path: &Path| {
            let mut copies = path
                .ancestors()
                .flat_map(|root| CopyVolume::named_after(self.directory, root));
            copies.any(|copy| copy.name == volume && copy.key(path) == inner)
        };
        let own_path = normalize(&self.directory.path.join(&mounted.sent_as));
        let has_sent_it_last = self
            .of(&own_path)
            .is_some_and(|origin| mounted.origins.last() == Some(&origin));
        if has_sent_it_last {
            return None;
        }
        let directory = self.find_directory(&mounted.positions, doubt)?;
        let path = normalize(&directory.join(&mounted.sent_as));
        if is_in_place(&path) {
            None
        } else {
            Some(Source { directory, path })
        }
    }

    /// Finds the directory that has these `positions`, by the most reliable anchor that both sides know.
    fn find_directory(self, positions: &BTreeMap<String, String>, doubt: Doubt) -> Option<PathBuf> {
        if let Some((root, position)) = self.repository_root().zip(positions.get(GIT_ANCHOR)) {
            return Some(normalize(&root.join(position)));
        }
        let mut anchors = Vec::new();
        for root in self.nearby_directories() {
            if let Some(position) = self.identity(root).and_then(|identity| positions.get(&identity)) {
                anchors.push((root, position));
            }
        }
        if let Some(position) = positions.get(COMPOSE_ANCHOR) {
            anchors.push((self.outermost_project(), position));
        }
        for (root, position) in anchors {
            let directory = normalize(&root.join(position));
            let is_beside = root != self.directory.path && !position.is_empty();
            let is_gone = self.disk.find(&directory) == Found::Nothing;
            if doubt == Doubt::IsOtherDirectory || !(is_beside || is_gone) {
                return Some(directory);
            }
        }
        None
    }

    /// Returns the position of the project's directory in its Git working tree.
    pub(crate) fn git_position(self) -> Option<&'a Path> {
        self.directory.path.strip_prefix(self.repository_root()?).ok()
    }

    /// Guesses which directory of this checkout stands for the `earlier` project directory on a node. That is the longest
    /// end of its path that this checkout has with a Compose file, or else an outer project of which this one is a part.
    pub(crate) fn guess_counterpart(self, earlier: &Path) -> Option<PathBuf> {
        let outer = self.outermost_project();
        let root = self.repository_root().unwrap_or(outer);
        let mut position: PathBuf = earlier.components().skip(1).collect();
        while !position.as_os_str().is_empty() {
            let directory = root.join(&position);
            if directory == self.directory.path || self.has_compose_file(&directory) {
                // Without Git, the match could also be an earlier checkout in a sibling directory.
                let is_certain = self.repository_root().is_some() || root == self.directory.path;
                return if is_certain { Some(directory) } else { None };
            }
            position = position.components().skip(1).collect();
        }
        Some(outer.to_owned())
    }

    /// Returns the outermost of the nearby directories that has a Compose file, or else the project's own. The search
    /// ends at the root of a Git working tree.
    fn outermost_project(self) -> &'a Path {
        let root = self.repository_root();
        let in_repository = self
            .nearby_directories()
            .filter(|directory| root.is_none_or(|root| directory.starts_with(root)));
        let projects = in_repository.filter(|directory| self.has_compose_file(directory));
        projects.last().unwrap_or(&self.directory.path)
    }

    /// Returns the project's directory, and then the next ones above it.
    fn nearby_directories(self) -> impl Iterator<Item = &'a Path> {
        self.directory.path.ancestors().take(1 + OUTER_DIRECTORIES_MAX)
    }

    pub(crate) fn repository_root(self) -> Option<&'a Path> {
        self.directory
            .path
            .ancestors()
            .find(|directory| self.has(directory, ".git"))
    }

    fn has_compose_file(self, directory: &Path) -> bool {
        FILE_NAMES.iter().any(|name| self.has(directory, name))
    }

    fn has(self, directory: &Path, name: &str) -> bool {
        self.disk.find(&directory.join(name)) != Found::Nothing
    }

    fn identity(self, directory: &Path) -> Option<String> {
        Some(short_digest(&self.disk.identity(directory)?))
    }
}
