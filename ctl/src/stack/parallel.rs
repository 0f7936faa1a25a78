//! The limit of `shoal compose --parallel`, which holds for the whole process. Only builds need it: the client pulls and
//! pushes one image at a time.

use std::sync::OnceLock;

use crate::limits::CONCURRENT_BUILDS_MAX;

static LIMIT: OnceLock<usize> = OnceLock::new();

pub(super) fn set_limit(limit: usize) {
    LIMIT.get_or_init(|| limit);
}

/// Returns how many images may be built at once.
pub(super) fn builds_max() -> usize {
    LIMIT
        .get()
        .map_or(CONCURRENT_BUILDS_MAX, |limit| CONCURRENT_BUILDS_MAX.min(*limit))
}
