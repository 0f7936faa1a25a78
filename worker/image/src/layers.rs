//! Paths of unpacked layers, and committing a layer to the store.
//!
//! A layer is identified by its chain ID (its own digest plus those of all lower layers), because its implicit parent
//! directories inherit their owner and mode from the lower layers. Directory names are short so that all layers of an
//! image fit in the options of one mount. `layer.json` stores the full chain ID.

use std::{
    collections::HashMap,
    fs,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use serde::{Deserialize, Serialize};
use shoal_fs::{Durability, state_file};

use super::{
    digest::Digest,
    error::ImageError,
    files::{self, Paths, TempPath},
    record::Descriptor,
};

/// `layer.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LayerFile {
    pub(super) chain_id: Digest,
    pub(super) diff_id: Digest,
    /// Total size of the layer's files in bytes.
    pub(super) size: u64,
}

/// Computes chain IDs as the OCI image specification defines them. `diff_ids` is ordered bottom layer first.
pub(super) fn chain_ids(diff_ids: &[Digest]) -> Vec<Digest> {
    let mut chain: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        chain.push(chain_id(chain.last(), diff_id));
    }
    chain
}

/// Returns the chain ID of a layer on the chain `below`.
pub(super) fn chain_id(below: Option<&Digest>, diff_id: &Digest) -> Digest {
    match below {
        None => diff_id.clone(),
        Some(below) => Digest::sha256(format!("{below} {diff_id}").as_bytes()),
    }
}

pub(super) fn directory(paths: &Paths, chain_id: &Digest) -> PathBuf {
    paths.layers().join(short_name(chain_id))
}

/// Returns the directory with the layer's content, used as an overlayfs lower directory.
pub(super) fn diff(paths: &Paths, chain_id: &Digest) -> PathBuf {
    directory(paths, chain_id).join("diff")
}

/// Reads the layer's metadata. Returns `None` if the layer is not in the store, or someone has deleted its files.
pub(super) fn find(paths: &Paths, chain_id: &Digest) -> Result<Option<LayerFile>, ImageError> {
    let files = diff(paths, chain_id);
    let has_files = files
        .try_exists()
        .map_err(|error| ImageError::storage("read", &files, error))?;
    if !has_files {
        return Ok(None);
    }
    let path = directory(paths, chain_id).join("layer.json");
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ImageError::storage("read", path, error)),
    };
    let damaged = |reason: String| ImageError::Damaged {
        path: path.clone(),
        reason,
    };
    let file: LayerFile = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    if file.chain_id != *chain_id {
        return Err(damaged(format!(
            "it describes layer {}, expected {chain_id}",
            file.chain_id
        )));
    }
    Ok(Some(file))
}

/// Fails if the layer is missing.
pub(super) fn check(paths: &Paths, chain_id: &Digest) -> Result<(), ImageError> {
    let missing = || ImageError::Damaged {
        path: directory(paths, chain_id),
        reason: "the layer is missing".into(),
    };
    find(paths, chain_id)?.map(drop).ok_or_else(missing)
}

/// Returns the descriptor of the gzip archive that the last push made from the layer's tar. Knowing it only saves work,
/// so an unreadable file is ignored.
pub(super) fn compressed(paths: &Paths, chain_id: &Digest) -> Option<Descriptor> {
    let bytes = fs::read(directory(paths, chain_id).join(COMPRESSED)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

pub(super) fn remember_compressed(paths: &Paths, chain_id: &Digest, descriptor: &Descriptor) {
    let temp = TempPath::new(paths.temp_path("layer"));
    let path = directory(paths, chain_id).join(COMPRESSED);
    let bytes = serde_json::to_vec(descriptor).unwrap_or_default();
    if let Err(error) = state_file::replace_via(temp.path(), &path, &bytes, Durability::Unsynced) {
        tracing::warn!(path = %path.display(), %error, "failed to record a pushed layer; the next push uploads it again");
    }
}

const COMPRESSED: &str = "compressed.json";

/// Per-layer locks, so that two pulls that share a layer do not both download it.
#[derive(Debug, Default)]
pub(super) struct LayerLocks {
    by_chain: Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

impl LayerLocks {
    /// Acquires the lock for creating a layer. To avoid deadlock, the holder may wait for the lock of a lower layer but
    /// never of a higher one.
    pub(super) async fn acquire(&self, chain_id: &Digest) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut by_chain = self.by_chain.lock().unwrap_or_else(PoisonError::into_inner);
            by_chain.retain(|_, lock| lock.strong_count() > 0);
            let known = by_chain.get(chain_id).and_then(Weak::upgrade);
            known.unwrap_or_else(|| {
                let lock = Arc::default();
                by_chain.insert(chain_id.clone(), Arc::downgrade(&lock));
                lock
            })
        };
        lock.lock_owned().await
    }
}

/// Moves an unpacked tree (`<temp>/diff`) to its final path. The caller holds the layer's lock and must sync before an
/// image references the layer. Unreferenced layers are removed when the store opens.
pub(super) fn commit(paths: &Paths, tree: TempPath, file: &LayerFile) -> Result<(), ImageError> {
    let metadata_path = tree.path().join("layer.json");
    let bytes = serde_json::to_vec(file).map_err(|error| ImageError::malformed("layer file", error.to_string()))?;
    fs::write(&metadata_path, bytes).map_err(|error| ImageError::storage("write", &metadata_path, error))?;
    let target = directory(paths, &file.chain_id);
    // A directory without layer.json or without files is not a layer, so nothing can be using it.
    files::discard(&target);
    tree.persist_unsynced(&target)
}

/// Returns the name of a layer's directory: the first 80 bits of its chain ID as 16 base32 characters. That is too long
/// for anyone to craft a layer with the name of a given one, and [`find`] detects a collision.
pub(super) fn short_name(chain_id: &Digest) -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let digits = u128::from_str_radix(chain_id.hex().get(..20).unwrap_or_default(), 16).unwrap_or_default();
    (0..16)
        .rev()
        .map(|position| char::from(LETTERS[((digits >> (position * 5)) & 31) as usize]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_ids_follow_the_specification() {
        let a = Digest::sha256(b"a");
        let b = Digest::sha256(b"b");
        let chain = chain_ids(&[a.clone(), b.clone()]);
        assert_eq!(chain, [a.clone(), Digest::sha256(format!("{a} {b}").as_bytes())]);
    }

    #[test]
    fn short_names_are_short_and_differ() {
        let names: std::collections::BTreeSet<_> = (0..1000u32)
            .map(|n| short_name(&Digest::sha256(&n.to_le_bytes())))
            .collect();
        assert_eq!(names.len(), 1000);
        assert!(names.iter().all(|name| name.len() == 16));
    }
}
