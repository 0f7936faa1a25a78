//! The API server's limits, each with its reason.

use std::time::Duration;

/// Largest body that is read into memory. A config can hold 1,000 KiB, which grows by a third as base64, plus its
/// labels.
pub(crate) const JSON_BODY_BYTES_MAX: usize = 4 << 20;

/// Unsupported fields that one error names. A request can repeat a field as often as its size allows.
pub(crate) const REFUSED_FIELDS_MAX: usize = 16;

/// Characters of an unsupported value that an error quotes: enough to recognize it.
pub(crate) const REFUSED_VALUE_CHARS_MAX: usize = 80;

/// How long in-flight requests may continue during shutdown. The daemon must exit within 20 s and has other things to
/// stop.
pub(crate) const DRAIN_DEADLINE: Duration = Duration::from_secs(5);

/// How long an attach or exec may continue during shutdown. The rest of [`DRAIN_DEADLINE`] is for telling its client.
pub(crate) const SESSION_DRAIN_DEADLINE: Duration = Duration::from_secs(4);

/// Bytes of each request header line that are inspected to find the body's framing: enough for a header name and a
/// length.
pub(crate) const HEADER_SCAN_BYTES: usize = 64;

/// Bytes read from a process at a time. A pipe holds 64 KiB, and each frame is sent whole.
pub(crate) const EXEC_CHUNK_BYTES: usize = 32 << 10;

/// Interval between container stats samples. Clients time out after two seconds without one.
pub(crate) const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// Concurrent connections per listener, so that TCP clients cannot lock out users of the Unix socket. Each connection
/// costs a file descriptor, and even a hundred clients that follow logs would be unusual.
pub(crate) const CONNECTIONS_MAX: usize = 1024;

/// How long a connection may take to send the headers of its next request. Clients keep connections open for reuse,
/// and some never close them.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces [`IDLE_TIMEOUT`] while a listener has [`CONNECTIONS_MAX`] connections: enough for a new client to send its
/// request.
pub(crate) const IDLE_TIMEOUT_AT_LIMIT: Duration = Duration::from_secs(1);

/// Minimum time between warnings about [`CONNECTIONS_MAX`], which a leaking client reaches with every connection.
pub(crate) const CONNECTION_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Time allowed for a TLS handshake, so that unauthenticated clients cannot hold the listener's connections open.
pub(crate) const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after accept(2) fails for lack of descriptors or memory, so that the loop does not spin.
pub(crate) const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Queued chunks of an upload, about 16 KiB each: enough to keep both the reader and the sender busy.
pub(crate) const UPLOAD_CHUNKS_MAX: usize = 16;

/// How long a client may keep sending to a process that has exited, so that it can still read the end of the output.
pub(crate) const HIJACK_LINGER: Duration = Duration::from_secs(2);

/// How long the output of a hijacked Unix connection waits for the client to read the response headers. That is enough
/// for a client on an overloaded host. A client that reads only later is delayed by at most this time.
pub(crate) const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between checks during that wait: the resolution of the runtime's timer.
pub(crate) const HEADER_READ_POLL: Duration = Duration::from_millis(1);

/// The fixed delay of that output over TCP, where the server cannot see the client's reads: long enough for a client to
/// wake up, too short to notice.
pub(crate) const HEADER_DELAY_TCP: Duration = Duration::from_millis(30);

/// Largest backup accepted. The managers' largest snapshot is 1 GiB, and the rest of the file is a few hundred bytes.
pub(crate) const BACKUP_BYTES_MAX: usize = (1 << 30) + (1 << 20);

/// Bytes of a backup written to the connection at a time.
pub(crate) const BACKUP_CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of undecodable fields that one error names. The body is decoded again for each.
pub(crate) const UNREADABLE_FIELDS_MAX: usize = 8;

/// How often an attach or a tunnel checks whether a client that has closed its input is still connected. It bounds how
/// long a silent container holds the descriptors of a client that has gone.
pub(crate) const DISCONNECT_POLL: Duration = Duration::from_secs(1);

/// The idle time before the first TCP keepalive probe, and between probes, in seconds. Only a probe reveals that the
/// client of a silent stream has gone. The value is Go's default, which dockerd uses.
pub(crate) const TCP_KEEPALIVE_SECONDS: u32 = 15;

/// Largest WebSocket message from a client, which is buffered whole. Terminals send a key or a paste at a time.
pub(crate) const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Largest compiled regular expression of a `name` filter, in bytes. It is compiled for each object in the list.
pub(crate) const NAME_PATTERN_BYTES_MAX: usize = 64 << 10;

/// Execs on other nodes that a manager remembers. Clients read the exit code as soon as an exec has ended.
pub(crate) const REMOTE_EXECS_MAX: usize = 4096;

/// Largest JSON document that is read from another node: the usage of many thousands of tasks or volumes.
pub(crate) const NODE_RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Largest stdcopy frame from another node, which is buffered whole. It holds one read, or one log line and its
/// details.
pub(crate) const RELAYED_FRAME_BYTES_MAX: usize = 4 << 20;

/// How long a manager may take to send its request. It connects only when it has one.
pub(crate) const FORWARDED_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long another node may take to start its response, or to finish one that is read whole. It only frees the
/// connections to a stalled daemon, so it allows for the slowest endpoint: measuring a large container for `inspect
/// --size`.
pub(crate) const FORWARDED_RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The most log lines in one HTTP chunk, for a client that asks for batches. With the longest lines, that is 16 MiB.
pub(crate) const LOG_BATCH_LINES_MAX: usize = 64;

/// The largest body that a client without a certificate may send.
pub(crate) const ANONYMOUS_BODY_BYTES_MAX: usize = 32 << 10;

/// How long a revoked connection stays open, so that users who renew their own certificate receive the new one.
pub(crate) const REVOCATION_DELAY: Duration = Duration::from_millis(250);

/// The default and the largest number of audit entries in a response.
pub(crate) const AUDIT_ENTRIES: usize = 100;
pub(crate) const AUDIT_ENTRIES_MAX: usize = 1000;

/// The most connections of one address to the port for users, and of one task to the read-only socket.
pub(crate) const CLIENT_CONNECTIONS_MAX: usize = 128;

/// The host paths that one request asks about. A project mounts a few, and all of them must fit in a request line.
pub(crate) const HOST_PATHS_MAX: usize = 256;
