//! The local volume driver. Volumes are directories at `<data-root>/volumes/<name>/_data` that outlive containers.
//!
//! Creates, lists and removes volumes, populates them from images, and mounts the filesystems that their options
//! specify. The runtime mounts volumes into containers.
//!
//! Invariants: a volume is populated once, while it is empty and before any container sees it. No volume name escapes
//! the volumes directory. Only the mount and unmount threads ever wait for a remote server.

mod copy;
mod error;
mod file_system;
mod limits;
mod mounts;
mod options;
mod store;

pub use error::VolumeError;
pub use mounts::MountSpec;
pub use options::DriverOptions;
pub use store::{ImageContent, VolumeRequest};
pub use store::{Volume, Volumes};

#[cfg(test)]
mod formats;
