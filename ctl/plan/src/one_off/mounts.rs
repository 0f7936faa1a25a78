//! Compares mounts by their targets, and recognizes anonymous volumes.

use shoal_api::types::{Mount, MountType};
use shoal_syntax::label::ANONYMOUS;

use crate::spec::{target_path, volume_label};

/// Returns whether the mount is a named volume that `up` has put in place of an anonymous one.
pub(super) fn stands_for_anonymous(mount: &Mount) -> bool {
    volume_label(mount, ANONYMOUS).is_some()
}

pub(super) fn is_anonymous(mount: &Mount) -> bool {
    stands_for_anonymous(mount) || (mount.kind == Some(MountType::Volume) && mount.source.is_empty())
}

pub(super) fn has_same_target(one: &Mount, other: &Mount) -> bool {
    target_path(one) == target_path(other)
}

/// Returns whether the target of `inner` is inside that of `outer`.
pub(super) fn is_below(inner: &Mount, outer: &Mount) -> bool {
    !has_same_target(inner, outer) && target_path(inner).starts_with(target_path(outer))
}
