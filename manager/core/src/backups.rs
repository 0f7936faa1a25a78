//! Backups, standby copies, restores and failovers: the leader's decisions. docs/internals/backups.md has the protocol.
//!
//! Each slot has one [`BackupRecord`](shoal_proto::model::BackupRecord) record, which lists the jobs of the nodes. A result
//! counts only while its job is listed, so removing a job fences it. A record and the volume records and tasks that
//! change with it are written in one log entry.

pub(crate) mod assignments;
pub(crate) mod controller;
pub(crate) mod credentials;
mod draft;
mod group;
pub(crate) mod requests;
pub(crate) mod risk;
mod schedule;
pub(crate) mod slot;
mod standby;
pub(crate) mod switch;
pub(crate) mod view;
pub mod warnings;

pub use assignments::repository;
pub use view::problems;
