//! The builder's bounds, each with its reason. The gRPC services have their own.

use std::time::Duration;

/// Maximum size of a Dockerfile or `.dockerignore` file, which is held in memory. Real ones have a few kilobytes.
pub(crate) const DOCKERFILE_BYTES_MAX: u64 = 4 << 20;
/// Maximum instructions in a Dockerfile. The plan holds a copy of the environment for each `RUN`.
pub(crate) const INSTRUCTIONS_MAX: usize = 10_000;
/// Maximum length of an expanded word or here-document. Each `ENV a=$a$a` doubles the length.
pub(crate) const EXPANSION_BYTES_MAX: usize = 4 << 20;
/// Maximum memory that planning allocates. A few lines can copy a long value for each word, step or stage. A real plan
/// takes less than a megabyte.
pub(crate) const PLAN_BYTES_MAX: usize = 128 << 20;
/// The budget estimates a value's size from its `Debug` output, and adds this to each piece of text that is written. A
/// string in a list is written in four pieces, which together account for its header and its allocation.
pub(crate) const PLAN_PIECE_OVERHEAD_BYTES: usize = 12;
/// What a compiled wildcard pattern takes in memory for each byte of its text.
pub(crate) const PATTERN_BYTES_PER_BYTE: usize = 32;
/// What an entry of an image's history takes in memory, apart from its instruction.
pub(crate) const HISTORY_ENTRY_OVERHEAD_BYTES: usize = 256;
/// Maximum nesting of `${a:-${b}}`, which is parsed recursively.
pub(crate) const EXPANSION_DEPTH_MAX: usize = 32;
/// Maximum entries in a build context, whose index takes about 400 bytes for each.
pub(crate) const CONTEXT_ENTRIES_MAX: usize = 2_000_000;
/// Maximum decompressed size of a context archive, so that a small compressed one cannot fill a large disk.
pub(crate) const CONTEXT_BYTES_MAX: u64 = 128 << 30;
/// Size of the buffers for reading, hashing and spooling files.
pub(crate) const BUFFER_BYTES: usize = 128 << 10;
/// Maximum symlinks followed in one path, as in Linux.
pub(crate) const SYMLINKS_MAX: usize = 40;
/// Maximum size of an image's `/etc/passwd` or `/etc/group` that is searched for `--chown`.
pub(crate) const ACCOUNT_FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum steps that run at once, over all builds. Compilers use every CPU themselves, so more would only add memory.
pub(crate) const CONCURRENT_STEPS_MAX: usize = 8;
/// Maximum remembered digests of `COPY --from` sources, at about 100 bytes each. A forgotten one is computed again.
pub(crate) const SOURCE_DIGESTS_MAX: usize = 4096;
/// Progress messages and output chunks that are queued between a pull or a step and the build's events.
pub(crate) const RELAY_QUEUE: usize = 16;
/// Maximum open connections to one forwarded SSH agent. Each is a call to the client, and further ones wait.
pub(crate) const SSH_CONNECTIONS_MAX: usize = 64;
/// Maximum duration of one `git` command, so that a server that stalls cannot hold an unattended build forever.
pub(crate) const GIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much of the output of a `git` command an error quotes. The server controls its length.
pub(crate) const GIT_OUTPUT_BYTES_MAX: u64 = 4096;
