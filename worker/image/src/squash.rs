//! Merges several layers into one, for `docker build --squash`.
//!
//! The layers are merged into a temporary tree of hard links in the overlayfs format, which is then committed by copy.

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
        let mut added = chain.lower_dirs();
        let tree = self.temp_dir()?;
        let below = added.split_off(chain.len() - base.len());
        let merged = self.blocking(move |_| {
            merge(&added, &below, tree.path())
                .map_err(|error| ImageError::storage("merge layers in", tree.path(), error))?;
            Ok(tree)
        });
        let tree = merged.await?;
        self.commit_tar(base, move |out| archive::write_layer(tree.path(), None, out).map(drop))
            .await
    }
}

/// Merges the directories `sources`, top first, into `target`. `below` are the same directory in the base's layers.
fn merge(sources: &[PathBuf], below: &[PathBuf], target: &Path) -> io::Result<()> {
    let mut versions: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
    for source in sources {
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            versions.entry(entry.file_name()).or_default().push(entry.path());
        }
    }
    for (name, versions) in versions {
        let top = &versions[0];
        let target = target.join(&name);
        let metadata = fs::symlink_metadata(top)?;
        let mut below: Vec<PathBuf> = below.iter().map(|directory| directory.join(&name)).collect();
        below.retain(|path| fs::symlink_metadata(path).is_ok());
        if !metadata.is_dir() {
            // overlayfs would list a whiteout that has nothing to hide.
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            if !is_whiteout || !below.is_empty() {
                fs::hard_link(top, &target)?;
            }
            continue;
        }
        fs::create_dir(&target)?;
        let (sources, is_opaque) = visible_directories(&versions)?;
        merge(
            &sources,
            &if is_opaque {
                Vec::new()
            } else {
                visible_directories(&below)?.0
            },
            &target,
        )?;
        chown(&target, Some(metadata.uid()), Some(metadata.gid()))?;
        fs::set_permissions(&target, metadata.permissions())?;
        for name in xattr::list(top)? {
            xattr::set(&target, &name, &xattr::get(top, &name)?.unwrap_or_default())?;
        }
        if is_opaque {
            xattr::set(&target, OPAQUE, b"y")?;
        }
        fs::File::open(&target)?.set_modified(metadata.modified()?)?;
    }
    Ok(())
}

/// Returns the versions of a directory that show through from the top, and whether they hide all lower layers.
fn visible_directories(versions: &[PathBuf]) -> io::Result<(Vec<PathBuf>, bool)> {
    let mut visible = Vec::new();
    for path in versions {
        if !fs::symlink_metadata(path)?.is_dir() {
            return Ok((visible, true));
        }
        visible.push(path.clone());
        if xattr::get(path, OPAQUE)?.is_some_and(|value| value == b"y") {
            return Ok((visible, true));
        }
    }
    Ok((visible, false))
}

const OPAQUE: &str = "trusted.overlay.opaque";
