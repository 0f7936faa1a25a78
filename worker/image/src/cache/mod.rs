//! The build cache: records of build steps, and directories that persist between builds.
//!
//! The builder computes the keys and decides what to cache. This module stores, lists and prunes. The cache can always
//! be rebuilt, so a part of it that cannot be read is dropped, where an unreadable image is kept.

mod directories;
mod prune;
mod steps;

pub use directories::CacheDirectory;
#[cfg(test)]
pub(crate) use directories::DirectoryRecord;
pub(crate) use directories::DirectoryUsers;
pub use prune::{CacheEntry, CachePrune};
pub(crate) use steps::StepCache;
#[cfg(test)]
pub(crate) use steps::StepsFile;
pub use steps::{CacheHit, NewCacheRecord};

use serde::{Deserialize, Serialize};

use crate::limits;

/// What an entry of the build cache holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheKind {
    /// The layer that a build step made.
    Step,
    /// The content of a `RUN --mount=type=cache`.
    Mount,
    /// A build context, kept so that the next build transfers only its changes.
    Context,
}

impl CacheKind {
    /// Returns BuildKit's name for the kind.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Step => "regular",
            Self::Mount => "exec.cachemount",
            Self::Context => "source.local",
        }
    }
}

/// What an entry is for and how it was used. Times are Unix nanoseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Usage {
    description: String,
    created: i64,
    last_used: i64,
    count: u64,
}

impl Usage {
    fn new(description: &str) -> Self {
        let description = description.chars().take(limits::CACHE_DESCRIPTION_CHARS_MAX).collect();
        let now = now();
        Self {
            description,
            created: now,
            last_used: now,
            count: 1,
        }
    }

    fn touch(&mut self) {
        self.last_used = now();
        self.count = self.count.saturating_add(1);
    }
}

fn now() -> i64 {
    i64::try_from(time::OffsetDateTime::now_utc().unix_timestamp_nanos()).unwrap_or(i64::MAX)
}
