//! Moves of containers and of tasks with their volumes: the leader's decisions. docs/internals/moves.md has the protocol.
//!
//! `requests` creates and cancels moves, `admit` validates new ones, and `controller` advances them. `slot` has the
//! checks that they share.

mod admit;
pub(crate) mod controller;
mod error;
pub(crate) mod requests;
mod slot;
