//! Finds the data that a new path would miss, because an earlier path had a volume of its own.
//!
//! Once the Compose files stop mounting such a path, nothing leads to its volume, and the nodes are not asked for its
//! record. This module starts from the managers' list of volumes instead, and works out which path each stands for.
//!
//! A *copy* is a volume that stands in for a local path, its *root*. The `known_copies` are those that the mounted
//! paths still lead to. A *claim* lists the paths whose data belongs to one project directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::copies::{CopyVolume, split_name, stack_of_copy};
use crate::directory::{Directory, normalize};
use crate::disk::Found;
use crate::facts::{Input, claims_of};
use crate::spec::mounts;
use crate::uses::Uses;

/// The words of a volume's name from which its path is guessed. Each one multiplies the guesses by four.
const GUESSED_WORDS: usize = 4;

/// The data that a new path would start without.
pub(super) enum Missed {
    /// The new path contains the `old` one.
    Inside { old: PathBuf, volume: String },
    /// A service that mounts the new path used to mount this one, which is gone or now leads to the new path.
    Renamed(PathBuf),
    /// A service that mounts the new path used to mount this volume, whose path cannot be worked out.
    UnknownPath { volume: String },
}

/// Finds the first of the stack's written volumes whose data a mount of `new` would be expected to show, but does not.
pub(super) fn find_missed(
    input: Input<'_>,
    uses: &Uses<'_>,
    known_copies: &[CopyVolume],
    new: &Path,
) -> Option<Missed> {
    // Old nodes cannot be asked for records, so every path of a removed stack seems new there. One that has a volume
    // of its own is not.
    if !input.swarm.is_current() && known_copies.iter().any(|volume| volume.root == new) {
        return None;
    }
    let directory = Directory::of(input.stack);
    let claims = claims_of(input, &directory);
    for name in written_volumes(input) {
        let volume = name.to_owned();
        let known = known_copies.iter().find(|copy| copy.name == name);
        let is_replaced = known.is_none() && was_used_by_service_of(input, uses, name, new);
        let may_be_renamed = is_replaced && input.disk.find(new) != Found::Nothing;
        let Some(copy) = known.cloned().or_else(|| identify(input, &directory, name, new)) else {
            if may_be_renamed {
                return Some(Missed::UnknownPath { volume });
            }
            continue;
        };
        let belongs_to_other_directory = claims.namesake(&copy.root).is_some();
        if belongs_to_other_directory || is_superseded(input, &copy, known_copies) {
            continue;
        }
        if let Some(old) = hidden_part(input, uses, &copy, new) {
            return Some(Missed::Inside { old, volume });
        }
        let is_gone = input.disk.find(&copy.root) == Found::Nothing;
        let leads_to_new = input.disk.resolve(&copy.root) == input.disk.resolve(new);
        if may_be_renamed && (is_gone || leads_to_new) {
            return Some(Missed::Renamed(copy.root));
        }
    }
    None
}

/// Returns the copies whose data a mount of `outer` would not show, each with the path of that data.
pub(super) fn find_hidden(
    input: Input<'_>,
    uses: &Uses<'_>,
    known_copies: &[CopyVolume],
    outer: &Path,
) -> Vec<(CopyVolume, PathBuf)> {
    let directory = Directory::of(input.stack);
    let mut hidden = Vec::new();
    for name in written_volumes(input) {
        let known = known_copies.iter().find(|copy| copy.name == name);
        if let Some(copy) = known.cloned().or_else(|| identify(input, &directory, name, outer))
            && let Some(old) = hidden_part(input, uses, &copy, outer)
            && claims_of(input, &directory).namesake(&copy.root).is_none()
        {
            hidden.push((copy, old));
        }
    }
    hidden
}

/// Warns of each written copy that the files no longer lead to. It needs no record, which an old volume may lack.
pub(crate) fn warn_of_left_volumes(input: Input<'_>, known_copies: &[CopyVolume], new: &Path) -> Vec<String> {
    let directory = Directory::of(input.stack);
    let mut warnings = Vec::new();
    for name in written_volumes(input) {
        if known_copies.iter().any(|copy| copy.name == name) {
            continue;
        }
        let path = match identify(input, &directory, name, new) {
            Some(copy) => directory.relative(&copy.root).display().to_string(),
            None => "an earlier path".to_owned(),
        };
        warnings.push(format!(
            "WARNING: the swarm keeps the data of {path} in the volume {name}, which these files do not mount; if you \
             have renamed that path, the new one lacks what services have written since the last fetch"
        ));
    }
    warnings
}

/// Returns the names of the stack's copies that a task has mounted writable, except for the volumes that the Compose
/// files mount by name.
fn written_volumes(input: Input<'_>) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for record in &input.swarm.volumes {
        let is_of_stack = stack_of_copy(&record.name) == Some(input.stack.name.as_str());
        let mut defined_mounts = input.stack.services.iter().flat_map(|service| mounts(&service.spec));
        if is_of_stack && record.written && !defined_mounts.any(|mount| mount.source == record.name) {
            names.insert(record.name.as_str());
        }
    }
    names
}

/// Returns whether a service that is to mount `new` is deployed with the volume, or had it when it was last deployed.
fn was_used_by_service_of(input: Input<'_>, uses: &Uses<'_>, volume: &str, new: &Path) -> bool {
    let swarm = input.swarm;
    let mut services = uses.at_or_below(new).filter_map(|used| used.spec);
    services.any(|spec| match swarm.deployed(&spec.name) {
        Some(deployed) => mounts(deployed).any(|mount| mount.source == volume),
        None => swarm
            .volumes
            .iter()
            .any(|record| record.name == volume && record.service == spec.name),
    })
}

/// Returns whether the services have already left the copy for that of a directory above it.
fn is_superseded(input: Input<'_>, copy: &CopyVolume, known_copies: &[CopyVolume]) -> bool {
    let is_mounted = copy.deployed_mounts(input.swarm).next().is_some();
    !is_mounted
        && known_copies
            .iter()
            .any(|outer| outer != copy && outer.holds(&copy.root, input.swarm))
}

/// For a copy whose root is below `new`, finds a written path that no service mounts any more. A path that is still
/// mounted is not hidden, because the copy is then mounted over that part of `new`.
fn hidden_part(input: Input<'_>, uses: &Uses<'_>, copy: &CopyVolume, new: &Path) -> Option<PathBuf> {
    if copy.root == new || !copy.root.starts_with(new) {
        return None;
    }
    let mut parts = copy.written_paths(input.swarm);
    if parts.is_empty() && copy.record(input.swarm).is_none() {
        parts.push(copy.root.clone());
    }
    parts
        .into_iter()
        .find(|part| !uses.at_or_below(&copy.root).any(|used| part.starts_with(&used.path)))
}

/// Works out which path a volume stands for. A stack from before format version 17 has no claims that list its paths, so
/// they are also guessed from the words in the volume's name. The name's digest confirms a guess.
fn identify(input: Input<'_>, directory: &Directory, name: &str, new: &Path) -> Option<CopyVolume> {
    let claimed = input.swarm.claims.iter().flat_map(|claim| &claim.paths);
    let mut roots: Vec<PathBuf> = claimed.map(|path| normalize(&directory.path.join(path))).collect();
    let (_, words) = split_name(name)?;
    let bases: BTreeSet<&Path> = new.ancestors().chain(directory.path.ancestors()).collect();
    for ending in path_endings(words) {
        for base in &bases {
            roots.push(base.join(&ending));
            roots.push(base.join(format!(".{ending}")));
        }
    }
    CopyVolume::with_name(directory, name, roots)
}

/// Returns how a path with these words may end. For `pg-data`, that is `data`, `pg/data`, `pg_data` and so on.
fn path_endings(words: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut longest: Vec<String> = Vec::new();
    for word in words.rsplit('-').take(GUESSED_WORDS) {
        let mut longer = Vec::new();
        if longest.is_empty() {
            longer.push(word.to_owned());
        }
        for rest in &longest {
            longer.extend(['/', '-', '_', '.'].map(|separator| format!("{word}{separator}{rest}")));
        }
        all.extend_from_slice(&longer);
        longest = longer;
    }
    all
}
