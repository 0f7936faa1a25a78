//! Decides when a path's owner or mode is sent from the *checkout*, the project's local directory, to the *copy*, the
//! volume that stands in for it. The [parent module](super) defines a file's *sent*, *own* and *base* versions.
//!
//! If the checkout lacks a mounted path, the copy gets a *placeholder*: a directory of root's with Docker's default
//! mode. When the user later creates that directory, its owner and mode replace the placeholder's.
//!
//! Checkouts differ in their owners, and a service often takes over its files. So an owner is sent only if it has
//! changed within one checkout, and the copy still has the earlier one.

use shoal_api::types::{FileKind, FileState};

use super::Comparison;
use super::conflicts::is_same_content;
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
