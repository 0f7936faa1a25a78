//! Merges several layers into one, for `docker build --squash`.
//!
//! The layers are merged into a temporary tree of hard links in the overlayfs format. That tree is then archived and
//! committed as a new layer. A path's *versions* are the files that the layers have at that path, top first.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, chown},
    path::{Path, PathBuf},
};

use super::{archive, chain::LayerChain, error::ImageError, store::ImageStore};

impl ImageStore {
    /// Returns `base` with one layer in place of all the layers that `chain` adds to it.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn squash(&self, base: &LayerChain, chain: &LayerChain) -> Result<LayerChain, ImageError> {
        if chain.len() <= base.len() + 1 {
            return Ok(chain.clone());
        }
        // The directories are listed top first, so the base's layers are at the end.
        let mut added_layers = chain.lower_dirs();
        let tree = self.temp_dir()?;
        let base_layers = added_layers.split_off(chain.len() - base.len());
        let merged = self.blocking(move |_| {
            merge(&added_layers, &base_layers, tree.path())
                .map_err(|error| ImageError::storage("merge layers in", tree.path(), error))?;
            Ok(tree)
        });
        let tree = merged.await?;
        self.commit_tar(base, move |out| archive::write_layer(tree.path(), None, out).map(drop))
            .await
    }
}

/// Merges the directories `sources`, top first, into `target`. `base_directories` are the versions of the same
/// directory in the base's layers, which decide whether a whiteout is still needed.
fn merge(sources: &[PathBuf], base_directories: &[PathBuf], target: &Path) -> io::Result<()> {
    let mut versions_by_name: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
    for source in sources {
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            versions_by_name
                .entry(entry.file_name())
                .or_default()
                .push(entry.path());
        }
    }
    for (name, versions) in versions_by_name {
        let topmost = &versions[0];
        let target = target.join(&name);
        let metadata = fs::symlink_metadata(topmost)?;
        let mut base_versions: Vec<PathBuf> = base_directories.iter().map(|directory| directory.join(&name)).collect();
        base_versions.retain(|path| fs::symlink_metadata(path).is_ok());
        if !metadata.is_dir() {
            // Leave out a whiteout that has nothing to hide, because overlayfs would show it in directory listings.
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            if !is_whiteout || !base_versions.is_empty() {
                fs::hard_link(topmost, &target)?;
            }
            continue;
        }
        fs::create_dir(&target)?;
        let visible = visible_directories(&versions)?;
        let visible_in_base = if visible.hides_lower_layers {
            Vec::new()
        } else {
            visible_directories(&base_versions)?.directories
        };
        merge(&visible.directories, &visible_in_base, &target)?;
        chown(&target, Some(metadata.uid()), Some(metadata.gid()))?;
        fs::set_permissions(&target, metadata.permissions())?;
        for attribute in xattr::list(topmost)? {
            let value = xattr::get(topmost, &attribute)?.unwrap_or_default();
            xattr::set(&target, &attribute, &value)?;
        }
        if visible.hides_lower_layers {
            xattr::set(&target, OPAQUE, b"y")?;
        }
        fs::File::open(&target)?.set_modified(metadata.modified()?)?;
    }
    Ok(())
}

/// The versions of a directory whose entries overlayfs shows.
struct VisibleDirectories {
    directories: Vec<PathBuf>,
    /// Whether a file, a whiteout or an opaque directory hides everything below these versions.
    hides_lower_layers: bool,
}

fn visible_directories(versions: &[PathBuf]) -> io::Result<VisibleDirectories> {
    let mut visible = VisibleDirectories {
        directories: Vec::new(),
        hides_lower_layers: false,
    };
    for path in versions {
        if !fs::symlink_metadata(path)?.is_dir() {
            visible.hides_lower_layers = true;
            break;
        }
        visible.directories.push(path.clone());
        if xattr::get(path, OPAQUE)?.is_some_and(|value| value == b"y") {
            visible.hides_lower_layers = true;
            break;
        }
    }
    Ok(visible)
}

const OPAQUE: &str = "trusted.overlay.opaque";
