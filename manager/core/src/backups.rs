//! Backups, standby copies, restores and failovers: the leader's decisions. docs/internals/backups.md has the protocol.
//!
//! Each slot has one [`BackupRecord`](shoal_proto::model::BackupRecord), which lists the jobs of the nodes. A result
//! counts only while its job is listed, so removing a job fences it. A record and the volume records and tasks that
//! change with it are written in one log entry.
//!
//! The code uses these terms:
//!
//! - A *tree* is a volume or a host directory that is copied.
//! - The *home* is the node that has the slot's current data.
//! - An *activity* is one kind of work, such as a backup or a restore. The record has the last outcome of each.
//! - A *switch* is a restore or a failover: it makes another copy the current data.

pub(crate) mod assignments;
pub(crate) mod controller;
mod coverage;
pub(crate) mod credentials;
mod draft;
mod drill;
mod first_backup;
mod group;
pub(crate) mod requests;
mod retention_hold;
mod retention_rules;
pub(crate) mod risk;
mod schedule;
mod sharer_warnings;
mod sharers;
pub(crate) mod slot;
mod standby;
pub(crate) mod switch;
mod switch_error;
pub(crate) mod view;
pub mod warnings;

pub use assignments::{node_jobs, repository};
pub use coverage::{Unprotected, unprotected};
pub use credentials::recovery_repository;
pub use view::problems;
pub(crate) use view::{BackupFault, backup_problem, unusable_standby, was_restored_after_shrink};
