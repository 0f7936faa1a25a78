//! Shared test helpers: a mock manager and an empty log source.

mod logs;
mod manager;

pub(crate) use logs::NoLogs;
pub(crate) use manager::{FakeManager, LeaderSession, PlaintextConnector, task_id};
