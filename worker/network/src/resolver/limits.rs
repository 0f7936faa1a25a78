//! Limits of the resolver, each with its reason.

use std::time::Duration;

/// The TTL of a virtual IP, in seconds. The address lives as long as the service.
pub(super) const TTL_VIP: u32 = 60;

/// The TTL of a task's address, in seconds. Tasks change often, and another query is cheap.
pub(super) const TTL_TASK: u32 = 1;

/// The maximum UDP response size for a client without EDNS (RFC 1035).
pub(super) const ANSWER_BYTES: usize = 512;

/// The largest UDP response that no container path fragments, whatever size the client advertises (RFC 9715).
pub(super) const DATAGRAM_BYTES: usize = 1232;

/// The maximum size of a message over TCP, whose length prefix has two bytes.
pub(super) const MESSAGE_BYTES: usize = 65_535;

/// The maximum number of forwarded queries in flight per container, so that a flood affects only its sender.
pub(super) const QUERIES_PER_CONTAINER: usize = 256;

/// The maximum number of TCP connections per container.
pub(super) const CONNECTIONS_PER_CONTAINER: usize = 32;

/// The idle timeout of a TCP connection. RFC 7766 recommends a few seconds.
pub(super) const CONNECTION_IDLE: Duration = Duration::from_secs(10);

/// How long to wait for an upstream response before the query is sent again. The default and the cap for the
/// `timeout` option are those of resolv.conf(5).
pub(super) const UPSTREAM_TIMEOUT_SECONDS: u32 = 5;
pub(super) const UPSTREAM_TIMEOUT_SECONDS_MAX: u32 = 30;

/// How often a query is sent to one server. The default and the cap for the `attempts` option are those of
/// resolv.conf(5).
pub(super) const UPSTREAM_ATTEMPTS: u32 = 2;
pub(super) const UPSTREAM_ATTEMPTS_MAX: u32 = 5;

/// The timeout divided by this is the delay before the next server is queried too. The last server then still has
/// more than half of the time that the client waits.
pub(super) const UPSTREAM_STAGGER: u32 = 5;

/// How long a container's queries stay in its sockets if its networks' records have not arrived, as after a restart of
/// the daemon. External names must still resolve within the client's five seconds if the records never arrive.
pub(super) const RECORDS_WAIT: Duration = Duration::from_secs(3);

/// The buffer for a query over UDP, which each container has. Real queries take a few hundred bytes.
pub(super) const QUERY_BYTES: usize = 4096;

/// The maximum number of upstream servers, as in resolv.conf(5).
pub(super) const UPSTREAMS: usize = 3;

/// How long the host's resolv.conf is cached.
pub(super) const RESOLV_CONF_AGE: Duration = Duration::from_secs(5);

/// How long an upstream NXDOMAIN response is cached.
pub(super) const NEGATIVE_AGE: Duration = Duration::from_secs(3);

/// The capacity of the negative cache. Each entry takes a few hundred bytes.
pub(super) const NEGATIVES: usize = 512;

/// The length of the command queue: one for each container that starts or stops at the same time.
pub(super) const COMMANDS: usize = 64;

/// The pause after a failed accept. The host is probably out of file descriptors, and some may be closed in the
/// meantime.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The number of consecutive timeouts after which a server is tried last. It may know names that the other servers do
/// not, so the two timeouts of one lookup (A and AAAA) must not be enough to demote it.
pub(super) const UPSTREAM_FAILURES_MAX: u32 = 3;

/// How long a failing server stays last before it is tried first again.
pub(super) const UPSTREAM_DEMOTION: Duration = Duration::from_secs(10);
