//! Errors of all kinds as the core and people take them: one text with the whole chain of causes.

use std::error::Error;

pub(crate) use shoal_fs::chain;
use shoal_worker_core::{Failure, FailureKind};

/// Trying again will not help.
pub(crate) fn fatal(error: &dyn Error) -> Failure {
    Failure { message: chain(error), kind: FailureKind::Fatal }
}

/// Trying again may help.
pub(crate) fn temporary(error: &dyn Error) -> Failure {
    Failure { message: chain(error), kind: FailureKind::Temporary }
}
