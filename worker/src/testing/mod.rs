//! Shared test helpers: a mock manager, an empty log source and a node without moves.

mod logs;
mod manager;
mod moves;

pub(crate) use logs::NoLogs;
pub(crate) use manager::{FakeManager, LeaderSession, PlaintextConnector, task_id};
pub(crate) use moves::NoMoves;
