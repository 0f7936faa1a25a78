//! File system helpers shared by the crates that do I/O: atomic file replacement, lookups that cannot leave a
//! directory, removal of trees, disk usage, the mount table, detached overlay mounts and error formatting.
//!
//! This crate depends on no other Shoal crate. The cores and `shoal-proto` do no I/O and must not use it.

mod atomic;
mod confined;
mod directory;
pub mod disk;
mod error;
pub mod mount_table;
pub mod namespace;
pub mod overlay;
mod remove;
pub mod state_file;

pub use atomic::{AtomicFile, Durability, write_atomic};
pub use confined::Confinement;
pub use directory::{descriptor_path, finish_removal, remove_directory, rename_aside, sync_directory, sync_parent};
pub use error::chain;
pub use remove::remove_tree;
