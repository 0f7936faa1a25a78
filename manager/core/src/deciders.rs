//! Decisions over the tables: what should come next so that the swarm becomes what was asked for.
//!
//! Each is a function of the tables and the time that answers a [`Plan`], and is asked again whenever something has
//! changed that may matter; a question too many changes nothing, a question too few is made up for by the next pass over
//! everything. [`execute`] performs plans and chooses nothing.

pub mod allocator;
mod backoff;
pub mod clocks;
pub(crate) mod condition;
pub mod constraint;
pub mod enforcer;
mod execute;
pub mod global;
pub mod job;
pub mod liveness;
pub mod membership;
pub mod memory;
pub(crate) mod moves;
pub mod paths;
mod plan;
pub mod reaper;
pub mod remarks;
pub mod replicated;
pub mod restart;
pub mod restart_policy;
pub mod scheduler;
pub mod silence;
pub mod subnet;
pub mod succession;
pub mod suspicion;
pub mod timetable;
pub mod update;
pub mod volumes;

pub(crate) use execute::{execute, new_task};
pub use plan::{Plan, Step};
