//! Bounds of the API server, each with its reason.

use std::time::Duration;

/// Longest body that is read into memory. A config may hold 1,000 KiB, a third more as base64, beside its labels.
pub(crate) const JSON_BODY_BYTES_MAX: usize = 4 << 20;

/// Unsupported fields that one error names. A request can repeat a field as often as its size allows.
pub(crate) const REFUSED_FIELDS_MAX: usize = 16;

/// Characters of an unsupported value that an error quotes: enough to recognize it.
pub(crate) const REFUSED_VALUE_CHARS_MAX: usize = 80;

/// How long open requests may go on once the daemon stops. It must be gone within 20 s, and has more to stop.
pub(crate) const DRAIN_DEADLINE: Duration = Duration::from_secs(5);

/// Bytes of each line of a request's head that are looked at for what follows the head: a name and a length.
pub(crate) const HEADER_BYTES_LOOKED_AT: usize = 64;

/// Bytes read from a process at a time: what a pipe holds is 64 KiB, and a frame is sent whole.
pub(crate) const EXEC_CHUNK_BYTES: usize = 32 << 10;

/// Between two moments of a container's figures. Clients give up after two seconds without any.
pub(crate) const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// Connections served at a time by one listener, so that strangers on TCP cannot keep the unix socket's users out.
/// A hundred clients that follow logs are many; each costs a descriptor.
pub(crate) const CONNECTIONS_MAX: usize = 1024;

/// Time allowed for a TLS handshake, so that unauthenticated clients cannot hold the listener's connections open.
pub(crate) const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after accept(2) failed for want of descriptors or memory, so that the loop does not spin.
pub(crate) const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Chunks of an upload that wait to be read, some 16 KiB each: enough to keep reader and sender both busy.
pub(crate) const UPLOAD_CHUNKS_MAX: usize = 16;

/// How long a client may go on sending to a process that has ended, so that it reads the end of the output.
pub(crate) const HIJACK_LINGER: Duration = Duration::from_secs(2);

/// How long the output of a hijacked Unix connection waits for the client to read the response headers. It covers a
/// client that an overloaded host does not schedule, and is the whole cost to one that reads only later.
pub(crate) const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between checks during that wait: the resolution of the runtime's timer.
pub(crate) const HEADER_READ_POLL: Duration = Duration::from_millis(1);

/// The same wait over TCP, where reads are not visible: long enough for a client to wake up, too short to notice.
pub(crate) const HEADER_DELAY_TCP: Duration = Duration::from_millis(30);

/// Longest backup that is taken: the managers' largest snapshot is 1 GiB, and the rest is some hundred bytes.
pub(crate) const BACKUP_BYTES_MAX: usize = (1 << 30) + (1 << 20);

/// Bytes of a backup that are handed to the connection at a time.
pub(crate) const BACKUP_CHUNK_BYTES: usize = 256 << 10;

/// Fields of a body that are named as unreadable at once: it is read anew for each.
pub(crate) const UNREADABLE_FIELDS_MAX: usize = 8;
