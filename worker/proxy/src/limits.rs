//! The bounds of the proxy. docs/reference/limits.md lists those that clients can reach.

use std::time::Duration;

/// The threads that serve clients. Each has its own connections to tasks, so more threads would mostly add idle
/// connections.
pub(crate) const THREADS_MAX: usize = 8;

/// The open client connections. Further clients wait in the kernel's queue. The limit on open files can lower this.
pub(crate) const CONNECTIONS_MAX: usize = 50_000;

/// The concurrent requests of an HTTP/2 connection.
pub(crate) const STREAMS_MAX: u32 = 128;

/// What one HTTP/2 stream may send ahead of its reader. A connection's window holds those of all its streams, so that a
/// stalled one blocks no other.
pub(crate) const STREAM_WINDOW: u32 = 256 << 10;

/// The output of an HTTP/2 connection that is collected for one write: two full TLS records. A client that stops reading
/// keeps this much allocated.
pub(crate) const BATCH_BYTES_MAX: usize = 32 << 10;

/// The size of a request's target and headers.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;

/// The headers of a task's HTTP/1 response. Room for them is allocated for each response.
pub(crate) const RESPONSE_HEADERS_MAX: usize = 500;

/// The time allowed from a connection's start to the end of its first request's headers, including the TLS handshake.
pub(crate) const HEADER_TIME: Duration = Duration::from_secs(10);

/// The time allowed from a response to the end of the next request's headers. It exceeds the 60 s for which load
/// balancers commonly keep an idle connection.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(75);

/// An HTTP/1 connection whose requests follow each other within this time keeps hyper's buffers for as long. Releasing
/// them after each request costs 8% more CPU time.
pub(crate) const BUSY_TIME: Duration = Duration::from_millis(100);

/// How long a connection with an open request may carry no data, unless a route's `timeout` is longer. It does not apply
/// to WebSockets.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(300);

/// How often a connection is checked against `IDLE_TIME` and `STALL_TIME`.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_secs(15);

/// How long the rest of an abandoned request body is read and discarded, and the longest pause in it. nginx has the
/// same values.
pub(crate) const DISCARD_TIME: Duration = Duration::from_secs(30);
pub(crate) const DISCARD_PAUSE: Duration = Duration::from_secs(5);

/// The idle time before TCP keepalive probes, which find the peers that have vanished.
pub(crate) const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// How long a connection to a task may take if another task could be tried. Otherwise it is five times this.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(1);

/// The attempts of one request.
pub(crate) const ATTEMPTS_MAX: usize = 4;

/// How long a task is avoided after a failure. It has no open requests then, so it would otherwise be preferred.
pub(crate) const PENALTY_TIME: Duration = Duration::from_secs(2);

/// How long requests wait after a service's last task has left and finished its requests, as in a stop-first update.
pub(crate) const HOLD_TIME: Duration = Duration::from_secs(10);

/// How long a request waits for a sleeping service. It allows for a download of the image.
pub(crate) const WAKE_TIME: Duration = Duration::from_secs(60);

/// The requests that wait for one sleeping service.
pub(crate) const WAKE_REQUESTS_MAX: usize = 1000;

/// The shortest time over which open requests are averaged. The daemon asks every second, and sometimes sooner.
pub(crate) const GAUGE_WINDOW: Duration = Duration::from_millis(900);

/// A client that leaves after waiting this long counts as an error of the version that it waited for.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// During a canary, a request has stalled if its task sends nothing for this long.
pub(crate) const HANG_TIME: Duration = Duration::from_secs(5);

/// How long a removed task's open requests may delay this node's confirmation of the route change. With a leader of an
/// older release, that delay is the only way to postpone the task's stop signal, and the task's node waits at most 3 s
/// for the confirmation.
pub(crate) const DRAIN_TIME: Duration = Duration::from_millis(2500);

/// A removed task that has open requests and does not answer a connection in this time is taken to be cut off.
pub(crate) const PROBE_TIME: Duration = Duration::from_millis(1500);

/// The idle connections to one task, per thread.
pub(crate) const POOL_SIZE: usize = 512;

/// Idle connections to tasks are swept at this interval, and closed if they have been idle for this long.
pub(crate) const POOL_TIME: Duration = Duration::from_secs(15);

/// A request that cannot be repeated uses no connection that was idle for longer, because the task may be closing it.
pub(crate) const FRESH_TIME: Duration = Duration::from_secs(1);

/// When the proxy stops, idle connections stay this long, so that a request that is on its way is answered.
pub(crate) const LINGER_TIME: Duration = Duration::from_secs(5);

/// How long a proxy that was replaced serves its open requests and WebSockets.
pub const SHUTDOWN_TIME: Duration = Duration::from_secs(600);

/// The latest lines of the access log in memory. At least half of this is kept, which is about 8,000 requests.
pub(crate) const LOG_BYTES: usize = 2 << 20;

/// The pause between writes of the access log. A busy proxy must not fill half of `LOG_BYTES` in it.
pub(crate) const LOG_PAUSE: Duration = Duration::from_millis(20);

/// The load of a page has failed if its client leaves after waiting this long for the response's headers. Browsers
/// cancel many requests sooner, when their users move on.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(10);
/// The same for any request whose task answers nobody. Programs often have timeouts of a few seconds.
pub(crate) const ABANDONED_IN_SILENCE_AFTER: Duration = Duration::from_millis(1_500);
/// A path that used to answer scripts promptly hangs once this many of its requests in a row have been given up after
/// [`ABANDONED_IN_SILENCE_AFTER`].
pub(crate) const ABANDONED_IN_A_ROW: u32 = 3;
/// The paths that are remembered for each route, to notice when they begin to hang or to refuse everyone. Forms and
/// scripts have this many, and so do the sections of pages. Each takes about 200 bytes.
pub(crate) const KNOWN_PATHS_MAX: u64 = 64;

/// A path's refusals can count as failures once it has accepted this many requests, with no longer pause since.
pub(crate) const ACCEPTANCE_CREDIT_MIN: u32 = 10;
pub(crate) const ACCEPTANCE_GAP_MAX: Duration = Duration::from_mins(2);
/// Each refusal between those cancels this many, so a path that refuses a quarter of its requests is never judged.
pub(crate) const REFUSAL_COST: u32 = 3;
/// The credit is capped, so that a few refusals after a long good run still cancel it.
pub(crate) const ACCEPTANCE_CREDIT_MAX: u32 = 20;
/// Fewer refusals in a row, or fewer clients, may only have mistyped passwords or expired sessions.
pub(crate) const REFUSALS_MIN: u32 = 20;
pub(crate) const REFUSED_CLIENTS_MIN: usize = 5;
/// The lower threshold for pages, because a small site's visitors are spread over several proxies. Two clients may only
/// be dashboards that reload with expired sessions.
pub(crate) const PAGE_REFUSED_CLIENTS_MIN: usize = 3;
/// That threshold applies once a page has had no successful response for this long.
pub(crate) const PAGE_REFUSED_FOR: Duration = Duration::from_mins(1);

/// The largest body of a form whose visitor waits for the task, and not for the upload. It takes about two seconds on a
/// slow mobile link.
pub(crate) const FORM_BYTES_MAX: u64 = 64 << 10;
/// That silence must begin this long before the request, because a long poll follows a page or another poll's answer.
pub(crate) const SILENCE_BEFORE_REQUEST: Duration = Duration::from_secs(10);
/// A route whose `timeout` is at least this long expects requests that wait for events.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_mins(10);

/// A route or task is judged by this many of its latest requests, unless they are older than `RECENT_TIME`.
pub(crate) const RECENT_REQUESTS: usize = 10;
pub(crate) const RECENT_TIME: Duration = Duration::from_secs(300);

/// A route's summary covers this many of its latest failures, each of about 150 bytes.
pub(crate) const SUMMARIZED_FAILURES_MAX: usize = 20;
/// Fewer failures may have their path in common by chance.
pub(crate) const SUMMARIZED_FAILURES_MIN: usize = 3;
/// This many failures go to the same one of two tasks by chance less than once in a hundred times.
pub(crate) const FAILURES_OF_ONE_TASK_MIN: usize = 8;
/// With sticky sessions, the bad requests of one client all go to one task.
pub(crate) const CLIENTS_OF_ONE_TASK_MIN: usize = 4;
/// The summary omits older failures, as the node's error rate does.
pub(crate) const SUMMARIZED_FAILURE_AGE_MAX: Duration = Duration::from_mins(3);
/// The summary's entries must cover this share of the failures. The rest may be a scanner's.
pub(crate) const SUMMARIZED_PERCENT_MIN: usize = 80;
/// A longer part of a path may be a secret, even if it has only letters.
pub(crate) const PATH_WORD_BYTES_MAX: usize = 16;
/// The segments that may precede that word: a language, `api` and a version.
pub(crate) const PATH_PREFIXES_MAX: usize = 3;

/// A path with more words probably has an item's name, as in `/posts/summer-sale/views`.
pub(crate) const FIXED_PATH_WORDS_MAX: usize = 2;

/// The bytes of a path or host in the access log.
pub(crate) const LOG_TEXT_BYTES: usize = 256;

/// The bounds of the latency histograms.
pub const LATENCY_BOUNDS_MS: [u32; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The password checks of a service that may wait. bcrypt is slow on purpose, and they share one thread.
pub(crate) const PASSWORD_CHECKS_MAX: usize = 64;

/// How long a sign-in service may take to answer, as in Traefik, and the size of its answer's body, which is buffered.
pub(crate) const AUTH_TIME: Duration = Duration::from_secs(30);
pub(crate) const AUTH_BODY_BYTES_MAX: u64 = 256 << 10;

/// The clients of one route that have a token bucket of their own. Each takes up to 80 bytes.
pub(crate) const RATE_CLIENTS_MAX: usize = 65_536;

/// How often the buckets that are full again are removed.
pub(crate) const RATE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The requests that wait for one paused host. Others get the maintenance page at once.
pub(crate) const HELD_REQUESTS_MAX: usize = 1000;

/// How often an error page can repeat the message. A small page could otherwise grow to many megabytes.
pub(crate) const PAGE_MESSAGES_MAX: usize = 10;

/// A smaller response fits in one packet anyway. Traefik has the same limit.
pub(crate) const COMPRESS_BYTES_MIN: u64 = 1024;

/// The window of Brotli and zstd, as a power of two. It keeps an encoder at about a megabyte.
pub(crate) const COMPRESS_WINDOW_BITS: u32 = 17;

/// The responses that are compressed at once. Further ones pass as they are.
pub(crate) const ENCODERS_MAX: usize = 256;

/// How long the TLS handshake with a task may take.
pub(crate) const TASK_HANDSHAKE_TIME: Duration = Duration::from_secs(5);

/// The size of a message between the daemon and the proxy.
pub(crate) const MESSAGE_BYTES_MAX: u32 = 128 << 20;

/// The descriptors at the start of a connection. The tunnel has the most: four queues and four sockets.
pub(crate) const DESCRIPTORS_MAX: usize = 8;

/// The connections in a row from trusted peers that must lack the PROXY header before that is reported.
pub(crate) const HEADERLESS_CONNECTIONS_MIN: u32 = 3;

/// The report ends this long after the last such connection.
pub(crate) const HEADERLESS_REPORT_TIME: Duration = Duration::from_secs(45);

/// How often the daemon lets the proxy collect and start the probes of routes.
pub const ROUTE_PROBE_TICK: Duration = Duration::from_secs(2);

/// The ticks from collecting a route's probe to starting its next one: after a success, and after a fault. With the
/// tick that collects it, that makes a minute and 10 seconds.
pub(crate) const ROUTE_PROBE_TICKS: u64 = 29;
pub(crate) const ROUTE_PROBE_RETRY_TICKS: u64 = 4;

/// The probes in a row that a route must pass for a release. One is too few for a site that fails every other request.
pub(crate) const RELEASE_PROBE_PASSES: u32 = 3;

/// A route with more tasks must pass once for each, but at most this often, which takes 20 seconds.
pub(crate) const RELEASE_PROBE_PASSES_MAX: u32 = 10;

/// For how many ticks a route may fail before it fails a release: 30 seconds. A new task may answer with errors until it
/// has warmed up, and a server that it needs may be away for a moment.
pub(crate) const RELEASE_PROBE_PATIENCE_TICKS: u64 = 15;

/// The probes that start in one tick. With their timeout, this also bounds those that are open.
pub(crate) const ROUTE_PROBES_PER_TICK: usize = 100;

/// The probes of one service that start in one tick, so that a small server with many host names gets no burst.
pub(crate) const ROUTE_PROBES_PER_SERVICE: usize = 4;

/// A probe stops reading the answer's body after this much.
pub(crate) const ROUTE_PROBE_BODY_BYTES: usize = 64 << 10;

/// A probe that is redirected more often is in a loop. Browsers have the same limit.
pub(crate) const ROUTE_PROBE_REDIRECTS_MAX: usize = 20;

/// A probe that fails after this time may have waited for another server. Nodes do not see shorter waits.
pub(crate) const ROUTE_PROBE_LATE: Duration = Duration::from_secs(1);

/// The failing and slow routes that a node reports. The leader accepts no more.
pub(crate) const ROUTE_PROBE_FINDINGS_MAX: usize = 1000;

/// The pages that are remembered for each host name, to notice when they begin to give 404. Each takes about 100 bytes.
pub(crate) const SERVED_PAGES_MAX: u64 = 128;
/// How long after its last request a page or a path cannot be displaced by another.
pub(crate) const PAGE_KEPT_FOR: Duration = Duration::from_mins(10);
/// A 404 counts only if the page has not been served for this long. A private page gives 404 to some visitors.
pub(crate) const PAGE_LOST_AFTER: Duration = Duration::from_secs(20);
/// The same for a page that has seemed lost before. It exceeds the window of the nodes' reports.
pub(crate) const PAGE_EXCUSED_FOR: Duration = Duration::from_mins(5);
