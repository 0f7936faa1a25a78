//! Parsers for the small text formats that the CLI, the daemon and the cores all accept.
//!
//! This crate does no I/O and depends on no other Shoal crate. Callers apply their own range limits.

#![forbid(unsafe_code)]

pub mod dockerignore;
pub mod duration;
pub mod host_access;
pub mod json_keys;
pub mod reference;
pub mod size;
pub mod wildcard;
