//! Finds the data that the files would miss, because the Compose file has moved and now spells its paths differently.
//!
//! The swarm keeps a path's data in a *copy*: a volume that it finds by the path's *spelling*, such as `./data`. If the
//! Compose file moves to a subdirectory, the same path is *respelled* as `../data`, and would get a new copy. The
//! earlier spelling is known from the [claim](crate::claims) that the managers store for each project directory.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use shoal_values::refusal::Refusal;

use super::Plan;
use crate::claims::{Claim, Claims};
use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, overlap};
use crate::disk::Found;
use crate::facts::{Input, claims_of};
use crate::notes::WARNING;
use crate::path_kinds::is_system_path;
use crate::paths::Storage;

/// A copy that services have written to, and that this checkout's files name by another spelling.
pub(super) struct Respelled {
    /// The index of the claim.
    pub(super) claim: usize,
    /// The path as the claim spells it.
    pub(super) claimed: PathBuf,
    directory: ClaimDirectory,
    /// The local path.
    path: PathBuf,
}

/// The directory in which a claim was made, as seen from this checkout.
#[derive(Clone)]
enum ClaimDirectory {
    Known(PathBuf),
    Unknown,
}

impl ClaimDirectory {
    /// Returns the directory against which to resolve the `claimed` path.
    ///
    /// An unknown directory is assumed to be below `here`, by one level for each leading `..`, so that the claim's
    /// `../data` is this checkout's `./data`. Each `..` cancels a level, so the levels need no real names.
    fn base_for(&self, claimed: &Path, here: &Path) -> PathBuf {
        const PLACEHOLDER_LEVEL: &str = "unknown";
        match self {
            Self::Known(directory) => directory.clone(),
            Self::Unknown => {
                let mut directory = here.to_owned();
                for _ in claimed.components().take_while(|step| *step == Component::ParentDir) {
                    directory.push(PLACEHOLDER_LEVEL);
                }
                directory
            }
        }
    }
}

impl Plan<'_> {
    /// Finds the written copies that the files reach by another spelling, and would therefore miss.
    pub(super) fn respelled(&self, claims: Claims<'_>) -> Vec<Respelled> {
        let mut found = Vec::new();
        for index in 0..claims.all.len() {
            if claims.own == Some(index) {
                found.extend(self.respelled_in_own_claim(claims, index));
            } else {
                found.extend(self.respelled_in_other_claim(claims, index));
            }
        }
        found
    }

    /// Finds the copies that are respelled because this project directory has moved since it made its claim.
    fn respelled_in_own_claim(&self, claims: Claims<'_>, index: usize) -> Vec<Respelled> {
        // Only Git can tell where this directory used to be.
        let directory = match claims.checkout.at_git_position(&claims.all[index].marks) {
            Some(path) => ClaimDirectory::Known(path),
            None => {
                if claims.is_in_place() {
                    return Vec::new();
                }
                ClaimDirectory::Unknown
            }
        };
        // The release will assign the whole claim to the new location. So check all of the project's paths, including
        // those of services that this command does not release.
        let mounted_paths = self.paths_that_may_miss_copy(self.decisions.keys().collect());
        let mut found = self.respelled_copies(claims, index, &directory, &mounted_paths);

        // If the files still use the old spelling, the path has moved with the Compose file and keeps its copy.
        found.retain(|copy| !self.uses_spelling(claims.checkout.path, &copy.claimed));
        found
    }

    /// Finds the copies of another project directory that this command would mount by a different spelling.
    fn respelled_in_other_claim(&self, claims: Claims<'_>, index: usize) -> Vec<Respelled> {
        let mounted_paths = self.paths_that_may_miss_copy(self.used_paths().collect());
        let directory = match claims.checkout.locate(&claims.all[index].marks, &mounted_paths) {
            Some(path) => ClaimDirectory::Known(path),
            None => ClaimDirectory::Unknown,
        };
        self.respelled_copies(claims, index, &directory, &mounted_paths)
    }

    /// Returns the written copies of the claim at `index` that overlap the `mounted_paths`, and whose spelling leads
    /// to one path from the claim's `directory` and to another from this checkout.
    fn respelled_copies(
        &self,
        claims: Claims<'_>,
        index: usize,
        directory: &ClaimDirectory,
        mounted_paths: &[&Path],
    ) -> Vec<Respelled> {
        let here = claims.checkout.path;
        let mut found = Vec::new();
        for claimed in claims.all[index].written_copies() {
            let base = directory.base_for(claimed, here);
            let path_from_claim = normalize(&base.join(claimed));
            let path_from_here = normalize(&here.join(claimed));
            let is_respelled = path_from_claim != path_from_here;
            let is_mounted = mounted_paths.iter().any(|path| overlap(path, &path_from_claim));
            if is_respelled && is_mounted && has_copy(self.input, &base, &path_from_claim) {
                found.push(Respelled {
                    claim: index,
                    claimed: claimed.clone(),
                    directory: directory.clone(),
                    path: path_from_claim,
                });
            }
        }
        found
    }

    /// Returns whether the Compose files, which are in `here`, use a path with this spelling.
    fn uses_spelling(&self, here: &Path, spelling: &Path) -> bool {
        self.decisions.contains_key(&normalize(&here.join(spelling)))
    }

    /// Returns those of the `project_paths` and of the host paths that could lack the data of an existing copy.
    fn paths_that_may_miss_copy<'p>(&'p self, project_paths: Vec<&'p PathBuf>) -> Vec<&'p Path> {
        let mut paths = Vec::new();
        for path in project_paths {
            let is_bind = matches!(self.decisions.get(path), Some(Storage::Bind { .. }));
            let is_bound_to_data = is_bind && self.has_data(path);
            if !is_bound_to_data {
                paths.push(path.as_path());
            }
        }
        // A host path is mounted straight from the node, so it never contains the data of a copy.
        let host_paths = self.uses.host_paths.iter().filter(|path| !is_system_path(path));
        paths.extend(host_paths.map(PathBuf::as_path));
        paths
    }

    /// Guesses which of the `paths` replace a path that services have written to. Returns (old spelling, new spelling).
    ///
    /// If a Compose file has moved, `./data` becomes `../data` or `./docker/data`. Without Git, only the common last
    /// component shows that.
    pub(super) fn replaced_paths<'c, 'p>(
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
            // If the claim's directory is known, `respelled` compares the real paths, and no guess is needed.
            if is_located {
                continue;
            }
            for path in &empty_paths {
                let spelling = directory.relative(path);
                let is_copy = matches!(self.decisions.get(*path), Some(Storage::Copy(_)));
                for claimed in self.dropped_paths(claim) {
                    // If both paths are bind mounts on nodes, `checkouts.rs` decides instead.
                    let involves_copy = is_copy || !claim.bound.contains_key(claimed);
                    if may_have_same_name(claimed, &spelling) && involves_copy {
                        found.push((claimed, spelling.clone()));
                    }
                }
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

    /// Returns the claim's written paths whose spelling the Compose files no longer use.
    fn dropped_paths<'c>(&self, claim: &'c Claim) -> impl Iterator<Item = &'c PathBuf> {
        let here = Directory::of(self.input.stack).path;
        let is_dropped = move |claimed: &&PathBuf| !self.uses_spelling(&here, claimed);
        claim.written.iter().filter(is_dropped)
    }

    /// Refuses a release that moves some services to a new copy while another deployed service stays on the old one.
    pub(super) fn check_all_follow(&self, respelled: &Respelled) -> Result<(), Refusal> {
        let Input {
            swarm, intent, stack, ..
        } = self.input;
        // A one-off job moves no deployed service to the new copy.
        if intent.one_off.is_some() {
            return Ok(());
        }
        let unreleased = self
            .uses
            .all
            .iter()
            .filter(|used| !used.is_released && overlap(&used.path, &respelled.path));
        let mut left_behind = unreleased
            .filter_map(|used| used.spec)
            .filter(|spec| swarm.deployed(&spec.name).is_some());
        match left_behind.next() {
            Some(spec) => Err(Refusal::new(
                format!(
                    "service {} would stay on the old copy of {}",
                    spec.name,
                    Directory::of(stack).relative(&respelled.path).display()
                ),
                "release it too, by its name or with its --profile, or remove it first",
            )),
            None => Ok(()),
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
}

/// Compares the last components of two relative paths. `.` and `..` have no name, and so match any.
fn may_have_same_name(left: &Path, right: &Path) -> bool {
    match (left.file_name(), right.file_name()) {
        (Some(left_name), Some(right_name)) => left_name == right_name,
        (None, _) | (_, None) => true,
    }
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

pub(super) fn refuse_replaced(claimed: &Path, path: &Path) -> Refusal {
    let claimed = claimed.display();
    let path = path.display();
    Refusal::new(
        format!("{path} would take the place of {claimed}, but would lack what the services have written there"),
        format!(
            "for separate data, use another --project-name; to keep the data, `down` and `fetch` it with the files that \
             mount {claimed}, put it in {path}, and add --use-checkout"
        ),
    )
}

pub(super) fn refuse_respelled(input: Input<'_>, respelled: &Respelled) -> Refusal {
    let way_back = match &respelled.directory {
        ClaimDirectory::Unknown => format!(
            "use the directory whose Compose file mounts {}",
            respelled.claimed.display()
        ),
        ClaimDirectory::Known(other) if input.disk.find(other) == Found::Nothing => {
            format!("use a commit that has {}, and run the command there", other.display())
        }
        ClaimDirectory::Known(other) => format!(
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
