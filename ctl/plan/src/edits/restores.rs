//! Notices that the user may have put a backup into the checkout, and expects a release to restore it.
//!
//! That works in Compose. Here, a release sends only single edits, and would mix the backup with what services have
//! written since. Only `shoal compose replace` restores a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::types::FileKind;
use shoal_values::refusal::Refusal;

use super::changes::Change;
use super::conflicts::is_same_content;
use super::{Comparison, RemoteFiles};

impl<'a> Comparison<'a> {
    /// Returns the mounted paths in which the checkout has files that it has fetched.
    #[must_use]
    pub fn fetched_mounts(&self) -> Vec<String> {
        self.fetched_files_by_mount().into_keys().collect()
    }

    /// Returns whether [`Self::send`] needs all files of the copy, and not only [`Self::paths_to_examine`].
    #[must_use]
    pub fn needs_whole_copy(&self) -> bool {
        !self.restored_mounts().is_empty()
    }

    /// Returns whether a fetched file has been written again, even if with the same content.
    pub(super) fn is_rewritten(&self, path: &str) -> bool {
        let (Some(file), Some(base)) = (self.local.get(path), self.base(path)) else {
            return false;
        };
        self.has_own_version(path) && !base.stamp.is_empty() && base.stamp != file.stamp
    }

    /// Fails if the checkout seems to have a backup, and sending its edits would not make the copy equal to it.
    pub(super) fn check_is_no_restore(&self, remote: &RemoteFiles) -> Result<(), Refusal> {
        let mut differing = Vec::new();
        for (path, file) in self.local {
            let is_put_back = self.is_rewritten(path) && self.is_unedited(path) && !self.is_overridden(path);
            if is_put_back && !is_same_content(Some(&file.state), remote.get(path)) {
                differing.push(path);
            }
        }
        let restored_mounts = self.restored_mounts();
        for (path, found) in remote {
            let is_in_restored_mount = restored_mounts.iter().any(|mount| Path::new(path).starts_with(mount));
            let is_data = is_in_restored_mount && found.kind == FileKind::File && self.covers(path);
            if is_data && matches!(self.change(path), Change::Missing) {
                differing.push(path);
            }
        }
        let Some(first) = differing.first() else {
            return Ok(());
        };
        // The advice names the whole mounted path, so that two states of a database are not mixed.
        let mount = self.display(&self.mount_of(first));
        let mount = mount.display();
        Err(Refusal::new(
            format!(
                "{mount} may have been restored here, and the swarm's copy differs in {}, so nothing was sent",
                self.list(&differing)
            ),
            format!(
                "to keep the swarm's data, run `shoal compose fetch {mount}`; to restore yours, stop its services and \
                 run `shoal compose replace {mount}`"
            ),
        ))
    }

    /// Returns the mounted paths in which every fetched file has been written again.
    fn restored_mounts(&self) -> BTreeSet<String> {
        let mut mounts = BTreeSet::new();
        for (mount, files) in self.fetched_files_by_mount() {
            // Fetching one file and then editing it is the usual way to resolve a conflict.
            let is_single_edit = matches!(files[..], [only] if !self.is_unedited(only));
            if !is_single_edit && files.iter().all(|path| self.is_rewritten(path)) {
                mounts.insert(mount);
            }
        }
        mounts
    }

    fn fetched_files_by_mount(&self) -> BTreeMap<String, Vec<&'a String>> {
        let mut by_mount: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        for (path, file) in self.local {
            if file.state.kind == FileKind::File && self.has_own_version(path) {
                by_mount.entry(self.mount_of(path)).or_default().push(path);
            }
        }
        by_mount
    }

    fn is_unedited(&self, path: &str) -> bool {
        matches!(self.change(path), Change::None)
    }
}
