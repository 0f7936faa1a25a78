//! Volumes, which outlive containers. A local one is a directory at `<data-root>/volumes/<name>/_data`. The `plugin_`
//! modules handle those that plugins provide.
//!
//! Creates, lists and removes volumes, populates them from images, and mounts the filesystems that their options
//! specify. `files` reads and edits a volume's files for a client. The runtime mounts volumes into containers.
//!
//! Invariants: a volume is populated once, while it is empty and before any container sees it. No volume name escapes
//! the volumes directory. Only the mount and unmount threads ever wait for a remote server.

mod copy;
mod error;
mod file_system;
mod files;
mod first_data;
mod host_directories;
mod hung_mounts;
mod identity;
mod limits;
mod mounts;
mod moves;
mod options;
mod plugin_mounts;
mod plugin_records;
mod plugin_volumes;
mod removal;
mod replacement;
mod report;
mod store;

pub use error::VolumeError;
pub use files::{Depth, FileEdit, FileKind, FileState, FilesError, VolumeFiles};
pub use first_data::FirstData;
pub use mounts::MountSpec;
pub use moves::{VolumeDefinition, VolumeLock};
pub use options::DriverOptions;
pub use plugin_records::PluginVolume;
pub use plugin_volumes::PluginVolumeView;
pub use replacement::is_kept_copy;
pub use store::{ANONYMOUS_LABEL, ImageContent, VolumeRequest, subpath};
pub use store::{Volume, Volumes};

#[cfg(test)]
mod formats;
