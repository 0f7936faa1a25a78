//! The lists in a request to create a container, for which `null` and `[]` have different meanings.

/// An empty list is sent as `null`, so that the image's or the daemon's default applies.
pub(super) fn none_if_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    if items.is_empty() { None } else { Some(items) }
}
