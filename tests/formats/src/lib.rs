//! Support for the tests that open the fixtures of released format versions. See `tests/formats/README.md`.
//!
//! Tests of public types are in this crate. Tests of private types are in the `formats` modules of the other crates.

mod encoding;
mod files;
mod samples;
mod tree;

pub use encoding::Encoding::{self, Json, MessagePack};
pub use files::{Host, fixture, messages};
pub use tree::first_difference;
