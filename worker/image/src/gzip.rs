//! Streams a stored blob for upload, and compresses it on all cores if asked to.
//!
//! Each block becomes one gzip member. RFC 1952 allows a file to have several, and the readers of Docker, containerd and
//! Podman accept them. The output depends only on the input, not on the number of cores.

use std::{
    fs::File,
    io::{self, Write as _},
    num::NonZero,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{Stream, StreamExt as _, stream};
use shoal_spawn::spawn_blocking;

use super::limits::{UPLOAD_BLOCK_BYTES, UPLOAD_BLOCKS_MAX};

/// Returns the blocks of a file of `size` bytes in order, each with the number of the file's bytes up to its end. Only a
/// bounded number of blocks is read ahead.
pub(super) fn blocks(path: PathBuf, size: u64, compress: bool) -> impl Stream<Item = io::Result<(Bytes, u64)>> + Send {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let read_ahead = if compress {
        (cores + 2).min(UPLOAD_BLOCKS_MAX)
    } else {
        2
    };
    let path = Arc::new(path);
    // An empty file still has one block, so that its compressed form is valid gzip.
    let block_count = size.div_ceil(UPLOAD_BLOCK_BYTES).max(1);
    let jobs = stream::iter(0..block_count).map(move |index| {
        let path = Arc::clone(&path);
        spawn_blocking(move || {
            let start = index * UPLOAD_BLOCK_BYTES;
            let end = size.min(start + UPLOAD_BLOCK_BYTES);
            let mut block = vec![0; (end - start) as usize];
            File::open(&*path)?.read_exact_at(&mut block, start)?;
            if compress {
                block = member(&block)?;
            }
            Ok((Bytes::from(block), end))
        })
    });
    jobs.buffered(read_ahead)
        .map(|joined| joined.unwrap_or_else(|error| Err(io::Error::other(error))))
}

/// Encodes a block as one gzip member. Deflate is slowest on data that is already compressed, so if a sample of the
/// block does not shrink, the block is stored without compression.
fn member(block: &[u8]) -> io::Result<Vec<u8>> {
    let sample: Vec<&[u8]> = block.chunks(SAMPLE_BYTES).step_by(SAMPLE_STEP).collect();
    let sample = sample.concat();
    let is_incompressible = sample.len() > SAMPLE_BYTES && gzip(&sample, LEVEL)?.len() >= sample.len();
    gzip(block, if is_incompressible { Compression::none() } else { LEVEL })
}

fn gzip(bytes: &[u8], level: Compression) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() + 1024), level);
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Trades a little size for speed. Docker uses level 6.
const LEVEL: Compression = Compression::new(3);
/// One in every `SAMPLE_STEP` pieces of `SAMPLE_BYTES` is compressed on trial.
const SAMPLE_BYTES: usize = 1024;
const SAMPLE_STEP: usize = 32;

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use futures_util::TryStreamExt as _;
    use rand::Rng as _;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn any_content_compresses_reproducibly_to_valid_gzip() {
        let mut noise = vec![0; 700_000];
        rand::rng().fill_bytes(&mut noise);
        let mixed = [b"text ".repeat(300_000), noise].concat();
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("tar");
        for content in [mixed, b"short".to_vec(), Vec::new()] {
            std::fs::write(&path, &content).unwrap();
            let read = async |compress| {
                let stream = blocks(path.clone(), content.len() as u64, compress);
                stream.map_ok(|(bytes, _)| bytes.to_vec()).try_concat().await.unwrap()
            };
            let compressed = read(true).await;
            let mut plain = Vec::new();
            flate2::read::MultiGzDecoder::new(compressed.as_slice())
                .read_to_end(&mut plain)
                .unwrap();
            assert!(plain == content && read(false).await == content && read(true).await == compressed);
            assert!(compressed.len() < 800_000, "{}", compressed.len());
        }
    }
}
