//! File system helpers shared by the crates that do I/O: atomic file replacement, disk usage and error formatting.
//!
//! This crate depends on no other Shoal crate. The cores and `shoal-proto` do no I/O and must not use it.

pub mod disk;
mod error;
pub mod state_file;

pub use error::chain;
