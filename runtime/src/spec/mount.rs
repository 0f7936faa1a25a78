//! A container's mounts, other than its root file system.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// An absolute path in the container. Missing directories, or the file for a file bind mount, are created.
    pub target: PathBuf,
    #[serde(flatten)]
    pub kind: MountKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum MountKind {
    /// A file or directory on the host. Volumes are also bind mounts.
    Bind(BindMount),
    Tmpfs(TmpfsMount),
    Overlay(OverlayMount),
}

/// The merged files of image layers. The layers are never modified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayMount {
    /// The unpacked layers, topmost first; at least one.
    pub lower: Vec<PathBuf>,
    /// Mounts only this file or directory. Symlinks are resolved inside the layers.
    #[serde(default)]
    pub subpath: Option<PathBuf>,
    /// Allows writes, which are held in memory and discarded when the container exits.
    #[serde(default)]
    pub writable: bool,
}

/// A bind mount of a file or directory on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindMount {
    /// An absolute path on the host, which must exist.
    pub source: PathBuf,
    #[serde(default)]
    pub read_only: bool,
    /// Leaves submounts writable even if `read_only` is set.
    #[serde(default)]
    pub writable_below: bool,
    /// Includes the source's submounts, as Docker does by default.
    #[serde(default = "yes")]
    pub recursive: bool,
    /// Whether later mounts under the source or the target appear on the other side.
    #[serde(default)]
    pub propagation: Propagation,
    #[serde(default)]
    pub flags: BindFlags,
    /// An ancestor of `source` whose content is untrusted, such as a volume. No symlink is followed below it.
    #[serde(default)]
    pub beneath: Option<PathBuf>,
    /// In a user namespace, shows the IDs on disk as the container's, as for a volume. Otherwise they are the host's.
    #[serde(default)]
    pub id_mapped: bool,
}

/// Restrictions that a bind mount has in addition to those of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BindFlags {
    pub nosuid: bool,
    pub nodev: bool,
    pub noexec: bool,
}

/// Mount propagation, with Docker's names. The mount's `recursive` flag determines whether submounts are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Propagation {
    Private,
    #[default]
    Rprivate,
    Slave,
    Rslave,
    Shared,
    Rshared,
}

/// A tmpfs mount. It is `nosuid` and `nodev` unless `options` override that.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TmpfsMount {
    /// The size in bytes; defaults to half of the host's memory.
    #[serde(default)]
    pub size: Option<u64>,
    /// The permission bits of its root directory; defaults to `0o1777`.
    #[serde(default)]
    pub mode: Option<u32>,
    /// Additional mount(8) options, such as `ro`, `noexec`, `exec`, `suid`, `dev`, `uid=`, `gid=` and `nr_inodes=`.
    #[serde(default)]
    pub options: Vec<String>,
}

impl BindMount {
    /// Creates a recursive, private bind mount. It includes the source's current submounts, but not later ones.
    pub fn new(source: impl Into<PathBuf>, read_only: bool) -> Self {
        Self {
            source: source.into(),
            read_only,
            writable_below: false,
            recursive: true,
            propagation: Propagation::Rprivate,
            flags: BindFlags::default(),
            beneath: None,
            id_mapped: false,
        }
    }
}

fn yes() -> bool {
    true
}
