//! The format version: one number that covers everything a node stores or sends to another node.
//!
//! docs/upgrading.md lists the versions and what each one added.

/// The newest format version that this build reads and writes. It reads every earlier version too.
pub const FORMAT_VERSION: u32 = 2;
