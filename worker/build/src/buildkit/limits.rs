//! The bounds of the gRPC services, and the reason for each.

use std::time::Duration;

/// How long a call waits for the build or session that it names. Clients open them concurrently.
pub(super) const RENDEZVOUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum builds that are being set up, and maximum sessions. `buildx bake` opens one of each per target.
pub(super) const RENDEZVOUS_ENTRIES_MAX: usize = 1024;
/// Maximum concurrent calls on one connection. Each build has up to three.
pub(super) const STREAMS_MAX: u32 = 4096;

/// Maximum unread bytes of one call to a session.
pub(super) const SESSION_STREAM_WINDOW: u32 = 1 << 20;
/// The HTTP/2 window of a session's connection. It is very large because h2 closes a connection when the overhead of
/// its unread small frames exceeds half of the window, and a file listing has one small frame per entry. Memory use is
/// bounded by [`SESSION_STREAM_WINDOW`] instead.
pub(super) const SESSION_CONNECTION_WINDOW: u32 = 1 << 30;
/// Size of the chunks in which files are sent. Go's gRPC refuses messages over 4 MiB.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// Messages queued between a build and its client. A slow client slows the build down.
pub(super) const QUEUE_LENGTH: usize = 64;
/// Maximum packets that are written to disk in one blocking call. Clients send 32 KiB in each.
pub(super) const PACKET_BATCH_MAX: usize = 256;
/// Time between reports of a transfer's progress. buildx redraws its display about as often.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum size of a context's listing, which is held in memory. It allows about a million entries.
pub(super) const LISTING_BYTES_MAX: usize = 256 << 20;
/// What an entry of a listing takes in memory, apart from its names and extended attributes.
pub(super) const LISTING_ENTRY_BYTES: usize = 200;
/// Maximum size of a `.dockerignore` file. Its patterns travel in headers, which clients limit to 1 MiB.
pub(super) const DOCKERIGNORE_BYTES_MAX: u64 = 256 << 10;

/// Maximum mirrors, which keep the files of a context for the next build. The least recently used one is replaced.
pub(super) const MIRRORS_MAX: usize = 32;
/// Files that a mirror remembers, at 56 bytes of memory each. Any others are transferred for every build.
pub(super) const MIRROR_FILES_MAX: usize = 200_000;
