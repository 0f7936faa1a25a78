//! Records which project directory owns each of a stack's paths, so that two directories that deploy under the same
//! stack name do not share their `./data` by accident.
//!
//! The managers store one [`Claim`] for each directory from which the stack has been deployed, and keep it after
//! `down`. Most stacks have one. The *checkout* is the project directory of the current command. It finds its own claim
//! by the claim's [`Marks`], which are identifying traits of a directory, such as its place in a Git repository.
//!
//! Invariant: without `--use-checkout`, a directory gets only the data that it has claimed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::directory::{normalize, overlap};
use crate::intent::Meaning;
use crate::marks::{Checkout, Likeness, Marks};

/// One project directory, and the paths whose data is its own. Its JSON form is stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    /// Identify the directory. A claim that holds abandoned paths has no marks, so that no checkout matches it.
    pub(crate) marks: Marks,
    /// The claimed paths as the Compose files spell them, such as `./data`.
    pub(crate) paths: BTreeSet<PathBuf>,
    /// Those of the paths that services can write to.
    pub(crate) written: BTreeSet<PathBuf>,
    /// For each claimed path that is bind-mounted from a node, its real path there.
    pub(crate) bound: BTreeMap<PathBuf, PathBuf>,
}

impl Claim {
    /// Returns the claimed paths that overlap the local `path` when they are resolved against the directory `base`.
    pub(crate) fn overlapping(&self, base: &Path, path: &Path) -> impl Iterator<Item = &PathBuf> {
        self.paths
            .iter()
            .filter(move |claimed| overlap(&normalize(&base.join(claimed)), path))
    }

    /// Returns the written paths whose data has been copied to a volume, and is not bind-mounted from a node.
    pub(crate) fn written_copies(&self) -> impl Iterator<Item = &PathBuf> {
        self.written.iter().filter(|path| !self.bound.contains_key(*path))
    }

    pub(crate) fn give_up(&mut self, claimed: &Path) {
        self.paths.remove(claimed);
        self.written.remove(claimed);
        self.bound.remove(claimed);
    }
}

/// A stack's claims, as seen from one checkout.
#[derive(Clone, Copy)]
pub(crate) struct Claims<'a> {
    pub(crate) all: &'a [Claim],
    /// The index of this checkout's claim.
    pub(crate) own: Option<usize>,
    pub(crate) checkout: Checkout<'a>,
}

impl<'a> Claims<'a> {
    /// Finds the checkout's own claim, which is the one whose marks match it best. `shoal up` accepts a claim unless it
    /// is known to be another directory's. `shoal compose` requires at least the same services.
    pub(crate) fn new(all: &'a [Claim], checkout: Checkout<'a>, meaning: Meaning) -> Self {
        let required_likeness = match meaning {
            Meaning::Swarm => Likeness::Similar,
            Meaning::Compose => Likeness::SameServices,
        };
        let matches = all.iter().map(|claim| checkout.likeness(&claim.marks)).zip(0..);
        let best = matches.filter(|(likeness, _)| *likeness >= required_likeness).max();
        Self {
            all,
            own: best.map(|(_, index)| index),
            checkout,
        }
    }

    pub(crate) fn own(self) -> Option<&'a Claim> {
        self.own.map(|index| &self.all[index])
    }

    /// Returns whether this checkout is the directory that made its claim, or has the same position in Git.
    pub(crate) fn is_in_place(self) -> bool {
        self.own()
            .is_some_and(|own| self.checkout.likeness(&own.marks) >= Likeness::SameGitPosition)
    }

    pub(crate) fn others(self) -> impl Iterator<Item = &'a Claim> {
        let indexed = self.all.iter().enumerate();
        indexed
            .filter(move |(index, _)| Some(*index) != self.own)
            .map(|(_, claim)| claim)
    }

    /// Returns whether this checkout has claimed the path, or a directory above it.
    pub(crate) fn is_own(self, path: &Path) -> bool {
        let Some(claim) = self.own() else { return false };
        let mut own_paths = claim.paths.iter();
        own_paths.any(|claimed| path.starts_with(normalize(&self.checkout.path.join(claimed))))
    }

    /// Finds the claim of another directory that uses the same relative name as this local path, such as `./data`, for
    /// different data. Returns `None` if this checkout has claimed the path itself.
    pub(crate) fn namesake(self, path: &Path) -> Option<&'a Claim> {
        if self.is_own(path) {
            return None;
        }
        self.others().find(|claim| self.is_namesake(claim, path))
    }

    fn is_namesake(self, claim: &Claim, path: &Path) -> bool {
        let here = self.checkout.path;
        let other_directory = self.checkout.locate(&claim.marks, &[]).filter(|there| there != here);
        for claimed in claim.overlapping(here, path) {
            // The same name can also be the same data: `../data` is one path for two sibling directories.
            let is_same_path = other_directory
                .as_ref()
                .is_some_and(|there| normalize(&there.join(claimed)) == normalize(&here.join(claimed)));
            if !is_same_path {
                return true;
            }
        }
        false
    }
}
