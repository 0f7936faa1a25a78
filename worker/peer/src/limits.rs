//! All limits and timeouts of this crate, each with its reason.

use std::time::Duration;

/// The time to open a stream, on either side. It allows for a lost SYN, and is short because a caller that meets a
/// firewall has other sources to try.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(4);

/// Concurrent TLS handshakes on a worker. A flood of connections holds at most this many tasks.
pub(crate) const HANDSHAKES_MAX: usize = 64;

/// Streams that a node serves at once. Each has a descriptor and about 100 KiB of buffers.
pub(crate) const STREAMS_MAX: usize = 512;

/// The size of one message. The largest is a container's configuration; bulk data is not sent as messages.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The idle time before a TCP keep-alive probe, and between probes.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a peer may acknowledge nothing before its stream fails. This also applies to a peer that stops reading, so
/// it allows for a slow disk.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between probes of an address that has pausable streams. Each is an empty TCP connection.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a host may answer no probe before a pausable stream fails. It allows for two lost SYNs, and a user is
/// waiting.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// The pause after a failed accept, which usually means that file descriptors ran out.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How long a worker remembers that it found a manager at a listed address, because each check costs a handshake. It
/// forgets at once when the list of managers changes.
pub(crate) const MANAGER_CHECK_LIFETIME: Duration = Duration::from_secs(300);
