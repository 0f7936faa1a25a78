//! Limits of the image store and the registry client, each with its reason.

use std::time::Duration;

use shoal_backoff::Backoff;

/// Maximum size of a manifest or index. The distribution specification allows registries a 4 MiB limit.
pub(super) const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of an image configuration. It is held in memory, and real ones are a few KiB.
pub(super) const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// Maximum size of a token or error response, which is held in memory.
pub(super) const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// Maximum layers per image. overlayfs supports at most 500 lower directories.
pub(super) const LAYERS_MAX: usize = 500;
/// Maximum entries in an image index.
pub(super) const INDEX_ENTRIES_MAX: usize = 1000;
/// Maximum indexes above a manifest. Real images have at most two.
pub(super) const INDEX_DEPTH_MAX: usize = 4;
/// Maximum additional manifests and indexes that are kept for one image. An image gains an index whenever another
/// platform of its tag is rebuilt.
pub(super) const OTHER_MANIFESTS_MAX: usize = 64;
/// Maximum size of a message of an image transfer between hosts. A list of 500 layers has about 100 KiB.
pub(super) const PEER_MESSAGE_BYTES_MAX: u32 = 256 << 10;
/// Maximum wait for a reply or a block from another host. It is shorter than for a registry, because others may have the image.
pub(super) const PEER_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the sender of an image waits for the next request. The receiver unpacks and syncs layers meanwhile.
pub(super) const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(1800);
/// Layers that one pull or push transfers concurrently. Docker's default for pulls is also 3.
pub(super) const CONCURRENT_LAYERS_MAX: usize = 3;
/// Layers that one pull unpacks concurrently, while further ones download. That is enough to keep a fast disk busy.
pub(super) const CONCURRENT_UNPACKS_MAX: usize = 4;
/// Bytes of a layer that one of its threads hands to the next. It fits in a core's cache, and makes wake-ups rare.
pub(super) const UNPACK_BLOCK_BYTES: usize = 256 << 10;
/// Blocks of one layer in memory. They let decompression continue while a run of small files is created.
pub(super) const UNPACK_BLOCKS_MAX: usize = 8;
/// Smallest file of a layer that is written to disk at once. The final sync merges smaller ones into fewer requests.
pub(super) const WRITEBACK_FILE_BYTES_MIN: u64 = 64 << 10;
/// Bytes of a large file that are unpacked between two starts of writeback. It is enough for sequential writes.
pub(super) const WRITEBACK_STEP_BYTES: usize = 8 << 20;
/// A layer with at least this many entries is synced while other layers are still being fetched. A smaller layer adds
/// little to the final sync.
pub(super) const EARLY_SYNC_ENTRIES_MIN: u64 = 1000;
/// Maximum concurrent pulls. More would only compete for the same network and disk.
pub(super) const CONCURRENT_PULLS_MAX: usize = 8;

/// Maximum entries per layer. The largest real images have a few hundred thousand files.
pub(super) const LAYER_ENTRIES_MAX: u64 = 4_000_000;
/// Maximum unpacked size of a layer. It exceeds any real layer but stops decompression bombs.
pub(super) const LAYER_BYTES_MAX: u64 = 256 << 30;
/// Maximum compressed size of a layer.
pub(super) const BLOB_BYTES_MAX: u64 = 256 << 30;
/// Maximum size of a tar extended header, which is held in memory. Each extended attribute is at most 64 KiB.
pub(super) const TAR_EXTENSION_BYTES_MAX: u64 = 1 << 20;
/// Maximum components in a path. It exceeds any real tree but stops deep nesting from exhausting the unpacker.
pub(super) const PATH_DEPTH_MAX: usize = 512;
/// Maximum memory of an xz decoder, in KiB. `xz -9` needs 65 MiB, and zstd's limit is also 128 MiB.
pub(super) const XZ_MEMORY_KIB_MAX: u32 = 128 << 10;
/// Maximum symbolic links in the path of a layer entry, as in Linux.
pub(super) const SYMLINKS_MAX: usize = 40;
/// Maximum entries in an archive passed to `load`.
pub(super) const ARCHIVE_ENTRIES_MAX: usize = 100_000;

/// Kept short so that an unreachable registry does not delay a task for minutes.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for response headers or for the next bytes of a body.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum attempts for a request that fails with transient errors.
pub(super) const ATTEMPTS_MAX: u32 = 5;
/// Maximum attempts for a request once a pull or push has begun. The delays add up to about a minute, in which a
/// registry can restart.
pub(super) const TRANSFER_ATTEMPTS_MAX: u32 = 17;
/// With `--max-download-attempts`, the delay grows by this much with each attempt, as in dockerd.
pub(super) const CONFIGURED_BACKOFF_STEP: Duration = Duration::from_secs(5);
/// Maximum wait for the headers of a blob. A pull-through cache may download all of it first.
pub(super) const BLOB_HEADERS_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum attempts to connect to a registry. It is low because a local image may be used instead.
pub(super) const CONNECT_ATTEMPTS_MAX: u32 = 2;
/// Maximum downloads of corrupt content. A retry fixes corruption in transit but not in the registry.
pub(super) const CORRUPT_ATTEMPTS_MAX: u32 = 2;
/// The delays between attempts, before jitter.
pub(super) const REQUEST_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(5),
};
/// Maximum delay between attempts that a registry's Retry-After header can cause.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Pause after a registry's first 429 response. It is short because some registries limit requests per second, and it
/// grows fourfold with each further one.
pub(super) const RATE_LIMIT_PAUSE_FIRST: Duration = Duration::from_secs(1);
/// Maximum pause after a 429 response, so that pulls resume soon after the limit is lifted.
pub(super) const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Longest pause that a pull waits for. During a longer one it fails at once, so that a local image can be used.
pub(super) const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// References whose last lookup is remembered. Beyond that, a lookup downloads the manifest again.
pub(super) const LOOKUPS_MAX: usize = 1000;
/// Maximum size of a remembered lookup. It holds about 100 platforms, and real images have fewer than 30.
pub(super) const LOOKUP_BYTES_MAX: usize = 8 << 10;
/// Maximum size of a file in `certs.d`. A bundle of all public CAs has about 250 KiB.
pub(super) const CERTIFICATE_BYTES_MAX: u64 = 4 << 20;
/// How far below its threshold image collection frees the disk, so that it does not run after every pull.
pub(super) const COLLECTION_MARGIN_PERCENT: u8 = 5;
/// Redirects followed for one request.
pub(super) const REDIRECTS_MAX: usize = 5;
/// Idle connections kept to one registry.
pub(super) const IDLE_CONNECTIONS_MAX: usize = 4;
/// How long an idle connection is kept during a pull. All of them close when the pull ends.
pub(super) const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// Minimum bytes between progress reports for a download or extraction.
pub(super) const PROGRESS_STEP_BYTES: u64 = 512 << 10;
/// Size of the disk write buffer. Each download holds two, and the allocator may keep them afterwards.
pub(super) const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Maximum wait for a registry to take more of an upload or to confirm it. Moving a large blob in object storage is slow.
pub(super) const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes that a push reads and compresses as one unit. Changing it changes the digests of compressed layers.
pub(super) const UPLOAD_BLOCK_BYTES: u64 = 512 << 10;
/// Blocks of one layer that are in memory or being compressed. With three layers at once, a push stays below 64 MiB.
pub(super) const UPLOAD_BLOCKS_MAX: usize = 16;
/// Repositories that a push tries to mount a layer from, or that are asked for a missing archive. Docker also tries 3.
pub(super) const LAYER_SOURCES_MAX: usize = 3;
/// Chunks of an archive that wait for the client of a save.
pub(super) const SAVE_CHUNKS_MAX: usize = 4;
/// Maximum tags that a pull of a whole repository lists. Pulling more would take days.
pub(super) const TAGS_MAX: usize = 10_000;
/// Build steps that the cache remembers. Every build that runs a step rewrites their file, at about 1 KiB each.
pub(super) const CACHE_STEPS_MAX: usize = 5000;
/// Maximum length of a cache entry's description. An instruction with a here-document can be a whole script.
pub(super) const CACHE_DESCRIPTION_CHARS_MAX: usize = 300;
/// How long the last use of a cache record may stay in memory only, so that a fully cached build need not sync.
pub(super) const CACHE_USE_SAVE_DELAY: Duration = Duration::from_secs(600);

/// Largest `config.json` of a plugin that is created here. A real one has a few kilobytes.
pub(super) const PLUGIN_CONFIG_BYTES_MAX: u64 = 1 << 20;

/// How long project files stay without a service or a revision that uses them. Their release follows within minutes.
pub(super) const PROJECT_FILES_GRACE_SECONDS: i64 = 30 * 60;
/// The unused project files of one stack beyond which uploads are refused. It allows eight of the largest size.
pub(super) const UNUSED_PROJECT_BYTES_MAX: u64 = 4 << 30;
/// Each upload counts as at least this size against that limit, so that the number of uploads is bounded too.
pub(super) const PROJECT_UPLOAD_BYTES_MIN: u64 = 4 << 20;
