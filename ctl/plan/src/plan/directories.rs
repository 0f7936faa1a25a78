//! Refuses a command whose paths would get the data of another project directory, or would miss it, and updates the
//! stack's [claims](crate::claims).

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use shoal_values::refusal::Refusal;

use super::Plan;
use crate::claims::{Claim, Claims};
use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, overlap};
use crate::disk::Found;
use crate::facts::Input;
use crate::intent::{Meaning, Names};
use crate::marks::{Checkout, Marks};
use crate::notes::WARNING;
use crate::path_kinds::is_system_path;
use crate::paths::{BindReason, Storage};

/// A copy that services have written to, and that this checkout's files name by another spelling.
struct Respelled {
    /// The index of the claim.
    claim: usize,
    /// The path as the claim spells it.
    claimed: PathBuf,
    /// Where the claim's directory is, as seen from this checkout, if that is known.
    directory: Option<PathBuf>,
    /// The local path.
    path: PathBuf,
}

impl Plan<'_> {
    /// Refuses the paths that would get the wrong data, because the stack was released from another project directory.
    pub(super) fn check_directory(&self) -> Result<(), Refusal> {
        let input = self.input;
        let directory = Directory::of(input.stack);
        let claims = claims_of(input, &directory);
        let respelled = self.respelled(claims);
        if input.intent.uses_checkout {
            return respelled.iter().try_for_each(|found| self.check_all_follow(found));
        }
        for path in self.used_paths() {
            if self.has_data(path) {
                self.check_is_own(claims, path)?;
            } else if self.would_hide_bind(&directory, path) {
                check_namesake(input, path)?;
            }
        }
        if let Some(found) = respelled.first() {
            return Err(refuse_respelled(input, found));
        }
        match self.replaced_paths(claims, self.used_paths()).first() {
            Some((claimed, path)) => Err(refuse_replaced(claimed, path)),
            None => Ok(()),
        }
    }

    /// Finds those of the `paths` that seem to replace a written one, as pairs of that path and the new one. If a Compose
    /// file has moved, `./data` becomes `../data` or `./docker/data`. Without Git, only the common name shows that.
    fn replaced_paths<'c, 'p>(
        &self,
        claims: Claims<'c>,
        paths: impl Iterator<Item = &'p PathBuf>,
    ) -> Vec<(&'c PathBuf, PathBuf)> {
        let directory = Directory::of(self.input.stack);
        let empty_paths: Vec<&PathBuf> = paths.filter(|path| self.starts_empty(path)).collect();
        let mut found = Vec::new();
        for (index, claim) in claims.all.iter().enumerate() {
            let is_located = if claims.own == Some(index) {
                claims.is_in_place()
            } else {
                claims.checkout.locate(&claim.marks, &[]).is_some()
            };
            if is_located {
                continue;
            }
            for path in &empty_paths {
                let spelling = directory.relative(path);
                // `.` and `..` have no name, and may become any path.
                let may_be_same = |claimed: &&PathBuf| match (claimed.file_name(), spelling.file_name()) {
                    (Some(earlier), Some(new)) => earlier == new,
                    (None, _) | (_, None) => true,
                };
                // Between two directories of nodes, `checkouts.rs` decides.
                let is_copy = matches!(self.decisions.get(*path), Some(Storage::Copy(_)));
                let involves_copy = |claimed: &&PathBuf| is_copy || !claim.bound.contains_key(*claimed);
                let replaced = self.dropped_paths(claim).filter(may_be_same).filter(involves_copy);
                found.extend(replaced.map(|claimed| (claimed, spelling.clone())));
            }
        }
        found
    }

    /// Returns whether the path would have nothing that services have written.
    fn starts_empty(&self, path: &Path) -> bool {
        match self.decisions.get(path) {
            Some(Storage::Copy(_)) => !self.has_data(path),
            Some(Storage::Bind { .. }) => !self.has_data(path) && self.input.disk.find(path).is_lacking(),
            Some(Storage::Immutable { .. }) | None => false,
        }
    }

    /// Returns the claim's written paths that the files do not spell as it does.
    fn dropped_paths<'c>(&self, claim: &'c Claim) -> impl Iterator<Item = &'c PathBuf> {
        let here = Directory::of(self.input.stack).path;
        let is_dropped = move |claimed: &&PathBuf| !self.decisions.contains_key(&normalize(&here.join(claimed)));
        claim.written.iter().filter(is_dropped)
    }

    fn check_is_own(&self, claims: Claims<'_>, path: &Path) -> Result<(), Refusal> {
        if let Some(claim) = claims.namesake(path) {
            return Err(refuse_namesake(
                self.input,
                path,
                claims.checkout.locate(&claim.marks, &[]),
            ));
        }
        // A bind on a node is found by the end of its path, which another directory's spelling may share by chance.
        let guess = match self.decisions.get(path) {
            Some(Storage::Bind { source, .. }) => Some(normalize(Path::new(source))).filter(|real| real != path),
            Some(Storage::Copy(_) | Storage::Immutable { .. }) | None => None,
        };
        let confirms = |claim: &Claim, base: &Path| {
            let has_bound = |real: &PathBuf| claim.bound.values().any(|bound| overlap(bound, real));
            claim.overlapping(base, path).next().is_some() && guess.as_ref().is_none_or(has_bound)
        };
        let is_same_path = |claim: &Claim| {
            let there = claims.checkout.locate(&claim.marks, &[path]);
            there.is_some_and(|there| confirms(claim, &there))
        };
        if claims.own().is_some_and(|own| confirms(own, claims.checkout.path)) || claims.all.iter().any(is_same_path) {
            return Ok(());
        }
        let is_guessed = guess.is_some();
        let is_foreign = if claims.all.is_empty() {
            // A stack from `stack deploy` or from before format version 17 has no claims, so only its services tell.
            // `shoal up` may add or drop some.
            let is_doubtful = self.input.intent.meaning == Meaning::Compose || !self.is_of_deployed_service(path);
            self.has_other_services() && (claims.checkout.is_nested() || is_guessed && is_doubtful)
        } else {
            is_guessed || claims.own.is_none() && claims.checkout.is_nested() && self.has_other_services()
        };
        if is_foreign {
            return Err(refuse_namesake(self.input, path, None));
        }
        Ok(())
    }

    /// Returns whether the files give the path to a service that the swarm has.
    fn is_of_deployed_service(&self, path: &Path) -> bool {
        let mut users = self.uses.at_or_below(path).filter_map(|used| used.spec);
        users.any(|spec| self.input.swarm.deployed(&spec.name).is_some())
    }

    /// Returns whether the files and the swarm disagree on which services the stack has.
    fn has_other_services(&self) -> bool {
        let Input { stack, swarm, .. } = self.input;
        let deployed: Names = swarm
            .deployed_services()
            .map(|service| service.spec.name.clone())
            .collect();
        let active: Names = stack.services.iter().map(|service| service.spec.name.clone()).collect();
        let is_in_files = |name: &String| active.contains(name) || stack.inactive_services.contains(name);
        let are_same = active.is_subset(&deployed) && deployed.iter().all(is_in_files);
        !deployed.is_empty() && !are_same
    }

    /// Returns the paths that the command sends edits for, and those that its services mount. That includes a dependency
    /// which is already running, since Compose would give it this directory's paths.
    fn used_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.decisions.keys().filter(|path| {
            let is_of_selected =
                self.uses.all.iter().any(|used| {
                    used.path == **path && used.spec.is_some_and(|spec| self.input.is_selected(&spec.name))
                });
            let gets_edits = self
                .transfers
                .copies
                .iter()
                .any(|update| update.paths.contains_key(*path));
            is_of_selected || gets_edits || self.is_needed(path)
        })
    }

    /// Returns whether the path would get what an earlier release has left in the swarm.
    fn has_data(&self, path: &Path) -> bool {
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
        let mut bound = self.input.swarm.homes.iter().flat_map(|home| &home.paths);
        matches!(self.decisions.get(path), Some(Storage::Copy(_)))
            && bound.any(|real| Path::new(real).ends_with(spelling))
    }

    /// Finds the written copies that the files reach by another spelling, and would therefore miss.
    fn respelled(&self, claims: Claims<'_>) -> Vec<Respelled> {
        let here = claims.checkout.path;
        // A bind that already has the stack's data misses nothing. A host path is that of a node, where the copy is not.
        let may_miss_copy =
            |path: &&PathBuf| !(matches!(self.decisions.get(*path), Some(Storage::Bind { .. })) && self.has_data(path));
        let host_paths = self.uses.host_paths.iter().filter(|path| !is_system_path(path));
        let mut found = Vec::new();
        for (index, claim) in claims.all.iter().enumerate() {
            // A directory that has moved is checked as a whole, because its claim is about to follow it.
            let project_paths: Vec<&PathBuf> = if claims.own == Some(index) {
                self.decisions.keys().collect()
            } else {
                self.used_paths().collect()
            };
            let paths = project_paths
                .into_iter()
                .filter(may_miss_copy)
                .chain(host_paths.clone());
            let paths: Vec<&Path> = paths.map(PathBuf::as_path).collect();
            // Only Git can show that this checkout's own directory was elsewhere.
            let located = if claims.own == Some(index) {
                claims.checkout.at_git_position(&claim.marks)
            } else {
                claims.checkout.locate(&claim.marks, &paths)
            };
            if located.is_none() && claims.own == Some(index) && claims.is_in_place() {
                continue;
            }
            for claimed in claim.written_copies() {
                let there = located.clone().unwrap_or_else(|| assumed_subdirectory(here, claimed));
                let real = normalize(&there.join(claimed));
                let own_meaning = normalize(&here.join(claimed));
                // A moved directory takes along the paths that its files spell as before.
                let has_followed = claims.own == Some(index) && self.decisions.contains_key(&own_meaning);
                let is_mounted = paths.iter().any(|path| overlap(path, &real));
                if real != own_meaning && !has_followed && is_mounted && has_copy(self.input, &there, &real) {
                    found.push(Respelled {
                        claim: index,
                        claimed: claimed.clone(),
                        directory: located.clone(),
                        path: real,
                    });
                }
            }
        }
        found
    }

    /// Refuses to leave a deployed service on a copy that the command's other services give up.
    fn check_all_follow(&self, respelled: &Respelled) -> Result<(), Refusal> {
        let Input {
            swarm, intent, stack, ..
        } = self.input;
        let unreleased = self
            .uses
            .all
            .iter()
            .filter(|used| !used.is_released && overlap(&used.path, &respelled.path));
        let mut left_behind = unreleased
            .filter_map(|used| used.spec)
            .filter(|spec| swarm.deployed(&spec.name).is_some());
        match left_behind.next() {
            Some(spec) if intent.one_off.is_none() => Err(Refusal::new(
                format!(
                    "service {} would stay on the old copy of {}",
                    spec.name,
                    Directory::of(stack).relative(&respelled.path).display()
                ),
                "release it too, by its name or with its --profile, or remove it first",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Warns of each copy that `--use-checkout` leaves behind.
    pub(super) fn warn_of_abandoned_copies(&self) -> Vec<String> {
        let directory = Directory::of(self.input.stack);
        let claims = claims_of(self.input, &directory);
        let mut abandoned = BTreeSet::new();
        for found in self.respelled(claims) {
            abandoned.insert((found.claimed, directory.relative(&found.path)));
        }
        for (claimed, path) in self.replaced_paths(claims, self.used_paths()) {
            abandoned.insert((claimed.clone(), path));
        }
        let warn = |(claimed, path): (PathBuf, PathBuf)| {
            format!(
                "{WARNING}{} starts with the files here; what services have written stays in the swarm's copy of {}",
                path.display(),
                claimed.display()
            )
        };
        abandoned.into_iter().map(warn).collect()
    }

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

/// Returns a directory below `here` from which the `claimed` path leads back into `here`. Without Git, nothing else shows
/// that another directory's `../data` is this one's `./data`.
fn assumed_subdirectory(here: &Path, claimed: &Path) -> PathBuf {
    let steps_up = claimed.components().take_while(|step| *step == Component::ParentDir);
    steps_up.fold(here.to_owned(), |path, _| path.join("unknown"))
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

fn claims_of<'a>(input: Input<'a>, directory: &'a Directory) -> Claims<'a> {
    let checkout = Checkout {
        path: &directory.path,
        disk: input.disk,
        stack: Some(input.stack),
    };
    Claims::new(&input.swarm.claims, checkout, input.intent.meaning)
}

/// Returns whether the swarm has a volume in which the project directory `base` would keep the path.
fn has_copy(input: Input<'_>, base: &Path, path: &Path) -> bool {
    let directory = Directory {
        stack: input.stack.name.clone(),
        path: base.to_owned(),
    };
    let mut volumes = path
        .ancestors()
        .flat_map(|root| CopyVolume::named_after(&directory, root));
    volumes.any(|volume| volume.exists_in(input.swarm))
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

fn refuse_replaced(claimed: &Path, path: &Path) -> Refusal {
    let (claimed, path) = (claimed.display(), path.display());
    Refusal::new(
        format!("{path} would take the place of {claimed}, but would lack what the services have written there"),
        format!(
            "for separate data, use another --project-name; to keep the data, `down` and `fetch` it with the files that \
             mount {claimed}, put it in {path}, and add --use-checkout"
        ),
    )
}

fn refuse_respelled(input: Input<'_>, respelled: &Respelled) -> Refusal {
    let way_back = match &respelled.directory {
        None => format!(
            "use the directory whose Compose file mounts {}",
            respelled.claimed.display()
        ),
        Some(other) if input.disk.find(other) == Found::Nothing => {
            format!("use a commit that has {}, and run the command there", other.display())
        }
        Some(other) => format!(
            "add --project-directory {}, and write the paths relative to it",
            other.display()
        ),
    };
    Refusal::new(
        format!(
            "stack {} was released from another directory, so {} would lack what its services have written",
            input.stack.name,
            Directory::of(input.stack).relative(&respelled.path).display()
        ),
        format!(
            "{way_back}; or `down` and `fetch` the data that way, and then add --use-checkout to start from the files here"
        ),
    )
}
