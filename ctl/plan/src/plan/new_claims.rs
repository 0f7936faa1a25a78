//! Works out the stack's [claims](crate::claims) after a release.

use super::Plan;
use crate::claims::Claim;
use crate::directory::{Directory, normalize};
use crate::facts::{Input, claims_of};
use crate::marks::Marks;
use crate::paths::Storage;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

impl Plan<'_> {
    /// Returns the claims that the managers must store before the release, or `None` if they stay as they are.
    #[must_use]
    pub fn new_claims(&self) -> Option<Vec<Claim>> {
        let Input {
            stack, intent, swarm, ..
        } = self.input;
        let directory = Directory::of(stack);
        let claims = claims_of(self.input, &directory);
        let releases_nothing = intent.selected.as_ref().is_some_and(BTreeSet::is_empty);
        // A one-off task may borrow data, but only `up` makes it this directory's.
        let only_borrows = intent.one_off.is_some()
            && (intent.uses_checkout || claims.own.is_none() && self.used_paths().any(|path| self.has_data(path)));
        if releases_nothing || only_borrows {
            return None;
        }
        let mut all = swarm.claims.clone();
        let mut abandoned = Claim::default();
        for found in self.respelled(claims) {
            all[found.claim].give_up(&found.claimed);
            abandoned.paths.insert(found.claimed);
        }
        let mut own = claims
            .own
            .map(|index| std::mem::take(&mut all[index]))
            .unwrap_or_default();
        for (path, storage) in &self.decisions {
            if matches!(storage, Storage::Immutable { .. }) {
                continue;
            }
            // Without the flag, another directory's path is taken only if it is in use and has no data to lose.
            let may_take = intent.uses_checkout || (self.is_needed(path) && !self.has_data(path));
            let is_claimed_by_other = claims
                .others()
                .any(|claim| claim.overlapping(&directory.path, path).next().is_some());
            // The command has checked only the paths that it uses.
            let is_foreign = !intent.uses_checkout && self.has_data(path) && self.check_is_own(claims, path).is_err();
            if is_foreign || is_claimed_by_other && !may_take {
                continue;
            }
            for other in &mut all {
                let taken: Vec<PathBuf> = other.overlapping(&directory.path, path).cloned().collect();
                taken.iter().for_each(|claimed| other.give_up(claimed));
            }
            own.paths.insert(directory.relative(path));
            if let Storage::Bind { source, .. } = storage {
                own.bound.insert(directory.relative(path), normalize(Path::new(source)));
            }
            if self.uses.is_written(path) {
                own.written.insert(directory.relative(path));
            }
        }
        // New marks end the search for the directory's earlier place, so only a release that has checked it leaves them.
        let is_unused = |path: &&PathBuf| self.used_paths().all(|used| used != *path);
        let unchecked = self.replaced_paths(claims, self.decisions.keys().filter(is_unused));
        if claims.own.is_none() || intent.one_off.is_none() && unchecked.is_empty() {
            claims.checkout.leave_marks(&mut own.marks, &stack.file);
        }
        match claims.own {
            Some(index) => all[index] = own,
            None => all.push(own),
        }
        match all
            .iter_mut()
            .find(|claim| claim.marks == Marks::default() && !claim.paths.is_empty())
        {
            Some(earlier) => earlier.paths.append(&mut abandoned.paths),
            None => all.push(abandoned),
        }
        all.retain(|claim| !claim.paths.is_empty());
        (all != swarm.claims).then_some(all)
    }
}
