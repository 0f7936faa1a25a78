//! The archives of layers in the content store, from which push and save reproduce an image.
//!
//! A pulled or loaded archive is kept byte for byte, and a layer that was made here is kept as its uncompressed tar.
//! Either is a file named by its digest. Invariants: an archive enters the store only after it was found to hold its
//! layer, and it is never replaced. A record refers to it only after a sync. All functions block.
//!
//! A diff ID is the digest of a layer's uncompressed tar. A lease protects content from garbage collection.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use serde::{Deserialize, Serialize};

use super::{
    archive::{self, Compression},
    digest::{Algorithm, Digest, Hasher},
    error::ImageError,
    files::{self, Paths},
    limits,
};

/// A layer's archive in the content store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LayerBlob {
    pub(super) digest: Digest,
    pub(super) size: u64,
    /// The archive is an uncompressed tar that did not come from a registry, so a push compresses it.
    pub(super) compress: bool,
}

/// The layers and blobs that records refer to.
#[derive(Debug, Default)]
pub(super) struct Referenced {
    /// Chain IDs.
    pub(super) layers: BTreeSet<Digest>,
    pub(super) blobs: BTreeSet<Digest>,
}

impl LayerBlob {
    /// Describes the uncompressed tar of a layer.
    pub(super) fn plain(diff_id: &Digest, size: u64) -> Self {
        Self {
            digest: diff_id.clone(),
            size,
            compress: true,
        }
    }

    pub(super) fn is_present(&self, paths: &Paths) -> bool {
        fs::metadata(paths.blob(&self.digest)).is_ok_and(|file| file.len() == self.size)
    }

    /// Adds the file at `source` to the store without syncing it. The caller holds a lease on the digest.
    pub(super) fn commit(&self, paths: &Paths, source: &Path) -> Result<(), ImageError> {
        let target = paths.blob(&self.digest);
        // A file of another size is incomplete, for example after a host crash, and must make way.
        if fs::metadata(&target).is_ok_and(|file| file.len() != self.size) {
            files::remove_file(&target)?;
        }
        // Unlike a rename, a link never puts an unsynced file in place of a synced one.
        match fs::hard_link(source, &target) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(ImageError::storage("create", target, error))
            }
            _ => Ok(()),
        }
    }

    /// Detects the compression from the content, because builders mislabel layers.
    pub(super) fn compression(&self, paths: &Paths) -> Result<Compression, ImageError> {
        let path = paths.blob(&self.digest);
        File::open(&path)
            .and_then(compression_of)
            .map_err(|error| ImageError::storage("read", path, error))
    }
}

pub(super) fn compression_of(stream: impl Read) -> io::Result<Compression> {
    let mut head = Vec::new();
    stream.take(6).read_to_end(&mut head)?;
    Ok(Compression::detect(&head))
}

/// Fails unless the archive decompresses to the layer with this diff ID.
pub(super) fn verify(archive: impl Read + Send, diff_id: &Digest) -> Result<(), ImageError> {
    let mut hashing = HashingWriter::new(io::sink(), diff_id.algorithm());
    let copied =
        archive::decoder(archive).and_then(|tar| io::copy(&mut tar.take(limits::LAYER_BYTES_MAX), &mut hashing));
    copied.map_err(|error| ImageError::malformed("layer", error.to_string()))?;
    check_diff_id(diff_id, &hashing.finish().0)
}

pub(super) fn check_diff_id(expected: &Digest, actual: &Digest) -> Result<(), ImageError> {
    if expected == actual {
        return Ok(());
    }
    let expected = expected.to_string();
    let actual = actual.to_string();
    Err(ImageError::DigestMismatch {
        what: "unpacked layer",
        expected,
        actual,
    })
}

/// A writer that hashes and counts what passes through it.
#[derive(Debug)]
pub(super) struct HashingWriter<W> {
    out: W,
    hasher: Hasher,
    length: u64,
}

impl<W> HashingWriter<W> {
    pub(super) fn new(out: W, algorithm: Algorithm) -> Self {
        Self {
            out,
            hasher: Hasher::new(algorithm),
            length: 0,
        }
    }

    /// Returns the digest and the length of what was written.
    pub(super) fn finish(&self) -> (Digest, u64) {
        (self.hasher.clone().finish(), self.length)
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        self.length += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
