//! The extra lower directory of a `RUN` step, which holds the mount points that the step's layers lack.
//!
//! Without it, the runtime would create the mount points in the upper directory, and they would end up in the step's
//! layer. They are created through an overlay mount of the layers, so that symlinks are followed and parent directories
//! keep their owners and modes. That mount is slow with many layers, so later steps reuse the directory until a new
//! layer touches one of its paths.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_image::archive::{Entry, EntryKind, ExtractOptions, Extractor};

use super::workspace::Workspace;
use crate::error::BuildError;
use crate::paths::rooted;

/// An absolute path in the container, and whether it is a directory.
type Target = (String, bool);

/// What every container mounts.
const STANDARD_TARGETS: [(&str, bool); 6] = [
    ("/proc", true),
    ("/dev", true),
    ("/sys", true),
    ("/etc/hosts", false),
    ("/etc/hostname", false),
    ("/etc/resolv.conf", false),
];

pub(super) struct MountPoints {
    directory: PathBuf,
    /// The layers below the directory, top first.
    layers: Vec<PathBuf>,
    targets: Vec<Target>,
    /// A target passes through a symlink, so it depends on other paths than its own.
    follows_symlinks: bool,
    _workspace: Arc<Workspace>,
}

impl MountPoints {
    /// Returns the standard mount points and those of `targets` on `layers`. Reuses `previous` if it is still valid,
    /// and otherwise creates them in `workspace`. Blocks.
    pub(super) fn prepare(
        previous: Option<Self>,
        workspace: Arc<Workspace>,
        layers: Vec<PathBuf>,
        mut targets: Vec<Target>,
    ) -> Result<Self, BuildError> {
        let standard = STANDARD_TARGETS.map(|(path, is_directory)| (path.to_owned(), is_directory));
        targets.splice(..0, standard);
        if let Some(previous) =
            previous.filter(|previous| previous.targets == targets && previous.is_valid_for(&layers))
        {
            return Ok(Self { layers, ..previous });
        }
        let (root, directory) = workspace.mount(&layers, "mount-points")?;
        let mut follows_symlinks = false;
        for (target, is_directory) in &targets {
            let path = root
                .resolve(Path::new(target))
                .map_err(BuildError::io(format!("resolve {target}")))?;
            let path = path.as_os_str().as_bytes();
            follows_symlinks |= rooted(path) != Path::new(target);
            let is_missing = root
                .lstat(&rooted(path))
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            if is_missing {
                let kind = if *is_directory {
                    EntryKind::Directory
                } else {
                    EntryKind::File
                };
                let entry = Entry::new(kind, path);
                Extractor::new(&root, Path::new("/"), ExtractOptions::default()).add(&entry, io::empty())?;
            }
        }
        Ok(Self {
            directory,
            layers,
            targets,
            follows_symlinks,
            _workspace: workspace,
        })
    }

    /// Returns all lower directories of the step, top first.
    pub(super) fn lower_dirs(&self) -> Vec<PathBuf> {
        [&self.directory].into_iter().chain(&self.layers).cloned().collect()
    }

    /// Returns whether the mount points can be reused on `layers`. That requires the layers for which they were
    /// created, plus only new ones that do not touch the top-level directory of any target, such as `etc` for
    /// `/etc/hosts`.
    fn is_valid_for(&self, layers: &[PathBuf]) -> bool {
        let Some(added) = layers.strip_suffix(self.layers.as_slice()) else {
            return false;
        };
        let is_untouched = |(target, _): &Target| {
            let top_directory = target.split('/').nth(1).unwrap_or_default();
            let mut entries = added.iter().map(|layer| layer.join(top_directory).symlink_metadata());
            entries.all(|entry| entry.is_err_and(|error| error.kind() == io::ErrorKind::NotFound))
        };
        !self.follows_symlinks && self.targets.iter().all(is_untouched)
    }
}
