//! Converts setup errors to the `StartFailure` that the child reports.

use std::io;

use crate::cgroup::CgroupError;
use crate::failure::{Stage, StartFailure};

/// Adds the stage and a detail to an error.
pub(super) trait AtStage<T> {
    /// Converts an error to a `StartFailure` with the given stage and detail.
    fn at(self, stage: Stage, detail: impl FnOnce() -> String) -> Result<T, StartFailure>;
}

impl<T> AtStage<T> for io::Result<T> {
    fn at(self, stage: Stage, detail: impl FnOnce() -> String) -> Result<T, StartFailure> {
        self.map_err(|error| StartFailure {
            stage,
            errno: error.raw_os_error().unwrap_or(0),
            detail: describe(&error, detail()),
        })
    }
}

impl<T> AtStage<T> for rustix::io::Result<T> {
    fn at(self, stage: Stage, detail: impl FnOnce() -> String) -> Result<T, StartFailure> {
        self.map_err(|errno| StartFailure {
            stage,
            errno: errno.raw_os_error(),
            detail: detail(),
        })
    }
}

/// Appends the error's message if it has no errno.
fn describe(error: &io::Error, detail: String) -> String {
    if error.raw_os_error().is_some() {
        detail
    } else {
        format!("{detail}: {error}")
    }
}

/// Creates a failure that has no errno.
pub(super) fn stage_failure(stage: Stage, detail: impl Into<String>) -> StartFailure {
    StartFailure {
        stage,
        errno: 0,
        detail: detail.into(),
    }
}

/// Converts a failed cgroup step to a `StartFailure`.
pub(super) fn cgroup_failure(error: &CgroupError) -> StartFailure {
    StartFailure {
        stage: Stage::Cgroup,
        errno: error.source.raw_os_error().unwrap_or(0),
        detail: error.what.clone(),
    }
}
