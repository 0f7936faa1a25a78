//! A container's root file system. It is mounted in the container's own mount namespace, so it never appears on the
//! host and is released when the container exits.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootFs {
    pub layers: Layers,
    /// An existing host directory to mount the root on. The mount is visible only in the container's namespace.
    pub mountpoint: PathBuf,
    /// Mounts the root read-only (`--read-only`). Mounts and their mount points are still created.
    #[serde(default)]
    pub read_only: bool,
    /// For an upper directory that is worthless after a power failure. It is never synced, and overlayfs's `index`,
    /// `metacopy` and `redirect_dir` are off, so that it is self-contained. Otherwise the kernel's defaults apply.
    #[serde(default)]
    pub volatile: bool,
}

impl RootFs {
    /// Creates a writable root.
    pub fn new(layers: Layers, mountpoint: PathBuf) -> Self {
        Self {
            layers,
            mountpoint,
            read_only: false,
            volatile: false,
        }
    }
}

/// The source of a root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Layers {
    /// An overlayfs mount: read-only lower directories under a writable upper one.
    Overlay {
        /// The unpacked image layers, topmost first; at least one.
        lower: Vec<PathBuf>,
        /// The writable layer.
        upper: PathBuf,
        /// The overlayfs work directory. It must be empty and on the same file system as `upper`.
        work: PathBuf,
    },
    /// A single directory that is used and modified in place.
    Directory(PathBuf),
}
