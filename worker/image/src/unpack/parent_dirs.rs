//! Metadata for implicit parent directories, such as `usr` and `usr/bin` in a layer that has only an entry for
//! `usr/bin/tool`.
//!
//! overlayfs shows the owner and mode of the topmost directory, so default values would override the lower layers
//! (`/tmp` would lose its sticky bit). Implicit directories therefore copy their metadata from the nearest lower layer
//! that has them.

use std::path::{Path, PathBuf};

use rustix::{
    fs::{Mode, Timespec, Timestamps, XattrFlags},
    io::Errno,
};

use super::{
    apply::{ignore_unsupported_xattr, is_allowed_xattr},
    safe_path::DirFd,
};
use crate::error::ImageError;

/// Copies metadata to the implicit directories under `target` from the layers in `below`, which are ordered top first.
pub(crate) fn inherit_metadata(
    target: &Path,
    implicit_directories: &[Vec<Vec<u8>>],
    below: &[PathBuf],
) -> Result<(), ImageError> {
    let failed = |error: std::io::Error| ImageError::storage("set directory metadata in", target, error);
    let root = DirFd::root(target).map_err(failed)?;
    let layers = below.iter().map(|path| DirFd::root(path)).collect::<Result<Vec<_>, _>>().map_err(failed)?;
    for parts in implicit_directories {
        let inherit_one = || -> Result<(), Errno> {
            let ours = root.open(parts)?;
            for layer in &layers {
                match search(layer, parts)? {
                    Search::Found(theirs) => return copy_metadata(&theirs, &ours),
                    Search::Hidden => return Ok(()),
                    Search::Absent => {}
                }
            }
            Ok(())
        };
        inherit_one().map_err(|error| failed(error.into()))?;
    }
    Ok(())
}

enum Search {
    Found(DirFd),
    /// Not in this layer, and this layer hides the path in lower ones.
    Hidden,
    Absent,
}

fn search(layer: &DirFd, parts: &[Vec<u8>]) -> Result<Search, Errno> {
    let mut directory = layer.open(&[])?;
    for part in parts {
        match directory.open(std::slice::from_ref(part)) {
            Ok(next) => directory = next,
            Err(Errno::NOENT) if !directory.is_opaque() => return Ok(Search::Absent),
            // A whiteout, file or symlink is in the directory's place.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(Search::Hidden),
            Err(error) => return Err(error),
        }
    }
    Ok(Search::Found(directory))
}

fn copy_metadata(from: &DirFd, to: &DirFd) -> Result<(), Errno> {
    let stat = rustix::fs::fstat(from)?;
    rustix::fs::fchown(to, Some(rustix::fs::Uid::from_raw(stat.st_uid)), Some(rustix::fs::Gid::from_raw(stat.st_gid)))?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    for key in attribute_names(from)? {
        if is_allowed_xattr(&key) {
            let value = attribute(from, &key)?;
            ignore_unsupported_xattr(rustix::fs::fsetxattr(to, key.as_slice(), &value, XattrFlags::empty()), &key)?;
        }
    }
    let time = Timespec { tv_sec: stat.st_mtime, tv_nsec: stat.st_mtime_nsec.try_into().unwrap_or(0) };
    rustix::fs::futimens(to, &Timestamps { last_access: time, last_modification: time })
}

fn attribute_names(directory: &DirFd) -> Result<Vec<Vec<u8>>, Errno> {
    let mut list = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::flistxattr(directory, &mut list[..]) {
        Ok(length) => list.truncate(length),
        Err(Errno::OPNOTSUPP) => list.clear(),
        Err(error) => return Err(error),
    }
    Ok(list.split(|&b| b == 0).filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect())
}

fn attribute(directory: &DirFd, key: &[u8]) -> Result<Vec<u8>, Errno> {
    let mut value = vec![0; XATTR_BYTES_MAX];
    let length = rustix::fs::fgetxattr(directory, key, &mut value[..])?;
    value.truncate(length);
    Ok(value)
}

/// The kernel's size limit for an xattr name list and for one value.
const XATTR_BYTES_MAX: usize = 64 << 10;
