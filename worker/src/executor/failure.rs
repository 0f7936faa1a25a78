//! Converts errors to the core's failures, whose message includes the chain of causes.

use std::error::Error;

pub(crate) use shoal_fs::chain;
use shoal_worker_core::{Failure, FailureKind};

/// A failure that a retry will not fix.
pub(crate) fn fatal(error: &dyn Error) -> Failure {
    Failure {
        message: chain(error),
        kind: FailureKind::Fatal,
    }
}

/// A failure that a retry may fix.
pub(crate) fn temporary(error: &dyn Error) -> Failure {
    Failure {
        message: chain(error),
        kind: FailureKind::Temporary,
    }
}
