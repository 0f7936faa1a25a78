//! Decides whether the checkout has edited or deleted a file, by comparing it with the record. The copy's present state
//! plays no part here.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. The
//! copy's *record* has each file's last *sent* version, and an *own* version for each checkout that has fetched the
//! file. A checkout's *base* is its own version, or else the sent one.

use shoal_api::types::FileKind;

use super::{Comparison, LocalFile, OWNER_EXECUTES, PERMISSION_BITS};
use crate::sent_record::Version;

/// How one path of the checkout differs from the record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change<'a> {
    None,
    /// It is new, or has other content or another mode.
    Edited(&'a LocalFile),
    Deleted,
    /// It is missing, but that does not show that the user wants it deleted.
    Missing,
}

impl<'a> Comparison<'a> {
    pub(super) fn change(&self, path: &str) -> Change<'a> {
        let has_own_version = self.has_own_version(path);
        let was_sent_from_here = self
            .sent(path)
            .is_some_and(|sent| sent.checkout == self.update.checkout);
        let Some(file) = self.local.get(path) else {
            // A fetched file has a service's data, so it is never deleted this way. A file that another checkout has
            // sent may be missing here only because version control ignores it.
            let is_deleted = was_sent_from_here && !has_own_version && self.has_mounted_path_above(path);
            return if is_deleted { Change::Deleted } else { Change::Missing };
        };
        let equals_base = self.base(path).is_some_and(|base| self.is_same(file, base));
        // A checkout that the record does not know may be a duplicate of one that has fetched the file. If its file
        // equals a fetched version, it is therefore not an edit.
        let is_known_checkout = has_own_version || was_sent_from_here;
        let is_duplicate = !is_known_checkout && self.equals_fetched_version(path, file);
        if equals_base || is_duplicate {
            Change::None
        } else {
            Change::Edited(file)
        }
    }

    /// Returns whether a file has been written since this checkout sent or fetched it, even if with the same content.
    pub(super) fn is_rewritten(&self, path: &str) -> bool {
        let (Some(file), Some(base)) = (self.local.get(path), self.base(path)) else {
            return false;
        };
        let has_comparable_stamp = base.checkout == self.update.checkout && !base.stamp.is_empty();
        has_comparable_stamp && base.stamp != file.stamp
    }

    /// Returns whether a file's modification time differs from its base's. `chown`, `chmod` and a new hard link change
    /// only its stamp.
    pub(super) fn has_new_mtime(&self, path: &str) -> bool {
        let (Some(file), Some(base)) = (self.local.get(path), self.base(path)) else {
            return false;
        };
        file.state.modified != base.state.modified
    }

    /// Returns whether any checkout has fetched the file in this state.
    fn equals_fetched_version(&self, path: &str, file: &LocalFile) -> bool {
        let Some(record) = self.record.files.get(path) else {
            return false;
        };
        record.own_versions().any(|version| self.is_same(file, version))
    }

    /// Returns whether the checkout still has the innermost mounted path at or above `path`. Someone who removes a
    /// whole mounted directory is more likely tidying up than asking to empty the swarm's.
    fn has_mounted_path_above(&self, path: &str) -> bool {
        self.local.contains_key(&self.mount_of(path))
    }

    /// Returns whether a local file has the content and the mode of a recorded version.
    pub(super) fn is_same(&self, file: &LocalFile, version: &Version) -> bool {
        // Checkouts differ in their umasks, and version control knows only whether a file is executable.
        let compared_bits = if version.checkout == self.update.checkout {
            PERMISSION_BITS
        } else {
            OWNER_EXECUTES
        };
        let has_same_mode = file.state.mode & compared_bits == version.state.mode & compared_bits;
        let mode_matches = has_same_mode || file.state.kind == FileKind::Symlink;
        file.state.has_same_content(&version.state) && mode_matches
    }

    /// Returns whether the user may expect a file that is [`Change::Missing`] to be gone from the copy too, and so
    /// should be told that it was kept.
    pub(super) fn may_expect_deletion(&self, path: &str) -> bool {
        let Some(record) = self.record.files.get(path) else {
            return false;
        };
        let checkout = &self.update.checkout;
        let is_file = |version: &Version| *version != Version::unknown() && version.state.kind != FileKind::Directory;
        match record.own.get(checkout) {
            // This checkout has fetched the file, and has removed it since.
            Some(fetched) => fetched.as_ref().is_some_and(is_file) && self.has_mounted_path_above(path),
            // This checkout has probably had the file, in a version that another checkout has fetched.
            None if record.was_also_in(checkout) => self.has_mounted_path_above(path),
            // The file was sent, and no checkout has fetched it.
            None => record.own.is_empty() && record.sent.as_ref().is_some_and(is_file),
        }
    }

    /// Returns whether the file counts as unedited only because it equals a version that has since been replaced.
    pub(super) fn is_overridden(&self, path: &str) -> bool {
        let (Some(file), Some(record)) = (self.local.get(path), self.record.files.get(path)) else {
            return false;
        };
        let versions = record.sent.iter().chain(record.own_versions());
        let equal_versions: Vec<&Version> = versions
            .filter(|version| version.state.has_same_content(&file.state))
            .collect();
        !equal_versions.is_empty() && equal_versions.iter().all(|version| version.is_superseded)
    }
}
