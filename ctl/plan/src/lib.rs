//! Turns a project and the swarm's facts into a release. It does no I/O.

mod intent;

pub use intent::{Intent, Meaning, Names, Recreate};
