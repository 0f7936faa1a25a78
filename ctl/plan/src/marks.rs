//! Recognizes a project directory again, on any machine.
//!
//! The swarm names a path's data by its spelling, such as `./data`, so that every checkout of a project finds it. But
//! Compose files in two directories can have one project name, and then `./data` means two things. A directory therefore
//! leaves *marks* in the swarm, and another one counts as its checkout only if it shows one of them:
//!
//! - It is the same directory on the same machine.
//! - It has the same *position*, its path from the root of the working tree, in the same Git repository.
//! - It has the same Compose file, byte for byte, and neither Git nor a directory around it says otherwise.
//!
//! Some pipelines unpack each release into a new directory, without Git. For them, a Compose file with the same name, the
//! same services and the same surroundings is enough. For compatibility, `shoal up` lets the services differ too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_compose::{FILE_NAMES, Stack};
use shoal_syntax::template_name::may_be_template;

use crate::directory::{normalize, overlap, short_digest};
use crate::disk::{Disk, Found};
use crate::git::{self, GitPosition};
use crate::limits::{MARKS_MAX, OUTER_DIRECTORIES_MAX};

/// The features by which one project directory is recognized. Its JSON form is stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Marks {
    /// Digests of the checkouts' [identities](Disk::identity), the latest last.
    identities: Vec<String>,
    /// The versions of the Compose files that they have used, the latest last.
    files: Vec<FileMark>,
    /// A digest of the names of the services in its last release's files.
    services: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    git: Option<GitPosition>,
    /// The directory's path within an enclosing project: `tests` for `shop/tests`, if `shop` has a Compose file too.
    /// It is empty if there is no such project.
    nesting: PathBuf,
    /// The directory's own name in the last release.
    name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct FileMark {
    /// Relative to the project's directory.
    name: PathBuf,
    digest: String,
}

/// How well a directory matches some marks. A greater value is a better match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    /// It is a different project directory.
    Other,
    /// There is no evidence either way.
    Similar,
    /// It is similar, and its files have the same services.
    SameServices,
    SameFile,
    SameGitPosition,
    SameDirectory,
}

/// How a directory's place in Git compares with the marked one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GitMatch {
    /// One of the two is not in a working tree.
    Unknown,
    Same,
    /// The paths from the root of the working tree differ. The repositories may differ too.
    OtherPosition,
    OtherRepository,
}

/// A project directory on the client's machine.
#[derive(Clone, Copy)]
pub(crate) struct Checkout<'a> {
    pub(crate) path: &'a Path,
    pub(crate) disk: &'a dyn Disk,
    /// The project that the command has read there, if it matters.
    pub(crate) stack: Option<&'a Stack>,
}

impl<'a> Checkout<'a> {
    /// Rates how well this directory matches the marks. The strongest evidence is tried first.
    pub(crate) fn likeness(self, marks: &Marks) -> Likeness {
        if self.has_identity(marks) {
            return Likeness::SameDirectory;
        }
        let in_git = self.compare_git_position(marks);
        if in_git == GitMatch::Same {
            return Likeness::SameGitPosition;
        }
        // If the marked directory is still at its position, this one is not the result of moving it.
        if in_git == GitMatch::OtherPosition
            && let Some(marked_path) = self.at_git_position(marks)
            && self.at(&marked_path).has_file_of_same_name(marks)
        {
            return Likeness::Other;
        }
        // If the marked directory is above or below this one, the two are nested projects.
        if let Some(marked_path) = self.find_nearby(marks, &[])
            && overlap(&marked_path, self.path)
        {
            return Likeness::Other;
        }
        if self.has_identical_file(marks) {
            return Likeness::SameFile;
        }
        let has_similar_file = marks.files.is_empty() || self.has_file_of_same_name(marks);
        // Paths that their directory has given up get empty marks, which no checkout may match.
        let is_abandoned = *marks == Marks::default();
        let differs_in_git = matches!(in_git, GitMatch::OtherPosition | GitMatch::OtherRepository);
        let is_elsewhere = self.nesting() != marks.nesting || differs_in_git || self.is_beside(marks);
        if !has_similar_file || is_elsewhere || is_abandoned {
            Likeness::Other
        } else if self.services().is_some_and(|services| services == marks.services) {
            Likeness::SameServices
        } else {
            Likeness::Similar
        }
    }

    fn compare_git_position(self, marks: &Marks) -> GitMatch {
        let Some(marked) = &marks.git else {
            return GitMatch::Unknown;
        };
        let Some(position) = git::position(self.disk, self.path) else {
            return GitMatch::Unknown;
        };
        if position.path != marked.path {
            GitMatch::OtherPosition
        } else if position.is_in_repository_of(marked) {
            GitMatch::Same
        } else {
            GitMatch::OtherRepository
        }
    }

    /// Adds this checkout's marks. `file` is its first Compose file.
    pub(crate) fn leave_marks(self, marks: &mut Marks, file: &Path) {
        let position = git::position(self.disk, self.path);
        // Once Git has moved the directory, its earlier place may get another Compose file in any checkout.
        if let Some(current) = &position
            && let Some(marked) = &marks.git
            && current.path != marked.path
        {
            marks.identities.clear();
        }
        if let Ok(name) = normalize(file).strip_prefix(self.path)
            && let Some(mark) = self.file_mark(name)
        {
            push_latest(&mut marks.files, mark);
        }
        // A checkout without Git keeps the position that a clone has recorded.
        if position.is_some() {
            marks.git = position;
        }
        if let Some(identity) = self.identity() {
            push_latest(&mut marks.identities, identity);
        }
        marks.services = self.services().unwrap_or_default();
        marks.nesting = self.nesting().to_owned();
        marks.name = self.name();
    }

    /// Returns where the marked directory is or was, as seen from this checkout. It is looked for at its position in
    /// Git, around this directory, and above the `paths`.
    pub(crate) fn locate(self, marks: &Marks, paths: &[&Path]) -> Option<PathBuf> {
        if let Some(path) = self.at_git_position(marks) {
            return Some(path);
        }
        if let Some(path) = self.find_nearby(marks, paths) {
            return Some(path);
        }
        let nested = normalize(&self.outermost_project().join(&marks.nesting));
        let is_other_directory = marks.nesting != self.nesting();
        is_other_directory.then_some(nested)
    }

    /// Returns whether a directory just above this one has a Compose file too.
    pub(crate) fn is_nested(self) -> bool {
        self.outermost_project() != self.path
    }

    /// Returns whether the marked directory is a separate project next to this one, as `deploy` is to `tests`. If
    /// neither name is a word, as in `releases/41` and `releases/42`, the two are taken for releases of one project
    /// instead.
    fn is_beside(self, marks: &Marks) -> bool {
        let is_word = |name: &str| {
            name.chars()
                .all(|letter| letter.is_alphabetic() || "-_".contains(letter))
        };
        let may_be_releases = !is_word(&marks.name) && !is_word(&self.name());
        let neighbour = self.path.with_file_name(&marks.name);
        let has_other_name = !marks.name.is_empty() && neighbour != self.path;
        !may_be_releases && has_other_name && self.at(&neighbour).has_file_of_same_name(marks)
    }

    fn name(self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Finds another directory that has the marked identity or file.
    fn find_nearby(self, marks: &Marks, paths: &[&Path]) -> Option<PathBuf> {
        let nested = normalize(&self.outermost_project().join(&marks.nesting));
        let above_paths = paths.iter().flat_map(|path| path.ancestors());
        let mut candidates = self.nearby_directories().chain([nested.as_path()]).chain(above_paths);
        let is_marked = |path: &&Path| {
            let other = self.at(path);
            *path != self.path && (other.has_identity(marks) || other.has_identical_file(marks))
        };
        candidates.find(is_marked).map(Path::to_owned)
    }

    /// Returns the directory of this working tree that has the marked position.
    pub(crate) fn at_git_position(self, marks: &Marks) -> Option<PathBuf> {
        let marked = marks.git.as_ref()?;
        let root = git::working_tree(self.disk, self.path)?;
        let is_same_repository = git::position(self.disk, self.path)?.is_in_repository_of(marked);
        let path = normalize(&root.join(&marked.path));
        // A repository with another name may be a fork, if it has the marked file there.
        let is_fork = path != self.path && self.at(&path).has_file_of_same_name(marks);
        (is_same_repository || is_fork).then_some(path)
    }

    /// Returns another directory on the same disk.
    fn at<'b>(self, path: &'b Path) -> Checkout<'b>
    where
        'a: 'b,
    {
        Checkout {
            path,
            disk: self.disk,
            stack: None,
        }
    }

    fn identity(self) -> Option<String> {
        Some(short_digest(&self.disk.identity(self.path)?))
    }

    /// Returns a digest of the names of the services in all profiles, without the temporary one of `compose run`.
    fn services(self) -> Option<String> {
        let stack = self.stack?;
        let active = stack.services.iter().map(|service| &service.spec.name);
        let active = active.filter(|name| !may_be_template(name));
        let names: BTreeSet<&str> = active.chain(&stack.inactive_services).map(String::as_str).collect();
        Some(short_digest(&Vec::from_iter(names).join(" ")))
    }

    fn has_identity(self, marks: &Marks) -> bool {
        self.identity()
            .is_some_and(|identity| marks.identities.contains(&identity))
    }

    /// Returns whether the directory has one of the marked Compose files, with the same content.
    fn has_identical_file(self, marks: &Marks) -> bool {
        marks
            .files
            .iter()
            .any(|mark| self.file_mark(&mark.name).as_ref() == Some(mark))
    }

    /// Like [`Self::has_identical_file`], but the content may differ.
    fn has_file_of_same_name(self, marks: &Marks) -> bool {
        marks
            .files
            .iter()
            .any(|mark| self.disk.find(&self.path.join(&mark.name)) != Found::Nothing)
    }

    /// Returns `None` for a link to another directory's file, which says nothing about this one.
    fn file_mark(self, name: &Path) -> Option<FileMark> {
        let file = self.path.join(name);
        if !self.disk.resolve(&file).starts_with(self.disk.resolve(self.path)) {
            return None;
        }
        Some(FileMark {
            name: name.to_owned(),
            digest: short_digest(&self.disk.read_text(&file)?),
        })
    }

    /// Returns the path from [`Self::outermost_project`] to this directory. It is empty if they are the same.
    fn nesting(self) -> &'a Path {
        self.path.strip_prefix(self.outermost_project()).unwrap_or(self.path)
    }

    /// Returns the outermost of the nearby directories that has a Compose file, or else the project's own.
    fn outermost_project(self) -> &'a Path {
        let has_compose_file = |directory: &&Path| {
            FILE_NAMES
                .iter()
                .any(|name| self.disk.find(&directory.join(name)) != Found::Nothing)
        };
        self.nearby_directories()
            .filter(has_compose_file)
            .last()
            .unwrap_or(self.path)
    }

    /// Returns the project's directory, and then the next ones above it.
    fn nearby_directories(self) -> impl Iterator<Item = &'a Path> {
        self.path.ancestors().take(1 + OUTER_DIRECTORIES_MAX)
    }
}

/// Adds an item to a list that lacks it, and drops the oldest beyond [`MARKS_MAX`].
fn push_latest<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if list.contains(&item) {
        return;
    }
    list.push(item);
    let excess = list.len().saturating_sub(MARKS_MAX);
    list.drain(..excess);
}
