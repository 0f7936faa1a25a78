//! Volumes of the local driver: folders `<data-root>/volumes/<name>/_data` that outlive containers.
//!
//! Makes, fills from an image, lists and removes them, and mounts on their folder what their options name. Leaves mounting
//! in containers to the runtime and what is in them to their users.
//! Invariants: a volume is filled once, while it is empty, and before any container sees it; no name leads out of the
//! folder; nothing here waits for a server but the threads that mount and unmount.

mod copy;
mod error;
mod file_system;
mod limits;
mod mounts;
mod options;
mod store;

pub use error::VolumeError;
pub use mounts::MountWish;
pub use options::DriverOptions;
pub use store::{Content, Wanted};
pub use store::{Volume, Volumes};

#[cfg(test)]
mod formats;
