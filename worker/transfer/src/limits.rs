//! All limits of this crate, each with its reason.

use std::time::Duration;

/// Files and directories in one tree. The sender holds two listings during a pass, and needs at most 600 bytes for each
/// entry, plus twice its path, link target and extended attributes. The receiver holds one, after the final pass.
pub(crate) const ENTRIES_MAX: usize = 2_000_000;

/// The smallest block, which is a page of PostgreSQL. Below this size, BLAKE3 cannot fill its vector registers.
pub(crate) const BLOCK_BYTES_MIN: u64 = 8 << 10;

/// The largest block, which is held in memory while it is sent.
pub(crate) const BLOCK_BYTES_MAX: u64 = 4 << 20;

/// The block size grows until a tree has at most this many blocks, whose hashes and positions take 80 MiB.
pub(crate) const BLOCKS_WANTED: u64 = 1 << 21;

/// One message without its data. The largest holds the extended attributes of a file, of up to 64 KiB each.
pub(crate) const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The buffer in front of the stream.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;

/// Threads that look for changed blocks in one file. More would be limited by memory bandwidth or the disk.
pub(crate) const HASH_THREADS_MAX: usize = 4;

/// Blocks for each of those threads, below which starting it costs more than it saves.
pub(crate) const BLOCKS_PER_THREAD_MIN: usize = 256;

/// A file that changed this recently is read again by the next pass, because a further write might leave its change
/// time as it is. Some file systems store only whole seconds.
pub(crate) const TIMESTAMP_MARGIN: Duration = Duration::from_secs(2);

/// The most files that are synced one by one. For more, one sync of the whole file system is faster, although it also
/// writes out other containers' data.
pub(crate) const FILE_SYNCS_MAX: usize = 256;

/// Live passes of one snapshot. Each adds to the journal, and they stop getting shorter under a steady load.
pub const LIVE_PASSES_MAX: usize = 3;

/// The space that snapshots and journals leave free for the containers.
pub(crate) const SPACE_MARGIN: u64 = 64 << 20;

/// How much is written between two checks of that margin.
pub(crate) const SPACE_CHECK_BYTES: u64 = 8 << 20;
