//! Decompresses and hashes a layer on two threads of their own, ahead of the thread that creates its files.
//!
//! The three steps take similar time. Most images have one layer that is much larger than the others, so it pays to run
//! the steps of a single layer in parallel. A fixed number of blocks circulates from the decoding thread to the hashing
//! thread, to the reader and back, which bounds the memory.

use std::{
    io::{self, Cursor, Read},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, Scope, ScopedJoinHandle},
};

use crate::{
    digest::{Algorithm, Digest, Hasher},
    limits::{UNPACK_BLOCK_BYTES, UNPACK_BLOCKS_MAX},
};

/// Reads the stream. Dropping it stops the threads.
#[derive(Debug)]
pub(super) struct Pipeline<'scope> {
    /// The block that is being read.
    block: Cursor<Vec<u8>>,
    /// The next blocks, from the hashing thread.
    hashed: Receiver<io::Result<Vec<u8>>>,
    /// Returns used blocks to the decoding thread.
    free: SyncSender<Vec<u8>>,
    hashing: ScopedJoinHandle<'scope, Digest>,
}

impl<'scope> Pipeline<'scope> {
    pub(super) fn start(
        scope: &'scope Scope<'scope, '_>,
        stream: &'scope mut (dyn Read + Send),
        algorithm: Algorithm,
    ) -> io::Result<Self> {
        let (free, to_fill) = sync_channel(UNPACK_BLOCKS_MAX);
        let (filled, to_hash) = sync_channel(UNPACK_BLOCKS_MAX);
        let (to_read, hashed) = sync_channel(UNPACK_BLOCKS_MAX);
        let thread_named = |name: &str| thread::Builder::new().name(name.into());
        thread_named("layer-decode").spawn_scoped(scope, move || fill(stream, &to_fill, &filled))?;
        let hashing = thread_named("layer-hash").spawn_scoped(scope, move || hash(algorithm, &to_hash, &to_read))?;
        Ok(Self {
            block: Cursor::default(),
            hashed,
            free,
            hashing,
        })
    }

    /// Returns the digest of the stream, which the caller has read to its end.
    pub(super) fn digest(self) -> Digest {
        self.hashing
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Read for Pipeline<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = self.block.read(buffer)?;
        // Full reads keep the writes of a large file aligned to pages.
        while count < buffer.len() {
            let Ok(next) = self.hashed.recv() else { break };
            let used = std::mem::replace(&mut self.block, Cursor::new(next?));
            // The decoding thread exits at the end of the stream, and then needs no more blocks.
            let _ = self.free.send(used.into_inner());
            count += self.block.read(&mut buffer[count..])?;
        }
        Ok(count)
    }
}

/// Sends the stream in blocks, until it ends or fails.
fn fill(stream: &mut (dyn Read + Send), free: &Receiver<Vec<u8>>, filled: &SyncSender<io::Result<Vec<u8>>>) {
    // Fill new blocks first, and then those that the reader returns. One block is not created here, because the reader
    // starts with an empty one.
    let new_blocks = std::iter::repeat_n(Vec::new(), UNPACK_BLOCKS_MAX - 1);
    for mut block in new_blocks.chain(free) {
        let outcome = read_block(stream, &mut block);
        let is_last = outcome.is_err() || block.len() < UNPACK_BLOCK_BYTES;
        if filled.send(outcome.map(|()| block)).is_err() || is_last {
            return;
        }
    }
}

/// Fills a block from the stream. The block is shorter than its full size only at the end of the stream.
fn read_block(stream: &mut dyn Read, block: &mut Vec<u8>) -> io::Result<()> {
    // Not `read_to_end`, which starts with small reads. Decompressors are faster with large ones.
    block.resize(UNPACK_BLOCK_BYTES, 0);
    let mut length = 0;
    while length < block.len() {
        match stream.read(&mut block[length..]) {
            Ok(0) => block.truncate(length),
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Passes each block on after hashing it. Returns the digest once either channel is closed.
fn hash(
    algorithm: Algorithm,
    filled: &Receiver<io::Result<Vec<u8>>>,
    hashed: &SyncSender<io::Result<Vec<u8>>>,
) -> Digest {
    let mut hasher = Hasher::new(algorithm);
    for block in filled {
        if let Ok(bytes) = &block {
            hasher.update(bytes);
        }
        if hashed.send(block).is_err() {
            break;
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING_BYTES: usize = UNPACK_BLOCKS_MAX * UNPACK_BLOCK_BYTES;

    fn read_all(mut stream: impl Read + Send) -> io::Result<(Vec<u8>, Digest)> {
        thread::scope(|scope| {
            let mut pipeline = Pipeline::start(scope, &mut stream, Algorithm::Sha256)?;
            let mut bytes = Vec::new();
            pipeline.read_to_end(&mut bytes)?;
            Ok((bytes, pipeline.digest()))
        })
    }

    #[test]
    fn a_stream_of_any_length_arrives_whole_with_its_digest() {
        let pattern: Vec<u8> = (0..251).collect();
        let bytes = pattern.repeat(RING_BYTES / 100);
        for length in [
            0,
            1,
            UNPACK_BLOCK_BYTES - 1,
            UNPACK_BLOCK_BYTES,
            RING_BYTES,
            bytes.len(),
        ] {
            let expected = &bytes[..length];
            // The first read is short.
            let (head, tail) = expected.split_at(length.min(7));
            let (actual, digest) = read_all(head.chain(tail)).unwrap();
            assert!(actual == expected, "{length}");
            assert_eq!(digest, Digest::sha256(expected), "{length}");
        }
    }

    #[test]
    fn a_read_error_is_not_taken_for_the_end() {
        for length in [0, 10, RING_BYTES as u64] {
            let directory = std::fs::File::open("/").unwrap();
            let error = read_all(io::repeat(1).take(length).chain(directory)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        }
    }

    #[test]
    fn the_threads_stay_a_bounded_distance_ahead_and_stop_with_the_reader() {
        let mut endless = io::repeat(1).take(u64::MAX);
        thread::scope(|scope| {
            let mut pipeline = Pipeline::start(scope, &mut endless, Algorithm::Sha256).unwrap();
            pipeline.read_exact(&mut [0]).unwrap();
        });
        assert!(u64::MAX - endless.limit() <= RING_BYTES as u64);
    }
}
