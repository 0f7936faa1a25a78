//! Sets the metadata of implicit parent directories, such as `usr` and `usr/bin` in a layer that has only an entry for
//! `usr/bin/tool`.
//!
//! overlayfs shows the owner and mode of the topmost directory, so default values would override the lower layers
//! (`/tmp` would lose its sticky bit). Implicit directories therefore copy their metadata from the nearest lower layer
//! that has them.

use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::{
    archive::{
        create::{set_metadata, times},
        directory::DirFd,
        walk::describe,
    },
    error::ImageError,
};

/// Copies metadata to the implicit directories under `target` from the layers in `below`, which are ordered top first.
pub(crate) fn inherit_metadata(
    target: &Path,
    implicit_directories: &[Vec<Vec<u8>>],
    below: &[PathBuf],
) -> Result<(), ImageError> {
    let failed = |error: std::io::Error| ImageError::storage("set directory metadata in", target, error);
    let root = DirFd::root(target).map_err(failed)?;
    let layers = below
        .iter()
        .map(|path| DirFd::root(path))
        .collect::<Result<Vec<_>, _>>()
        .map_err(failed)?;
    for parts in implicit_directories {
        inherit_one(&root, parts, &layers).map_err(|error| failed(error.into()))?;
    }
    Ok(())
}

/// Copies one directory's metadata from the nearest of `lower_layers` that has it, unless a layer above that hides it.
fn inherit_one(root: &DirFd, parts: &[Vec<u8>], lower_layers: &[DirFd]) -> Result<(), Errno> {
    let implicit = root.open(parts)?;
    for layer in lower_layers {
        match search(layer, parts)? {
            Search::Found(original) => return copy_metadata(&original, &implicit),
            Search::Hidden => return Ok(()),
            Search::Absent => {}
        }
    }
    Ok(())
}

/// The result of looking for a directory in one lower layer.
enum Search {
    Found(DirFd),
    /// Not in this layer, and this layer hides the path in lower ones.
    Hidden,
    /// Not in this layer, but a lower one may have it.
    Absent,
}

fn search(layer: &DirFd, parts: &[Vec<u8>]) -> Result<Search, Errno> {
    let mut directory = layer.open(&[])?;
    for part in parts {
        match directory.open(std::slice::from_ref(part)) {
            Ok(next) => directory = next,
            Err(Errno::NOENT) if !directory.is_opaque() => return Ok(Search::Absent),
            // The parent is opaque, or a whiteout, file or symlink is in the directory's place.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(Search::Hidden),
            Err(error) => return Err(error),
        }
    }
    Ok(Search::Found(directory))
}

fn copy_metadata(from: &DirFd, to: &DirFd) -> Result<(), Errno> {
    let entry = describe(from, &rustix::fs::fstat(from)?, Vec::new())?;
    set_metadata(to, &entry)?;
    rustix::fs::futimens(to, &times(entry.mtime))
}
