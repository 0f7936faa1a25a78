//! Refuses a command whose paths would get the data of another project directory.
//!
//! The swarm finds a path's data by its *spelling* in the Compose file, such as `./data`. If two directories use one
//! project name, that spelling can mean two different paths, which are then *namesakes*. To tell them apart, the
//! managers store a [claim](crate::claims) for each directory, which lists the paths whose data belongs to it.
//!
//! The opposite mistake is refused here too: a Compose file has moved, so the same path has a new spelling and would
//! miss its data. [`super::respelling`] finds such paths. They are *respelled* if the old spelling resolves to them,
//! and *replaced* if only a similar name suggests it. A *copy* is a volume that takes the place of bind mounts.

use std::path::{Path, PathBuf};

use shoal_values::refusal::Refusal;

use super::Plan;
use super::respelling::{refuse_replaced, refuse_respelled};
use crate::claims::{Claim, Claims};
use crate::directory::{Directory, normalize, overlap};
use crate::disk::Found;
use crate::facts::{Input, claims_of};
use crate::git;
use crate::intent::{Meaning, Names};
use crate::paths::{BindReason, Storage};

impl Plan<'_> {
    /// Refuses the paths that would get the wrong data, because the stack was deployed from another project directory.
    pub(super) fn check_directory(&self) -> Result<(), Refusal> {
        let input = self.input;
        let directory = Directory::of(input.stack);
        let claims = claims_of(input, &directory);
        let respelled = self.respelled(claims);
        // With `--use-checkout`, the user accepts this directory's paths. No service may then stay on the old ones.
        if input.intent.uses_checkout {
            return respelled.iter().try_for_each(|found| self.check_all_follow(found));
        }
        // No path may get or hide the data of a namesake.
        for path in self.used_paths() {
            if self.has_data(path) {
                self.check_is_own(claims, path)?;
            } else if self.would_hide_bind(&directory, path) {
                check_namesake(input, path)?;
            }
        }
        // No path may miss the data that it had under an earlier spelling.
        if let Some(found) = respelled.first() {
            return Err(refuse_respelled(input, found));
        }
        match self.replaced_paths(claims, self.used_paths()).first() {
            Some((claimed, path)) => Err(refuse_replaced(claimed, path)),
            None => Ok(()),
        }
    }

    /// Fails if the data that the swarm has for a path belongs, or seems to belong, to another directory.
    pub(super) fn check_is_own(&self, claims: Claims<'_>, path: &Path) -> Result<(), Refusal> {
        if let Some(claim) = claims.namesake(path) {
            let other_directory = claims.checkout.locate(&claim.marks, &[]);
            return Err(refuse_namesake(self.input, path, other_directory));
        }
        let guessed_source = self.guessed_source(path);
        if is_confirmed_by_claim(claims, path, guessed_source.as_deref()) {
            return Ok(());
        }
        // No claim decides either way, so only the circumstances can tell.
        let is_foreign = if claims.all.is_empty() {
            self.seems_foreign_without_claims(claims, path, guessed_source.as_deref())
        } else {
            guessed_source.is_some() || self.seems_separate_nested_project(claims)
        };
        if is_foreign {
            return Err(refuse_namesake(self.input, path, None));
        }
        Ok(())
    }

    /// Returns the source on a node that the path is bound to, unless that is the local path itself. Such a source is a
    /// guess: `/srv/v1/data` was chosen for `./data` only because it ends alike, which may be chance.
    fn guessed_source(&self, path: &Path) -> Option<PathBuf> {
        let Some(Storage::Bind { source, .. }) = self.decisions.get(path) else {
            return None;
        };
        let source = normalize(Path::new(source));
        if source == path { None } else { Some(source) }
    }

    /// Returns whether this directory has no claim, lies inside another project, and has other services than the stack.
    fn seems_separate_nested_project(&self, claims: Claims<'_>) -> bool {
        claims.own.is_none() && claims.checkout.is_nested() && self.has_other_services()
    }

    /// Returns whether the path's data seems to be another directory's, in a stack that has no claims because it is
    /// from `stack deploy` or from before format version 17. `shoal up` has always accepted a guessed source, so it
    /// needs more evidence to refuse than `shoal compose`.
    fn seems_foreign_without_claims(&self, claims: Claims<'_>, path: &Path, guessed_source: Option<&Path>) -> bool {
        let has_other_services = self.has_other_services();
        if has_other_services && claims.checkout.is_nested() {
            return true;
        }
        let Some(node_path) = guessed_source else { return false };
        let is_elsewhere_in_git = !self.fits_git_position(path, node_path);
        match self.input.intent.meaning {
            Meaning::Compose => has_other_services || is_elsewhere_in_git,
            Meaning::Swarm => has_other_services && (is_elsewhere_in_git || !self.is_of_deployed_service(path)),
        }
    }

    /// Returns whether `node_path` ends with the local path's place in its Git working tree, if it has one.
    fn fits_git_position(&self, path: &Path, node_path: &Path) -> bool {
        let root = git::working_tree(self.input.disk, path);
        let position = root.and_then(|root| path.strip_prefix(root).ok());
        position.is_none_or(|position| node_path.ends_with(position))
    }

    /// Returns whether the Compose files give the path to a service that the swarm has.
    fn is_of_deployed_service(&self, path: &Path) -> bool {
        let mut users = self.uses.at_or_below(path).filter_map(|used| used.spec);
        users.any(|spec| self.input.swarm.deployed(&spec.name).is_some())
    }

    /// Returns whether the Compose files and the swarm disagree on which services the stack has.
    fn has_other_services(&self) -> bool {
        let Input { stack, swarm, .. } = self.input;
        let deployed: Names = swarm
            .deployed_services()
            .map(|service| service.spec.name.clone())
            .collect();
        let active: Names = stack.services.iter().map(|service| service.spec.name.clone()).collect();
        let is_in_compose_files = |name: &String| active.contains(name) || stack.inactive_services.contains(name);
        let are_same = active.is_subset(&deployed) && deployed.iter().all(is_in_compose_files);
        !deployed.is_empty() && !are_same
    }

    /// Returns the paths that the command sends edits for, and those that its services mount. That includes a dependency
    /// which is already running, since Compose would give it this directory's paths.
    pub(super) fn used_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.decisions.keys().filter(|path| {
            self.is_of_selected_service(path) || self.sends_edits_for(path) || self.is_mounted_by_command(path)
        })
    }

    fn is_of_selected_service(&self, path: &Path) -> bool {
        let uses = self.uses.all.iter().filter(|used| used.path == path);
        let mut services = uses.filter_map(|used| used.spec);
        services.any(|spec| self.input.is_selected(&spec.name))
    }

    fn sends_edits_for(&self, path: &Path) -> bool {
        let mut updates = self.transfers.copies.iter();
        updates.any(|update| update.paths.contains_key(path))
    }

    /// Returns whether the path would get what an earlier release has left in the swarm.
    pub(super) fn has_data(&self, path: &Path) -> bool {
        let swarm = self.input.swarm;
        match self.decisions.get(path) {
            Some(Storage::Bind { reason, .. }) => *reason == BindReason::Kept,
            Some(Storage::Copy(volume)) => {
                let mut recorded = volume.record(swarm).into_iter().flat_map(|record| record.paths.keys());
                let is_recorded = recorded.any(|inner| overlap(&volume.local_path(inner), path));
                volume.exists_in(swarm) && (is_recorded || volume.holds(path, swarm))
            }
            Some(Storage::Immutable { .. }) | None => false,
        }
    }

    /// Returns whether the path would get a new copy, although a node has a directory that may be spelled like it. The
    /// copy would then take that directory's place for everyone.
    fn would_hide_bind(&self, directory: &Directory, path: &Path) -> bool {
        let spelling = directory.relative(path);
        let spelling = spelling.strip_prefix(".").unwrap_or(&spelling);
        let mut node_paths = self.input.swarm.homes.iter().flat_map(|home| &home.paths);
        let is_copy = matches!(self.decisions.get(path), Some(Storage::Copy(_)));
        is_copy && node_paths.any(|node_path| Path::new(node_path).ends_with(spelling))
    }
}

/// Returns whether this directory's claim, or that of another directory which can be located from here, has the path.
fn is_confirmed_by_claim(claims: Claims<'_>, path: &Path, guessed_source: Option<&Path>) -> bool {
    if let Some(own_claim) = claims.own()
        && confirms(own_claim, claims.checkout.path, path, guessed_source)
    {
        return true;
    }
    for claim in claims.all {
        if let Some(claim_directory) = claims.checkout.locate(&claim.marks, &[path])
            && confirms(claim, &claim_directory, path, guessed_source)
        {
            return true;
        }
    }
    false
}

/// Returns whether the claim overlaps the local path. If there is a `guessed_source`, the claim must have
/// bound that source too.
fn confirms(claim: &Claim, claim_directory: &Path, path: &Path, guessed_source: Option<&Path>) -> bool {
    let has_path = claim.overlapping(claim_directory, path).next().is_some();
    let has_bound = |source: &Path| claim.bound.values().any(|bound| overlap(bound, source));
    has_path && guessed_source.is_none_or(has_bound)
}

/// Returns the local paths that this checkout has claimed, with any of its Compose files.
pub(super) fn claimed_paths(input: Input<'_>) -> Vec<PathBuf> {
    let directory = Directory::of(input.stack);
    let claimed = claims_of(input, &directory)
        .own()
        .into_iter()
        .flat_map(|own| &own.paths);
    claimed.map(|path| normalize(&directory.path.join(path))).collect()
}

/// Refuses to use a local path's copy, if that is another project directory's.
///
/// # Errors
/// Fails if another directory has claimed a path with the same spelling.
pub fn check_namesake(input: Input<'_>, path: &Path) -> Result<(), Refusal> {
    let directory = Directory::of(input.stack);
    let claims = claims_of(input, &directory);
    match claims.namesake(path) {
        Some(claim) => Err(refuse_namesake(input, path, claims.checkout.locate(&claim.marks, &[]))),
        None => Ok(()),
    }
}

fn refuse_namesake(input: Input<'_>, path: &Path, other_directory: Option<PathBuf>) -> Refusal {
    let directory = Directory::of(input.stack);
    let is_present = |other: &PathBuf| *other != directory.path && input.disk.find(other) != Found::Nothing;
    let share = match other_directory.filter(is_present) {
        Some(other) => format!(
            "to share it, add --project-directory {} and write the paths relative to that; ",
            other.display()
        ),
        None => String::new(),
    };
    Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would get that directory's data",
            input.stack.name,
            directory.relative(path).display()
        ),
        format!(
            "for separate data, use another --project-name; {share}if this is the same project, and its files are up \
             to date, run `up` with --use-checkout"
        ),
    )
}
