//! Requests and responses of the endpoints that read and edit the files in a stack's volume, and that find host paths.
//!
//! A path in a volume is relative to its root, and has no `.` or `..`. The empty path is the root. No symlink is followed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::json::unset;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    #[default]
    File,
    Directory,
    Symlink,
    /// A socket, a pipe or a device.
    Other,
}

/// What a path holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileState {
    pub kind: FileKind,
    /// For a file, its SHA-256 in hexadecimal. For a symlink, its target. Otherwise empty.
    #[serde(skip_serializing_if = "unset")]
    pub content: String,
    /// Zero unless it is a file.
    #[serde(skip_serializing_if = "unset")]
    pub size: u64,
    /// The permission bits, with the setuid, setgid and sticky bits.
    pub mode: u32,
    #[serde(rename = "UID", skip_serializing_if = "unset")]
    pub uid: u32,
    #[serde(rename = "GID", skip_serializing_if = "unset")]
    pub gid: u32,
    /// The modification time, in seconds since 1970.
    pub modified: i64,
}

impl FileState {
    /// Compares the kind and the content, but not the mode, the owner or the time.
    #[must_use]
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.kind == other.kind && self.content == other.content
    }
}

/// The body of `POST /shoal/stacks/{name}/volumes/{volume}/stat`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileStatRequest {
    pub paths: Vec<String>,
    /// Also describes everything below the paths. A name that is not UTF-8 is an error.
    pub recursive: bool,
}

/// The state of the requested paths in a volume, with the times that show whether its data was replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileStatResponse {
    /// When the volume was created.
    pub created_at: Timestamp,
    /// When a restore or a failover last replaced its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered_at: Option<Timestamp>,
    /// By path. A path that does not exist, or that is below something other than a directory, has no entry.
    pub files: BTreeMap<String, FileState>,
}

/// The first line of the body of `PUT /shoal/stacks/{name}/volumes/{volume}/files`. The contents of the new files follow
/// it, in the order of the edits and without separators.
///
/// The node receives all contents, and checks their digests and every edit's `old`, before it changes anything. If an
/// `old` differs, it responds with 409 and names the path. It then applies the edits in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileEdits {
    pub edits: Vec<FileEdit>,
}

/// Creates, replaces or deletes one path. Missing directories above it are created with the mode 0755.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileEdit {
    pub path: String,
    /// The kind and the content that the path must have before the first edit. `None` means that it must not exist.
    pub old: Option<FileState>,
    /// `None` deletes the path, but leaves a directory that is not empty. Only an empty directory can be replaced by
    /// another kind. A directory that replaces a directory changes only its mode and owner.
    pub new: Option<FileState>,
    /// Overwrites the file instead of renaming another over it, so that a container that mounts this file sees the edit.
    #[serde(skip_serializing_if = "unset")]
    pub in_place: bool,
}

/// An entry of `GET /shoal/stacks/{name}/host-paths`: which of the paths one node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeHostPaths {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    /// Why the node has not answered.
    #[serde(skip_serializing_if = "unset")]
    pub error: String,
    /// The requested paths that exist on the node. Symlinks are followed, as a bind mount does.
    pub paths: BTreeMap<String, HostPath>,
}

/// What a node reports about a path on its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostPath {
    /// It is a directory without entries other than `lost+found`.
    pub is_empty: bool,
    /// The path's inode number and birth time. Nodes that see the same directory on a shared file system report the
    /// same value.
    pub identity: String,
}
