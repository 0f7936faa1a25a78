//! The limits and timeouts of the metrics endpoint, each with its reason.

use std::time::Duration;

/// Maximum number of open connections. A node has a few scrapers, and each connection may hold a response of megabytes.
pub(crate) const CONNECTIONS_MAX: usize = 16;

/// Time for a client to send its request. A scraper sends it at once, and an idle client makes others wait.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a request's headers. A scraper sends a few hundred bytes.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;

/// Lifetime of a connection, including the response: three times Prometheus's default scrape timeout.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause after a failed accept, such as for lack of file descriptors, so that the loop does not spin.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Interval between attempts to bind an address that the host does not have yet: less than a scrape interval.
pub(crate) const BIND_RETRY: Duration = Duration::from_secs(10);

/// How long a scrape waits for the manager, the engine or the network actor before it omits their series. A leader
/// that has lost its quorum steps down within this time.
pub(crate) const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long scrapes reuse a snapshot of the swarm. Taking one occupies the thread that handles heartbeats, and any client
/// can scrape without pause.
pub(crate) const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(1);

/// The age at which a scrape starts a new node-loss analysis: a usual scrape interval.
pub(crate) const ANALYSIS_AGE_MIN: Duration = Duration::from_secs(15);

/// An analysis is also kept for this many times its duration, so that analyses use at most 2% of one CPU.
pub(crate) const ANALYSIS_AGE_FACTOR: u32 = 50;
