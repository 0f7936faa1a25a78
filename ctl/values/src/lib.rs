//! Docker's syntax for the values that flags and Compose files have in common, such as durations, sizes and published
//! ports. Each module parses one kind of value. The crate does no I/O.

pub mod capability;
pub mod constraints;
pub mod csv;
pub mod duration;
pub mod enum_value;
pub mod host_access;
pub mod host_entry;
pub mod publish;
pub mod quantity;
pub mod refusal;
pub mod shell_split;
pub mod ulimit;
