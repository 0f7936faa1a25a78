//! Where the data of local volumes is, and how the records of that change.
//!
//! The scheduler, drains, moves, explanations and dry runs learn where data is only from `records`, so they agree.
//! A record is written in the log entry that assigns a task, and a node receives only committed assignments, so no task
//! writes to a volume that has no record. docs/internals/volume-records.md has the rules.

pub(crate) mod advice;
pub(crate) mod anonymous;
pub(crate) mod backed_up;
pub(crate) mod changes;
pub(crate) mod edits;
pub(crate) mod evidence;
pub(crate) mod groups;
pub(crate) mod identity;
pub(crate) mod records;
pub(crate) mod reports;
pub(crate) mod returning;
pub(crate) mod slot_set;
pub(crate) mod upgrade;
pub(crate) mod waiting;
