//! Notices data that a rename has left behind in the stack's *copy*, the volume that stands in for local paths.
//!
//! In Compose, a directory takes its data along, but the copy keeps the data under the old name. So each directory that
//! a command sends or newly mounts is compared, by its identity, with the written paths of the copies.

use std::path::Path;

use shoal_values::refusal::Refusal;

use super::{Plan, directories};
use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::disk::Found;
use crate::moved_paths::{refuse_renamed, warn_of_left_volumes};
use crate::origins::{last_own_origin, origin_of, own_origin};
use crate::paths::deployed_as_immutable;
use crate::sent_record::MountedPath;

impl Plan<'_> {
    /// Refuses a rename that a directory's identity proves, and returns warnings of what may be one.
    pub(super) fn check_left_data(&self, copies: &[CopyVolume]) -> Result<Vec<String>, Refusal> {
        let mut warnings = Vec::new();
        let added = self.added_mounts(copies);
        let sent = self.paths_sent_to_copies();
        for copy in copies {
            let Some(record) = copy.record(self.input.swarm) else {
                continue;
            };
            for (inner, mounted) in record.paths.iter().filter(|(_, mounted)| mounted.is_written) {
                let old = copy.local_path(inner);
                let is_sent = sent.contains(&old.as_path());
                for &new in added.iter().chain(&sent) {
                    let Some(own) = own_origin(self.input.disk, new) else {
                        continue;
                    };
                    if new == old.as_path() || !mounted.origins.contains(&own) {
                        continue;
                    }
                    let has_both_names = is_sent && own_origin(self.input.disk, &old).as_ref() == Some(&own);
                    if !has_both_names {
                        self.check_rename(copy, &old, new, &own)?;
                    }
                }
                if is_sent || !added.is_empty() {
                    warnings.extend(self.warn_of_left_data(&old, mounted));
                }
            }
        }
        if let Some(new) = added.first() {
            warnings.extend(warn_of_left_volumes(self.input, copies, new));
        }
        Ok(warnings)
    }

    /// Returns the paths whose origins the command records.
    fn paths_sent_to_copies(&self) -> Vec<&Path> {
        let paths = self.transfers.copies.iter().flat_map(|update| &update.paths);
        paths
            .filter(|(_, mounted)| !mounted.origins.is_empty())
            .map(|(path, _)| path.as_path())
            .collect()
    }

    /// Returns the record's entry for a path that the command sends, if some checkout has sent it before.
    fn recorded_path(&self, path: &Path) -> Option<&MountedPath> {
        let update = self
            .transfers
            .copies
            .iter()
            .find(|update| update.paths.contains_key(path))?;
        let record = update.volume.record(self.input.swarm)?;
        record
            .paths
            .get(&update.volume.key(path))
            .filter(|mounted| !mounted.origins.is_empty())
    }

    /// Returns the paths that the command mounts, and that no deployed service mounts yet.
    fn added_mounts(&self, copies: &[CopyVolume]) -> Vec<&Path> {
        let immutable = deployed_as_immutable(self.input, &Directory::of(self.input.stack));
        let mut added = Vec::new();
        for used in self.uses.deployed_by_command() {
            let is_copied = copies
                .iter()
                .any(|copy| copy.has_deployed_mount(&used.path, self.input.swarm));
            let is_bound = self.held.iter().any(|bind| bind.is_mounted() && bind.path == used.path);
            if !is_copied && !is_bound && !immutable.contains(&used.path) {
                added.push(used.path.as_path());
            }
        }
        added
    }

    /// Refuses the rename of the directory with the origin `own`, unless the user accepts it or has done so, with
    /// `--use-checkout` or `replace`. The new path's record shows that. If it has none, only the claims do.
    fn check_rename(&self, copy: &CopyVolume, old: &Path, new: &Path, own: &str) -> Result<(), Refusal> {
        if self.input.intent.uses_checkout {
            return Ok(());
        }
        let refusal = refuse_renamed(self.input, old, new);
        let Some(recorded) = self.recorded_path(new) else {
            let was_released = directories::claimed_paths(self.input)
                .iter()
                .any(|path| path.as_path() == new);
            let was_accepted = was_released && !copy.holds(new, self.input.swarm);
            return if was_accepted { Ok(()) } else { Err(refusal) };
        };
        if recorded.origins.iter().any(|origin| origin == own) {
            return Ok(());
        }
        // The new path has data of its own, with which `--use-checkout` would mix the directory's files.
        let directory = Directory::of(self.input.stack);
        let old = directory.relative(old).display().to_string();
        let new = directory.relative(new).display().to_string();
        Err(Refusal::new(
            refusal.problem,
            format!(
                "unless you have fetched {old}, undo the rename, run `shoal compose stop` and `shoal compose fetch \
                 {old} {new}`, and rename it again; then run `shoal compose replace {new}`, which deletes the swarm's \
                 earlier data there"
            ),
        ))
    }

    fn warn_of_left_data(&self, path: &Path, mounted: &MountedPath) -> Option<String> {
        let directory = Directory::of(self.input.stack);
        let name = directory.relative(path).display().to_string();
        if !self.uses.all.iter().any(|used| overlap(&used.path, path)) {
            return Some(format!(
                "WARNING: the swarm keeps the data of {name}, which these files do not mount; if you have renamed that \
                 path, the new one lacks what services have written since the last fetch"
            ));
        }
        let in_checkout = origin_of(self.input.disk, &directory, path)?;
        let earlier = last_own_origin(&mounted.origins, &in_checkout)?;
        // The user may take the earlier directory for a backup, as it would be in Compose.
        let how_to_save = format!(
            "a directory that you have moved aside is no backup, because it lacks what they wrote since the last \
             fetch; to save that, run `shoal compose stop` and `shoal compose fetch {name}`, and move the result aside"
        );
        if self.input.disk.find(path) == Found::Nothing {
            return Some(format!(
                "WARNING: {name} is missing here, but the services keep its data; {how_to_save}; to reset it \
                 afterwards, create it empty and run `shoal compose replace {name}`"
            ));
        }
        if own_origin(self.input.disk, path)? == *earlier {
            return None;
        }
        Some(format!(
            "WARNING: {name} is a new directory here, but the services keep what they wrote to the earlier one; \
             {how_to_save}; afterwards, `shoal compose replace {name}` deletes it in the swarm"
        ))
    }
}
