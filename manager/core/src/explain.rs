//! Explains the state of tasks, and why they are not running.
//!
//! This module owns only the wording. The facts come from the reconcilers that act on them: the scheduler's filters,
//! restart holds, and the progress of updates and jobs. It keeps no state; each result is computed from the given
//! store.

pub(crate) mod logged_errors;
pub(crate) mod rejoined;
pub(crate) mod remedies;
mod service;
mod task;

pub use service::service;
pub(crate) use service::status;
pub(crate) use task::slow_stop;
pub use task::task;
