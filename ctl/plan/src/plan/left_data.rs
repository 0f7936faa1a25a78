//! Notices data that a rename has left behind in the stack's *copy*, the volume that stands in for local paths.
//!
//! In Compose, a directory takes its data along, but the copy keeps the data under the old name. So whenever a command
//! mounts a path that no deployed service mounts, each written path of the copy is compared with the checkout.

use std::path::Path;

use shoal_values::refusal::Refusal;

use super::{Plan, directories};
use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::moved_paths::refuse_renamed;
use crate::origins::{origin_of, own_origin};
use crate::paths::deployed_as_immutable;
use crate::sent_record::MountedPath;

impl Plan<'_> {
    /// Refuses a rename that a directory's identity proves, and returns warnings of what may be one.
    pub(super) fn check_left_data(&self, copies: &[CopyVolume]) -> Result<Vec<String>, Refusal> {
        let mut warnings = Vec::new();
        let added = self.added_mounts(copies);
        if added.is_empty() {
            return Ok(warnings);
        }
        for copy in copies {
            let Some(record) = copy.record(self.input.swarm) else {
                continue;
            };
            for (inner, mounted) in record.paths.iter().filter(|(_, mounted)| mounted.is_written) {
                let old = copy.local_path(inner);
                for &new in &added {
                    let has_same_identity =
                        own_origin(self.input.disk, new).is_some_and(|own| mounted.origins.contains(&own));
                    if has_same_identity && new != old.as_path() && !self.accepts_rename(copy, new) {
                        return Err(refuse_renamed(&Directory::of(self.input.stack), &old, new));
                    }
                }
                warnings.extend(self.warn_of_left_data(&old, mounted));
            }
        }
        Ok(warnings)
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

    /// Returns whether the user gives `--use-checkout`, or has given it for this path. Within one copy, that moves the
    /// origin to the new path. For a path that is stored elsewhere, only the claims show it.
    fn accepts_rename(&self, copy: &CopyVolume, new: &Path) -> bool {
        let was_released = directories::claimed_paths(self.input)
            .iter()
            .any(|path| path.as_path() == new);
        self.input.intent.uses_checkout || (was_released && !copy.holds(new, self.input.swarm))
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
        let own = own_origin(self.input.disk, path)?;
        let in_checkout = origin_of(self.input.disk, &directory, path)?;
        // A directory's own origin comes right before that of the checkout which has sent it.
        let had_directory = mounted
            .origins
            .windows(2)
            .any(|pair| pair[0].ends_with('/') && pair[1] == in_checkout);
        if !had_directory || mounted.origins.contains(&own) {
            return None;
        }
        Some(format!(
            "WARNING: {name} is a new directory here, but the services keep what they wrote to the earlier one, unless \
             you have run `shoal compose replace {name}`"
        ))
    }
}
