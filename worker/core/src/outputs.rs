//! The output buffer of one call of the core.

use std::collections::BTreeSet;

use shoal_proto::model::{TaskId, Timestamp};

use crate::Action;

/// The actions and the pending work that one call of `handle` accumulates.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    pub(crate) now: Timestamp,
    /// Tasks that may have a next step.
    pub(crate) touched: BTreeSet<TaskId>,
    /// Whether the statuses of ended and interrupted tasks have changed, and must be persisted.
    pub(crate) ended_changed: bool,
    /// Whether the backends that may receive connections must be computed again.
    pub(crate) services_changed: bool,
    pub(crate) actions: Vec<Action>,
}
