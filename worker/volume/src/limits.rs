//! Limits of the volume store, with the reason for each value.

use std::time::Duration;

/// Maximum directory depth when copying image content into a volume. The kernel's path limit is reached first.
pub(crate) const COPY_DEPTH_MAX: usize = 256;
/// Timeout for mounting a volume and, if it is empty, populating it. It covers a file server restart. A slower mount
/// continues in the background, and the next attempt reuses it.
pub(crate) const VOLUME_MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for creating or mounting a plugin's volume, as in Docker. Attaching a cloud disk takes tens of seconds.
pub(crate) const PLUGIN_ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for unmounting or removing a plugin's volume, as in Docker.
pub(crate) const PLUGIN_DETACH_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for inspecting a plugin's volume. The plugin may ask a remote service, and a person waits for the answer.
pub(crate) const PLUGIN_INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for asking the plugins about a name that this host does not know, as in Docker.
pub(crate) const PLUGIN_SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an operation waits for a plugin that it can do without: listing volumes and removing a container.
pub(crate) const PLUGIN_SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before an unmount is sent again to a plugin that did not answer. Another host may be waiting for the volume.
pub(crate) const PLUGIN_UNMOUNT_RETRY: Duration = Duration::from_secs(2);
/// The longest name of a plugin's volume, in bytes. Some plugins take their options in the name.
pub(crate) const PLUGIN_VOLUME_NAME_MAX: usize = 1024;
/// How long the file system of a killed container may take to answer statfs(2) before it counts as hung. With the wait
/// that precedes it, this must be shorter than the engine's wait for the exit.
pub(crate) const STATFS_TIMEOUT: Duration = Duration::from_secs(4);
/// The most paths that one request describes or edits. It equals the limit on a project's files when they are sent as
/// an image.
pub(crate) const FILES_MAX: usize = shoal_syntax::project_files::ENTRIES_MAX;
/// The longest path in a volume, and the longest target of a symlink, that the kernel accepts.
pub(crate) const PATH_BYTES_MAX: usize = 4095;
/// The longest name that file systems accept.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Bytes of a file that are hashed or written at a time.
pub(crate) const FILE_CHUNK_BYTES: usize = 256 << 10;
/// How long one request may spend hashing files, whose sizes a service chooses. A manager waits five minutes for a node.
pub(crate) const READ_FILES_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a request waits for another that edits the same volume. That covers the upload of a large project.
pub(crate) const EDIT_TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// The files or directories that an edit syncs one by one. Beyond that it syncs the file system, which takes one call but
/// also waits for what every container has written.
pub(crate) const SEPARATE_SYNCS_MAX: usize = 32;
