//! Decides when a path's owner or mode is sent from the *checkout*, the project's local directory, to the *copy*, the
//! volume that stands in for it. The [parent module](super) defines a file's *sent*, *own* and *base* versions.
//!
//! If the checkout lacks a mounted path, the copy gets a *placeholder*: a directory of root's with Docker's default
//! mode. When the user later creates that directory, its owner and mode replace the placeholder's.
//!
//! Checkouts differ in their owners, and a service often takes over its files. So an owner is sent only if it has
//! changed within one checkout, and the copy still has the earlier one.

use shoal_api::types::{FileKind, FileState};

use super::conflicts::is_same_content;
use super::{Comparison, RemoteFiles};
use crate::sent_record::Version;

impl Comparison<'_> {
    /// Returns whether a path that is otherwise unedited has an owner or a mode to send.
    pub(super) fn has_new_attributes(&self, path: &str, found: Option<&FileState>) -> bool {
        let (Some(file), Some(sent)) = (self.local.get(path), self.sent(path)) else {
            return false;
        };
        let replaces_default_mode = self.replaces_placeholder(path) && file.state.mode != sent.state.mode;
        let differs = replaces_default_mode || self.sends_owner(path, found);
        differs && is_same_content(Some(&file.state), found) && !self.update.is_borrowed(path)
    }

    /// Returns whether the checkout has a directory that was missing when the path was sent.
    fn replaces_placeholder(&self, path: &str) -> bool {
        let is_directory = self
            .local
            .get(path)
            .is_some_and(|file| file.state.kind == FileKind::Directory);
        is_directory && self.base(path) == Some(&Version::placeholder())
    }

    /// Returns whether the user has given the path another owner since it was sent.
    pub(super) fn has_new_owner(&self, path: &str) -> bool {
        let (Some(file), Some(sent)) = (self.local.get(path), self.sent(path)) else {
            return false;
        };
        if has_same_owner(&file.state, &sent.state) || self.has_own_version(path) {
            return false;
        }
        let checkout = &self.update.checkout;
        // A directory that a fetch has created belongs to whoever ran it.
        let is_created_by_user = self.replaces_placeholder(path) && !self.record.fetchers.contains(checkout);
        sent.checkout == *checkout || is_created_by_user
    }

    /// Returns the directories that seem to have got another owner since a fetch, which the copy does not get. The
    /// record does not say who ran the fetch, so that is taken to be the present user, `user_id`.
    #[must_use]
    pub fn unsent_owners(&self, remote: &RemoteFiles, user_id: u32) -> Vec<String> {
        let mut paths = Vec::new();
        if !self.record.fetchers.contains(&self.update.checkout) {
            return paths;
        }
        for (path, file) in self.local {
            let Some(base) = self.base(path) else { continue };
            let found = remote.get(path);
            let is_download = self.has_own_version(path) || self.replaces_placeholder(path);
            let is_changed = (is_download && file.state.uid != user_id) || self.has_new_owner(path);
            let differs = !has_same_owner(&file.state, found.unwrap_or(&base.state));
            if file.state.kind == FileKind::Directory && is_changed && differs && !self.sends_owner(path, found) {
                paths.push(path.clone());
            }
        }
        paths
    }

    /// Returns whether the copy's file gets the local owner.
    pub(super) fn sends_owner(&self, path: &str, found: Option<&FileState>) -> bool {
        let (Some(found), Some(sent)) = (found, self.sent(path)) else {
            return false;
        };
        self.has_new_owner(path) && has_same_owner(found, &sent.state)
    }
}

pub(super) fn has_same_owner(left: &FileState, right: &FileState) -> bool {
    left.uid == right.uid && left.gid == right.gid
}
