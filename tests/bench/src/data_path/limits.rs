//! Durations and sizes for the data path benchmarks, each with its rationale.

use std::time::Duration;

/// Timeout for hosts, tasks and responses: about ten times what they normally take.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that a client may take beyond its configured duration, to start in a container and let its last requests time
/// out.
pub(super) const CLIENT_SLACK: Duration = Duration::from_secs(30);

/// Duration of one run. It is long enough to make startup (about 10 ms) negligible, and short enough that both runs of
/// a pair see the same background load.
pub(super) const RUN_SECONDS: u32 = 1;

/// Number of baseline/Shoal pairs. It is odd so that the median is an actual sample. With seven pairs, the median
/// varied by 20% between runs.
pub(super) const PAIRS: usize = 15;

/// Number of pairs in a short run.
pub(super) const PAIRS_SHORT: usize = 3;

/// Parallel streams in the multi-stream case: two per core.
pub(super) const STREAMS: u32 = 4;

/// Link speed in Gbit/s when links are rate-limited. It is common in servers, and low enough for two cores to simulate
/// three hosts.
pub(super) const LINK_GIGABITS: u32 = 10;

/// Concurrent connections in a closed loop. This saturates two cores; more would only queue.
pub(super) const CONCURRENCY: u32 = 32;

/// Concurrent connections at a fixed rate. It is high so that slow connections do not delay later ones.
pub(super) const STEADY_CONCURRENCY: u32 = 1024;

/// Duration of a fixed-rate run, which puts 50 connections of each side above the 99th percentile.
pub(super) const STEADY_SECONDS: u32 = 2;

/// Attempts to reach a fixed rate. Other processes can occupy the machine for a second or two at a time.
pub(super) const STEADY_TRIES: usize = 5;

/// Consecutive connections from one source. This exceeds the 28,232 ephemeral ports, so ports are reused within
/// seconds.
pub(super) const CONSECUTIVE_CONNECTIONS: u32 = 50_000;

/// Containers on one host that send DNS queries concurrently.
pub(super) const DNS_CLIENTS: usize = 4;

/// In-flight queries per container: enough to saturate a core, but few enough that latency remains meaningful.
pub(super) const CONCURRENT_QUERIES: u32 = 4;

/// Per-host query rate at which latency is measured. At the peak rate, latency would only reflect queueing.
pub(super) const QUERIES_PER_SECOND: u32 = 20_000;

/// Request timeout. It exceeds the kernel's second SYN retransmission (3 s), which separates lost requests from slow
/// ones.
pub(super) const REQUEST_TIMEOUT_MS: u32 = 5000;

/// Request timeout during a partition. It is below the first SYN retransmission (1 s), so a connection to the
/// partitioned host counts as failed even if a retransmission would succeed.
pub(super) const PARTITION_TIMEOUT_MS: u32 = 800;

/// Maximum lifetime of a client that runs until stdin closes, so that a leaked client eventually exits.
pub(super) const CLIENT_SECONDS_MAX: u32 = 900;

/// Timeout for one update, which normally takes about a second.
pub(super) const UPDATE_MAX: Duration = Duration::from_secs(60);

/// Time budget for all updates of one service, so that the full benchmark finishes within 16 minutes. Twenty updates
/// normally use half of this budget.
pub(super) const UPDATES_MAX: Duration = Duration::from_secs(90);

/// Pause between updates, so that the old task's shutdown is attributed to the update that replaced it.
pub(super) const UPDATE_PAUSE: Duration = Duration::from_millis(500);

/// How long a host stays partitioned. Failures occur in the first few seconds.
pub(super) const PARTITION_DURATION: Duration = Duration::from_secs(5);

/// Pause between changes in the propagation benchmark, so that each starts on an idle swarm.
pub(super) const CHANGE_PAUSE: Duration = Duration::from_millis(50);
