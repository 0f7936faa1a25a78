//! Says which project directory each of a stack's paths belongs to.
//!
//! The managers store one [`Claim`] for each directory from which the stack has been released, also after `down`. Most
//! stacks have one. [`crate::marks`] tells whether a checkout is that directory.
//!
//! Invariant: a directory gets data that it has not claimed only with `--use-checkout`.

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
    /// Empty for the paths that their directory has abandoned, so that no checkout matches.
    pub(crate) marks: Marks,
    /// As its files spell them, such as `./data`.
    pub(crate) paths: BTreeSet<PathBuf>,
    /// Those of the paths that services can write to.
    pub(crate) written: BTreeSet<PathBuf>,
    /// The real path of each one that is a bind mount on a node.
    pub(crate) bound: BTreeMap<PathBuf, PathBuf>,
}

impl Claim {
    /// Returns the claimed paths that overlap a local path, if the claim's directory is `base`.
    pub(crate) fn overlapping(&self, base: &Path, path: &Path) -> impl Iterator<Item = &PathBuf> {
        self.paths
            .iter()
            .filter(move |claimed| overlap(&normalize(&base.join(claimed)), path))
    }

    /// Returns the written paths whose data is in a copy, and not in a node's directory.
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
    pub(crate) fn new(all: &'a [Claim], checkout: Checkout<'a>, meaning: Meaning) -> Self {
        let needed = match meaning {
            Meaning::Swarm => Likeness::Similar,
            Meaning::Compose => Likeness::SameServices,
        };
        let matches = all.iter().map(|claim| checkout.likeness(&claim.marks)).zip(0..);
        let best = matches.filter(|(likeness, _)| *likeness >= needed).max();
        Self {
            all,
            own: best.map(|(_, index)| index),
            checkout,
        }
    }

    pub(crate) fn own(self) -> Option<&'a Claim> {
        self.own.map(|index| &self.all[index])
    }

    /// Returns whether Git or the directory's identity shows that this checkout is where its claim was made.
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
        let mut own_paths = self.own.iter().flat_map(|index| &self.all[*index].paths);
        own_paths.any(|claimed| path.starts_with(normalize(&self.checkout.path.join(claimed))))
    }

    /// Finds another directory that spells a path of its own like this local one.
    pub(crate) fn namesake(self, path: &Path) -> Option<&'a Claim> {
        let here = self.checkout.path;
        let is_namesake = |claim: &&Claim| {
            // Two directories side by side mean the same by `../data`.
            let there = self.checkout.locate(&claim.marks, &[]).filter(|there| there != here);
            let is_shared = |claimed: &Path| {
                let own_meaning = normalize(&here.join(claimed));
                there
                    .as_ref()
                    .is_some_and(|there| normalize(&there.join(claimed)) == own_meaning)
            };
            claim.overlapping(here, path).any(|claimed| !is_shared(claimed))
        };
        if self.is_own(path) {
            None
        } else {
            self.others().find(is_namesake)
        }
    }
}
