//! Turns a project and the swarm's facts into a release. It does no I/O.

pub mod down;
mod intent;

pub use intent::{Intent, Meaning, Names, Recreate};
