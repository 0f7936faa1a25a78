//! Decides whether sending a checkout's edit could destroy data in the copy, and builds the refusal if it could.
//!
//! The *checkout* is the project's local directory, and the *copy* is the volume that replaces its bind mounts.
//!
//! The copy's record has a file's *sent* version, and an *own* version for each checkout that has fetched it. A
//! checkout's *base* is its own version, or else the sent one.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_api::types::{FileKind, FileState};
use shoal_values::refusal::Refusal;

use super::Comparison;
use super::changes::Change;
use crate::sent_record::Version;

/// The files that only keep an otherwise empty directory in version control.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

impl Comparison<'_> {
    /// Returns whether the checkout's change of a path must not be sent, usually because a service has changed the path
    /// too, and in another way.
    ///
    /// `found` is the copy's state of the path. `undone` has the paths whose local changes a restore or a
    /// failover may have undone: see [`Self::changes_before_recovery`].
    pub(super) fn is_conflict(
        &self,
        path: &String,
        change: Change<'_>,
        found: Option<&FileState>,
        undone: &BTreeSet<&String>,
    ) -> bool {
        let wanted = match change {
            Change::Edited(file) => Some(&file.state),
            Change::None | Change::Deleted | Change::Missing => None,
        };
        if is_same_content(found, wanted) {
            return false;
        }
        if self.is_in_emptied_mount(path) {
            return true;
        }
        let base = self.base(path).map(|base| &base.state);
        let is_changed_in_copy = !is_same_content(found, base);
        let is_reverted = wanted.is_some_and(|wanted| self.is_reverted(path, wanted));
        is_changed_in_copy || is_reverted || undone.contains(path) || self.is_owned_by_other_checkout(path)
    }

    /// Returns whether the user has written a sent file again with the same content, while a service has changed or
    /// deleted it. In Compose, that would reset a setting, or put a job into a queue once more.
    pub(super) fn is_reset(&self, path: &str, found: Option<&FileState>) -> bool {
        let local = self.local.get(path).map(|file| &file.state);
        self.is_rewritten(path) && !self.has_own_version(path) && !is_same_content(local, found)
    }

    /// Returns whether the checkout has deleted the path together with all other files of a writable mounted directory.
    /// The user may be tidying up data that now lives in the swarm, where its last copy is.
    pub(super) fn is_in_emptied_mount(&self, path: &str) -> bool {
        if self.local.contains_key(path) {
            return false;
        }
        let Some(mount) = self.written_mount(path) else {
            return false;
        };
        let prefix = if mount.is_empty() {
            String::new()
        } else {
            format!("{mount}/")
        };
        let is_deleted_path_hidden = path.strip_prefix(&prefix).is_some_and(|name| name.starts_with('.'));
        for (remaining, file) in self.local.range(prefix.clone()..) {
            let Some(name) = remaining.strip_prefix(&prefix) else {
                break;
            };
            // `rm -r data/*` leaves the hidden files, and `git clean` leaves the placeholders.
            let is_missed_by_glob = name.starts_with('.') && !is_deleted_path_hidden;
            let is_placeholder = PLACEHOLDERS
                .iter()
                .any(|placeholder| Path::new(name).ends_with(placeholder));
            if file.state.kind != FileKind::Directory && !is_missed_by_glob && !is_placeholder {
                return false;
            }
        }
        true
    }

    /// Returns the refusal for deletions that would empty a mounted directory. `paths` must not be empty.
    pub(super) fn emptied_mount(&self, paths: &[&String]) -> Refusal {
        let mount = self.display(&self.mount_of(paths[0]));
        let mount = mount.display();
        Refusal::new(
            format!(
                "{mount} has been emptied here, and the swarm may have the last copy of {}, so nothing was sent",
                self.list(paths)
            ),
            format!(
                "to keep the swarm's files, remove {mount} itself or run `shoal compose fetch {mount}`; to delete a \
                 single file, name it in `shoal compose replace`; to delete all, with what services have written, stop \
                 them and run `shoal compose replace {mount}`"
            ),
        )
    }

    /// Returns whether the checkout has gone back from a version that it fetched to the sent version. Version control
    /// does that when it resets a file, so it is not taken as a request to discard the service's data.
    fn is_reverted(&self, path: &str, local: &FileState) -> bool {
        let equals_sent = self.sent(path).is_some_and(|sent| sent.state.has_same_content(local));
        let equals_base = self.base(path).is_some_and(|base| base.state.has_same_content(local));
        self.has_own_version(path) && equals_sent && !equals_base
    }

    /// Returns whether another checkout has sent the file, and the command deploys no service that mounts it.
    fn is_owned_by_other_checkout(&self, path: &str) -> bool {
        let Some(sent) = self.sent(path) else {
            return false;
        };
        let is_from_other_checkout = !sent.checkout.is_empty() && sent.checkout != self.update.checkout;
        let local = self.update.volume.local_path(path);
        let is_mounted_by_command = self
            .mounted_ancestors(&local)
            .any(|mounted| !self.update.edit_only_paths.contains(mounted));
        is_from_other_checkout && !is_mounted_by_command && !self.has_own_version(path)
    }

    /// Returns the refusal for conflicts of which some come from a restore or a failover. `paths` must not be empty.
    pub(super) fn conflict_after_recovery(&self, paths: &[String]) -> Refusal {
        let first = self.display(&paths[0]);
        let first = first.display();
        Refusal::new(
            format!(
                "a restore or a failover has replaced the swarm's data, which now differs in {}",
                self.list(paths)
            ),
            format!(
                "to keep the swarm's version, run `shoal compose fetch {first}`; to overwrite it, run `shoal compose \
                 replace {first}`; both also take a directory"
            ),
        )
    }

    /// Returns the refusal for files that have changed both in the checkout and in the copy. `paths` must not be empty.
    pub(super) fn conflict(&self, paths: &[String]) -> Refusal {
        let first = self.display(&paths[0]);
        let first = first.display();
        // For a volume from before format version 17, the record is only inferred. Without a base, it is unknown
        // whether a service has changed the file.
        let lacks_base = |path: &String| self.base(path).is_none_or(|base| *base == Version::unknown());
        let is_unknown = self.update.volume.is_old() && paths.iter().any(lacks_base);
        let problem = if is_unknown {
            "changed here, and may have changed in the swarm"
        } else {
            "changed both here and in the swarm"
        };
        Refusal::new(
            format!("{} {problem}, so nothing was sent", self.list(paths)),
            format!(
                "to overwrite the file here with the swarm's, run `shoal compose fetch {first}`; to overwrite the swarm's, \
                 run `shoal compose replace {first}`; both also take a directory"
            ),
        )
    }
}

/// Compares two states of a path, of which `None` means that it does not exist.
pub(super) fn is_same_content(left: Option<&FileState>, right: Option<&FileState>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => left.has_same_content(right),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}
