//! Works out the stack's [claims](crate::claims) after a release.
//!
//! A *claim* lists the paths whose data belongs to one project directory, with the *marks* by which that directory is
//! recognized. A release adds its paths to its own directory's claim, and removes them from the others. A path that the
//! Compose files now spell differently is *abandoned*: its old spelling goes to a claim without marks, which matches no
//! directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::Plan;
use crate::claims::{Claim, Claims};
use crate::directory::{Directory, normalize};
use crate::facts::{Input, claims_of};
use crate::marks::Marks;
use crate::paths::Storage;

impl Plan<'_> {
    /// Returns the claims that the managers must store before the release, or `None` if they stay as they are.
    #[must_use]
    pub fn new_claims(&self) -> Option<Vec<Claim>> {
        let Input {
            stack, intent, swarm, ..
        } = self.input;
        let directory = Directory::of(stack);
        let claims = claims_of(self.input, &directory);
        let deploys_nothing = intent.selected.as_ref().is_some_and(BTreeSet::is_empty);
        if deploys_nothing || self.only_borrows_data(claims) {
            return None;
        }

        let mut updated = swarm.claims.clone();
        let mut abandoned = Claim::default();
        for respelled in self.respelled(claims) {
            updated[respelled.claim].give_up(&respelled.claimed);
            abandoned.paths.insert(respelled.claimed);
        }

        // This directory's claim is taken out of the list while the others give up their paths to it.
        let mut own_claim = match claims.own {
            Some(index) => std::mem::take(&mut updated[index]),
            None => Claim::default(),
        };
        self.claim_paths(claims, &mut own_claim, &mut updated);
        if self.may_leave_marks(claims) {
            claims.checkout.leave_marks(&mut own_claim.marks, &stack.file);
        }
        match claims.own {
            Some(index) => updated[index] = own_claim,
            None => updated.push(own_claim),
        }

        let has_abandoned_paths = |claim: &Claim| claim.marks == Marks::default() && !claim.paths.is_empty();
        match updated.iter().position(has_abandoned_paths) {
            Some(index) => updated[index].paths.append(&mut abandoned.paths),
            None => updated.push(abandoned),
        }
        updated.retain(|claim| !claim.paths.is_empty());
        (updated != swarm.claims).then_some(updated)
    }

    /// Adds the paths that this directory may claim to its own claim, and removes them from the others.
    fn claim_paths(&self, claims: Claims<'_>, own_claim: &mut Claim, other_claims: &mut [Claim]) {
        let directory = Directory::of(self.input.stack);
        for (path, storage) in &self.decisions {
            if matches!(storage, Storage::Immutable { .. }) || !self.may_claim(claims, path) {
                continue;
            }
            for other in other_claims.iter_mut() {
                let taken: Vec<PathBuf> = other.overlapping(&directory.path, path).cloned().collect();
                for claimed in &taken {
                    other.give_up(claimed);
                }
            }
            own_claim.paths.insert(directory.relative(path));
            if let Storage::Bind { source, .. } = storage {
                own_claim
                    .bound
                    .insert(directory.relative(path), normalize(Path::new(source)));
            }
            if self.uses.is_written(path) {
                own_claim.written.insert(directory.relative(path));
            }
        }
    }

    /// Returns whether the command is a one-off task that may use another directory's data. Only `up` takes that over.
    fn only_borrows_data(&self, claims: Claims<'_>) -> bool {
        let intent = self.input.intent;
        if intent.one_off.is_none() {
            return false;
        }
        if intent.uses_checkout {
            return true;
        }
        claims.own.is_none() && self.used_paths().any(|path| self.has_data(path))
    }

    /// Returns whether this directory may claim the path. With `--use-checkout`, it always may.
    fn may_claim(&self, claims: Claims<'_>, path: &PathBuf) -> bool {
        if self.input.intent.uses_checkout {
            return true;
        }
        let has_data = self.has_data(path);
        // `check_directory` has skipped the paths that the command does not use, so the owner is checked here.
        if has_data && self.check_is_own(claims, path).is_err() {
            return false;
        }
        let is_claimed_by_other = claims
            .others()
            .any(|claim| claim.overlapping(claims.checkout.path, path).next().is_some());
        // Another directory's path is taken over only if it is in use and has no data to lose.
        let may_take_over = self.is_mounted_by_command(path) && !has_data;
        !is_claimed_by_other || may_take_over
    }

    /// Returns whether the claim gets this checkout's marks. With those, later commands no longer notice that the
    /// directory has moved. So an existing claim gets them only if no unused path may still be affected by a move.
    fn may_leave_marks(&self, claims: Claims<'_>) -> bool {
        let is_new_claim = claims.own.is_none();
        if is_new_claim {
            return true;
        }
        if self.input.intent.one_off.is_some() {
            return false;
        }
        let is_unused = |path: &&PathBuf| self.used_paths().all(|used| used != *path);
        let unused_paths = self.decisions.keys().filter(is_unused);
        self.replaced_paths(claims, unused_paths).is_empty()
    }
}
