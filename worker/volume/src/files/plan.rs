//! Compares a request's edits with the volume and turns them into steps, so that a request that cannot succeed changes
//! nothing.

use std::collections::BTreeMap;
use std::time::Instant;

use super::error::FilesError;
use super::state::{FileEdit, FileKind, FileState, join, split};
use super::tree::{Entry, Stamp, Tree};
use crate::limits::{FILES_MAX, READ_FILES_TIMEOUT};

/// One change of the volume.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) path: &'a str,
    pub(super) action: Action<'a>,
}

/// What a step does. `staged` is the number that names an entry in the staging directory. An edit's new entry is staged
/// under the edit's index, and missing parent directories under the numbers after those.
#[derive(Debug)]
pub(super) enum Action<'a> {
    /// Renames a staged entry to a path that is free.
    Create {
        staged: usize,
    },
    /// Renames a staged entry over another. Neither is a directory.
    Replace {
        staged: usize,
    },
    /// Copies a staged file into the existing one.
    Overwrite {
        staged: usize,
        new: &'a FileState,
    },
    /// Sets the mode and the owner of a directory.
    SetAttributes {
        new: &'a FileState,
    },
    Unlink,
    RemoveDirectory,
}

/// The steps that apply a request's edits, in order.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    /// The numbers under which directories must be staged for missing parents.
    pub(super) parents: std::ops::Range<usize>,
    /// What each edited path was when it was compared.
    compared: Vec<(&'a str, Option<Stamp>)>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(tree: &Tree, edits: &'a [FileEdit]) -> Result<Self, FilesError> {
        let deadline = Instant::now() + READ_FILES_TIMEOUT;
        let mut compared = Vec::new();
        for edit in edits {
            let found = tree.find(&edit.path)?;
            if !is_as_expected(edit, found.as_ref(), deadline)? {
                return Err(FilesError::Changed(edit.path.clone()));
            }
            compared.push((edit.path.as_str(), found.map(|entry| entry.stamp())));
        }
        let mut planner = Planner {
            tree,
            planned: BTreeMap::new(),
            steps: Vec::new(),
            next_staged: edits.len(),
        };
        for (index, edit) in edits.iter().enumerate() {
            match &edit.new {
                Some(new) => planner.put(index, edit, new)?,
                None => planner.delete(&edit.path)?,
            }
        }
        Ok(Self {
            steps: planner.steps,
            parents: edits.len()..planner.next_staged,
            compared,
        })
    }

    /// Fails if a service has written one of the paths since it was compared, which may have taken long.
    pub(super) fn check_unchanged(&self, tree: &Tree) -> Result<(), FilesError> {
        for (path, stamp) in &self.compared {
            if tree.find(path)?.map(|entry| entry.stamp()) != *stamp {
                return Err(FilesError::Changed((*path).to_owned()));
            }
        }
        Ok(())
    }
}

/// Returns whether the entry that was found has the kind and the content that the edit expects.
fn is_as_expected(edit: &FileEdit, found: Option<&Entry>, deadline: Instant) -> Result<bool, FilesError> {
    match (&edit.old, found) {
        (None, None) => Ok(true),
        (Some(old), Some(entry)) if old.kind == entry.kind() => {
            Ok(entry.describe(&edit.path, deadline)?.content == old.content)
        }
        (Some(_), _) | (None, Some(_)) => Ok(false),
    }
}

/// The volume as it will be after the steps so far.
struct Planner<'a, 't> {
    tree: &'t Tree,
    /// The paths that the steps have created or replaced, with their new kind, or removed (`None`). A directory is
    /// replaced or removed only when it is empty, so every other path is still as it is on disk.
    planned: BTreeMap<String, Option<FileKind>>,
    steps: Vec<Step<'a>>,
    next_staged: usize,
}

impl<'a> Planner<'a, '_> {
    /// Plans an edit that creates or replaces a path.
    fn put(&mut self, staged: usize, edit: &'a FileEdit, new: &'a FileState) -> Result<(), FilesError> {
        let path = edit.path.as_str();
        // Only a file that is already on disk is overwritten in place, not one that an earlier step has put there.
        let may_overwrite = edit.in_place && !self.planned.contains_key(path);
        let action = match (self.kind(path)?, new.kind) {
            (None, _) => {
                self.create_parents(path)?;
                Action::Create { staged }
            }
            (Some(FileKind::Directory), FileKind::Directory) => Action::SetAttributes { new },
            (Some(FileKind::Directory), _) if !self.is_empty(path)? => {
                return Err(FilesError::obstructed(
                    path,
                    "is a directory that is not empty: delete its content first",
                ));
            }
            (Some(FileKind::Directory), _) => {
                self.steps.push(Step {
                    path,
                    action: Action::RemoveDirectory,
                });
                Action::Create { staged }
            }
            (Some(_), FileKind::Directory) => {
                self.steps.push(Step {
                    path,
                    action: Action::Unlink,
                });
                Action::Create { staged }
            }
            (Some(FileKind::File), FileKind::File) if may_overwrite => Action::Overwrite { staged, new },
            (Some(_), _) => Action::Replace { staged },
        };
        self.push(path, action, Some(new.kind));
        Ok(())
    }

    /// Plans an edit that deletes a path. A directory that is not empty is kept.
    fn delete(&mut self, path: &'a str) -> Result<(), FilesError> {
        match self.kind(path)? {
            Some(FileKind::Directory) if self.is_empty(path)? => self.push(path, Action::RemoveDirectory, None),
            Some(FileKind::Directory) | None => {}
            Some(FileKind::File | FileKind::Symlink | FileKind::Other) => self.push(path, Action::Unlink, None),
        }
        Ok(())
    }

    /// Plans the creation of a path's missing parent directories, the outermost first.
    fn create_parents(&mut self, path: &'a str) -> Result<(), FilesError> {
        let mut missing = Vec::new();
        let (mut parent, _) = split(path);
        loop {
            match self.kind(parent)? {
                Some(FileKind::Directory) => break,
                Some(_) => {
                    return Err(FilesError::obstructed(
                        parent,
                        "is not a directory: delete or replace it first",
                    ));
                }
                None if parent.is_empty() => return Err(FilesError::NoSuchPath(String::new())),
                None => missing.push(parent),
            }
            (parent, _) = split(parent);
        }
        for parent in missing.into_iter().rev() {
            self.push(
                parent,
                Action::Create {
                    staged: self.next_staged,
                },
                Some(FileKind::Directory),
            );
            self.next_staged += 1;
        }
        if self.planned.len() > FILES_MAX {
            Err(FilesError::TooManyFiles)
        } else {
            Ok(())
        }
    }

    /// Adds a step, after which the path holds `result`.
    fn push(&mut self, path: &'a str, action: Action<'a>, result: Option<FileKind>) {
        self.steps.push(Step { path, action });
        self.planned.insert(path.to_owned(), result);
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        match self.planned.get(path) {
            Some(kind) => Ok(*kind),
            None => Ok(self.tree.find(path)?.map(|entry| entry.kind())),
        }
    }

    /// Returns whether a directory will be empty after the steps so far.
    fn is_empty(&self, directory: &str) -> Result<bool, FilesError> {
        let prefix = format!("{directory}/");
        let mut planned_below = self
            .planned
            .range(prefix.clone()..)
            .take_while(|(path, _)| path.starts_with(&prefix));
        if planned_below.any(|(_, kind)| kind.is_some()) {
            return Ok(false);
        }
        let on_disk = self.tree.find(directory)?;
        let Some(on_disk) = on_disk.filter(|entry| entry.kind() == FileKind::Directory) else {
            return Ok(true);
        };
        // No step has created anything below, so a planned path there is a removed one.
        let is_removed = |name: &str| self.planned.contains_key(&join(directory, name));
        let names = on_disk.list(directory)?;
        Ok(names.iter().all(|name| name.to_str().is_some_and(is_removed)))
    }
}
