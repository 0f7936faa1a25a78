//! All limits and timeouts of this crate, each with its reason.

use std::time::Duration;

use shoal_backoff::Backoff;

/// The lifetime of a root CA. It matches Docker Swarm's and outlives the hosts.
pub const ROOT_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

/// How far certificates are backdated, so that nodes with slow clocks accept them immediately.
pub const CERTIFICATE_BACKDATE: Duration = Duration::from_secs(3600);

/// The nice value of the Raft threads. On a busy host it gives them ten times the CPU share of the daemon's other
/// threads.
pub const RAFT_NICENESS: i32 = -10;

/// The timeout for the TCP and TLS handshakes, which take a few round trips on a healthy network. An unresponsive host
/// is abandoned before a second election.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The keep-alive interval. A partitioned host is detected, so that it can be reconnected when it returns, within this
/// plus [`KEEP_ALIVE_TIMEOUT`] instead of TCP's minutes.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The keep-alive interval for workers and joining nodes. Heartbeats already detect a partitioned worker, so this only
/// reclaims the connection's memory.
pub const WORKER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long to wait for a keep-alive acknowledgement.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for an external CA request, including the handshake. A joining node waits for it.
pub const EXTERNAL_CA_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of an external CA's response. A certificate is a few kilobytes.
pub const EXTERNAL_CA_RESPONSE_BYTES: usize = 256 << 10;

/// The timeout for one secret driver request. Drivers that issue certificates need seconds. Docker waits 30 seconds for
/// plugins, but Shoal retries the request anyway.
pub const PLUGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of a secret driver's value: the largest secret in base64, with room to spare.
pub const PLUGIN_RESPONSE_BYTES: usize = 1 << 20;

/// The maximum number of concurrent secret driver requests. Dozens can hang without blocking the rest, and all
/// responses fit in memory.
pub const PLUGIN_CALLS: usize = 256;

/// How much a worker's clock offset must change before it is reported again, in milliseconds. Heartbeats from
/// synchronized clocks then cost the leader nothing.
pub const CLOCK_SKEW_CHANGE_MS: u64 = 500;

/// The size at which a log segment is rotated. Compaction deletes whole segments, so small ones keep little more than
/// is needed.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// Segments are preallocated with zeros in steps of this size, so that hundreds of records can be written without a
/// file system metadata update.
pub const SEGMENT_GROWTH_BYTES: usize = 256 << 10;

/// Snapshots are synced in parts of this size, so that a concurrent log sync waits for at most one part.
pub const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// The TLS handshake timeout. A handshake is three messages, so a slower client is not a swarm node.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent handshakes. A thousand nodes that reconnect within a second get through in a few
/// seconds, and a flood holds at most this many tasks.
pub const HANDSHAKES_MAX: usize = 256;

/// The number of handshakes that may use the CPU at once. Each takes half a millisecond, which allows two thousand per
/// second, and election messages do not wait behind a thousand workers that are looking for the leader.
pub const HANDSHAKES_COMPUTED: usize = 1;

/// The queue of connections that have finished the handshake and are waiting for the server.
pub const ACCEPT_QUEUE: usize = 64;

/// The pause after a failed accept, which usually means that file descriptors ran out.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The number of rejections remembered for log de-duplication. The set is cleared when it is full.
pub const REJECTIONS_REMEMBERED: usize = 1024;

/// The length of one peer's message queue. The leader keeps at most a few hundred messages in flight to a follower.
/// More means that the peer is unreachable, and Raft resends what is dropped.
pub const PEER_QUEUE: usize = 1024;

/// Raft messages are batched into frames of up to this size: large enough to save calls, and well under the message
/// size limit.
pub const BATCH_BYTES: usize = 1 << 20;

/// The number of unsent frames that a peer connection may hold.
pub const BATCHES_IN_FLIGHT: usize = 4;

/// The delays before reconnecting to a peer. The first is short, so that a restarted manager does not wait for the
/// others. With the longest, a manager that returns takes part again within half an election timeout.
pub const RECONNECT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    longest: Duration::from_millis(500),
};

/// The number of snapshots queued for one peer. Raft sends the next only after the previous one has finished.
pub const SNAPSHOTS_IN_FLIGHT: usize = 1;

/// The size of a snapshot chunk, well under the message size limit.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// The timeout for a snapshot transfer, enough for 100 MB at 10 Mbit/s.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// The capacity of the driver's inbox. When it is full, worker and peer streams are blocked, and a blocked peer then
/// drops messages.
pub const INBOX: usize = 1024;

/// The maximum number of inputs per batch, where a worker's report counts once per task status. Batching shares the
/// cost of reconciling, writing and sending. It is bounded because the leader sends no heartbeats during a batch.
pub const INPUT_BATCH_MAX: usize = 4096;

/// A driver iteration longer than this logs a warning. It is half of the minimum election timeout.
pub const SLOW_ITERATION: Duration = Duration::from_millis(250);

/// The capacity of the driver's peer event queue: a few events for each of a handful of peers.
pub const PEER_EVENTS: usize = 64;

/// The capacity of a worker session's event queue. A worker that is reading empties it in one round trip.
pub const SESSION_QUEUE: usize = 64;

/// The number of change sets buffered for a slow subscriber. Beyond that, it is notified that it missed some.
pub const CHANGES_KEPT: usize = 1024;

/// How long a graceful stop waits for the leadership transfer: two heartbeats and a vote.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for the leader to commit it. This is sized for a slow disk, not for a user's patience.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Secrets and configs of at least this size are throttled, because writing one to the log takes longer than a disk
/// sync.
pub const BULK_BYTES: usize = 64 << 10;

/// The pause after a throttled write, as a multiple of its duration. This leaves three quarters of the log's time to
/// other writes.
pub const BULK_PAUSE_FACTOR: u32 = 3;

/// The maximum pause after a throttled write, so that a hundred concurrent ones finish within [`REQUEST_TIMEOUT`].
pub const BULK_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The largest message between managers and to a worker.
pub const MESSAGE_BYTES: usize = shoal_proto::MESSAGE_BYTES_MAX;

/// The largest message from a worker, enough for reports on tens of thousands of tasks. It is lower than the other
/// limits because workers are less trusted.
pub const WORKER_MESSAGE_BYTES: usize = 16 << 20;

/// The maximum size of a node description, which is a few hundred bytes plus the daemon's labels. Every manager stores
/// one per node.
pub const DESCRIPTION_BYTES: usize = 64 << 10;

/// How long calls in progress may continue after a stop.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The HTTP/2 stream and connection window. It covers a few milliseconds of a fast network, and bounds the data in
/// flight to a worker that is not reading.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The maximum size of a certificate request, which is normally half a kilobyte.
pub const REQUEST_BYTES: usize = 16 << 10;

/// The timeout for connecting back to a joining manager.
pub const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest snapshot. A swarm of a hundred thousand tasks takes a few hundred megabytes.
pub const SNAPSHOT_BYTES: usize = 1 << 30;

/// The number of unsent frames that a worker session may hold.
pub const SESSION_FRAMES: usize = 16;

/// How long a worker may take to send its first frame.
pub const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a session request waits while there is no leader: two elections, and less than the worker's own timeout.
pub const SESSION_LEADER_WAIT: Duration = Duration::from_millis(1500);

/// How long a worker may leave its frames unread.
pub const SESSION_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between attempts of a request while there is no leader. A leadership change ends it early.
pub const CALL_RETRY: Duration = Duration::from_millis(100);

/// How long a joining manager keeps trying to be admitted: several elections, plus time to restore a leader.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between rounds of join attempts.
pub const JOIN_RETRY: Duration = Duration::from_millis(500);

/// How long a leader-only call waits while there is no leader: several elections. A longer wait means that quorum is
/// lost, which the user should learn quickly.
pub const LEADER_WAIT: Duration = Duration::from_secs(3);

/// How long a manager without a leader waits for the others to say whether they lead. It allows for repeated SYN packets
/// on a saturated link.
pub(crate) const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a leader that such a search has found counts as present. It spans two failed searches.
pub(crate) const LEADER_SEARCH_VALIDITY: Duration = Duration::from_secs(40);

/// How long to wait for the old leader's reply to a forwarded request after a leadership change: one round trip.
pub const REPLY_GRACE: Duration = Duration::from_millis(50);

/// How long leaders must keep reporting that this manager is not a member, with no leadership change, before it
/// believes them. A partitioned leader that missed this manager's join steps down sooner than this.
pub const REMOVAL_CONFIRM_DELAY: Duration = Duration::from_secs(3);

/// The maximum number of log subscribers per manager. Each needs a connection from every node that has tasks of its
/// target.
pub const LOG_READERS_MAX: usize = 256;

/// The number of line batches queued for one subscriber, across all nodes. Each node holds one more batch plus its
/// HTTP/2 window, and waits while the queue is full.
pub const LOG_BATCHES_QUEUED: usize = 4;

/// The largest batch of log lines from a node. A node sends about 64 KiB, plus at most one line of about 1 MiB.
pub const LOG_BATCH_BYTES_MAX: usize = 2 << 20;

/// How long a ready node may take to start publishing logs, enough to renew its session and connect.
pub const LOG_NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval for resending a log request to a node, since the first may have been lost with a session.
pub const LOG_REQUEST_RETRY: Duration = Duration::from_millis(500);

/// When following logs, the pause before retrying a node that did not publish.
pub const LOG_NODE_RETRY: Duration = Duration::from_secs(5);

/// The number of consecutive publications that may fail without a line before the node counts as missing.
pub const LOG_ATTEMPTS: u32 = 3;

/// How long a finished target must produce no output before its logs count as complete.
pub const LOG_SETTLE: Duration = Duration::from_secs(1);

/// The maximum size of a backup header. It is about 300 bytes, and later releases may add fields.
pub const BACKUP_HEADER_BYTES: usize = 64 << 10;

/// The number of PBKDF2-HMAC-SHA256 rounds for a backup's key. This is OWASP's recommendation and takes a third of a
/// second.
pub const PASSPHRASE_ROUNDS: u32 = 600_000;

/// The most rounds that a backup file may specify, which take a few seconds.
pub const PASSPHRASE_ROUNDS_MAX: u32 = 10_000_000;

/// The interval for polling whether this manager has caught up with the leader before a backup: a few leader
/// heartbeats.
pub const CATCH_UP_POLL: Duration = Duration::from_millis(100);

/// The minimum remaining lifetime of a new root CA. Rotation is manual work that should not recur every few weeks.
pub const ROOT_LIFE_LEFT_MIN: Duration = Duration::from_secs(365 * 24 * 3600);

/// The maximum number of certificates that are obtained at once.
pub(crate) const CERTIFICATE_JOBS_MAX: usize = 8;

/// The shortest time between two plans of the certificate jobs. Each plan reads all certificates.
pub(crate) const CERTIFICATE_PASS_INTERVAL: Duration = Duration::from_millis(200);

/// The longest sleep until a certificate is due, because the wall clock can be stepped.
pub(crate) const CERTIFICATE_SLEEP_MAX: Duration = Duration::from_secs(600);

/// How long a request to an ACME server may take, and how large its response may be.
pub(crate) const ACME_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const ACME_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// How long an outgoing proxy may take to open a tunnel. It leaves time for a direct connection.
pub(crate) const OUTGOING_PROXY_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the leader fetches the HTTP-01 challenge of a host whose last self-test failed.
pub(crate) const SELF_TEST_INTERVAL: Duration = Duration::from_secs(10);
/// How long the DNS lookup and each request of a self-test may take.
pub(crate) const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of a host's addresses that a self-test tries. Any others are left out.
pub(crate) const SELF_TEST_ADDRESSES_MAX: usize = 16;

/// How long a DNS server may take to answer one query.
pub(crate) const DNS_QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a DNS provider may take for one change of a name's records.
pub(crate) const DNS_CHANGE_TIMEOUT: Duration = Duration::from_mins(1);

/// The size of a DNS provider's response. It holds a page of Cloudflare's records.
pub(crate) const DNS_API_RESPONSE_BYTES_MAX: usize = 512 << 10;

/// The time for the lookup of a probed domain. It ends before the control plane asks for the next ones.
pub(crate) const DOMAIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The CNAMEs that are followed from a challenge's name. A longer chain is probably a loop.
pub(crate) const CNAME_CHAIN_MAX: usize = 8;

/// How often the authoritative servers are asked whether they have a DNS-01 challenge's record.
pub(crate) const PROPAGATION_INTERVAL: Duration = Duration::from_secs(2);
/// How long one job waits for a challenge's record. A longer wait takes several, so that other certificates get a turn.
pub(crate) const PROPAGATION_TURN: Duration = Duration::from_mins(2);

/// The requests to one account of a DNS provider within `DNS_API_WINDOW`. After 1,200, Cloudflare blocks all of the
/// user's requests, so some are left for other programs.
pub(crate) const DNS_API_REQUESTS_MAX: usize = 900;
pub(crate) const DNS_API_WINDOW: Duration = Duration::from_mins(5);

/// The pause after a DNS provider's rate limit that has no `Retry-After`, and the longest that it can ask for.
pub(crate) const DNS_API_PAUSE: Duration = Duration::from_mins(1);
pub(crate) const DNS_API_PAUSE_MAX: Duration = Duration::from_hours(1);

/// The accounts whose rate limits are tracked: one for each DNS provider that a swarm can have.
pub(crate) const DNS_ACCOUNTS_MAX: usize = 32;
/// The names whose zones are cached for one account. The cache is cleared when it is full.
pub(crate) const DNS_ZONES_CACHED: usize = 1024;

/// How much of an outside service's reason for a refusal is shown. It must fit in a problem's cause.
pub(crate) const REFUSAL_REASON_BYTES: usize = 300;
/// The shortest part of a secret that is removed from such a reason. Shorter ones occur in ordinary words.
pub(crate) const SECRET_PART_BYTES_MIN: usize = 4;

/// The TTL of the records that Shoal writes, in seconds. It is the shortest that Cloudflare accepts.
pub(crate) const DNS_RECORD_TTL: u32 = 60;

/// The seconds by which a name server's clock may differ, as RFC 8945 recommends.
pub(crate) const TSIG_CLOCK_SKEW: u16 = 300;

/// The pause after an ACME server's rate limit that has no `Retry-After`. It also spaces out checks of the renewal
/// time.
pub(crate) const ACME_PAUSE: Duration = Duration::from_secs(3600);
/// The longest pause that an ACME server can ask for.
pub(crate) const ACME_PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The lifetimes of the swarm's CA for routes, and of its certificates.
pub(crate) const ROUTE_CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
pub(crate) const ROUTE_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// The lifetime of the CA for users, and of the certificates of the port that serves them.
pub(crate) const USER_CA_LIFETIME: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// An OIDC issuer's keys are fetched at most this often, whatever tokens arrive.
pub(crate) const OIDC_REFRESH_MIN: Duration = Duration::from_secs(10);

/// A key that its issuer has withdrawn is accepted for at most this long.
pub(crate) const OIDC_KEYS_LIFETIME: Duration = Duration::from_secs(600);

/// How long a request to an OIDC issuer may take, and how large its response may be.
pub(crate) const OIDC_FETCH_TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const OIDC_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// How far an issuer's clock may differ, in seconds.
pub(crate) const OIDC_CLOCK_SKEW: f64 = 30.0;

/// Changes that arrive within this time lead to one plan of notifications.
pub(crate) const ALERT_PASS_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for a notification over HTTP. The Standard Webhooks specification recommends 15 to 30 seconds.
pub(crate) const ALERT_SEND_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeouts for each reply of a mail server, and for a whole mail. A server may delay every unknown recipient and
/// scan the data before it answers, and a mail that times out after its data is delivered twice.
pub(crate) const MAIL_REPLY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const MAIL_SEND_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const MAIL_QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a notification waits for the log lines that it quotes. The failing task's node may be the one that is down.
pub(crate) const ALERT_LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of a receiver's response body, which fits an OAuth token, and how long it may take after the status. A
/// larger or slower body is ignored.
pub(crate) const ALERT_RESPONSE_BYTES_MAX: usize = 32 << 10;
pub(crate) const ALERT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Slack splits a message at 4,000 characters, and Telegram and ntfy accept 4,096. This leaves room for a code fence.
pub(crate) const MESSAGE_TEXT_BYTES: usize = 3900;

/// Discord accepts 2,000 characters, including the code fence.
pub(crate) const DISCORD_TEXT_BYTES: usize = 1990;

/// The length of a mail's text, which fits all items of a message.
pub(crate) const MAIL_TEXT_BYTES: usize = 40_000;

/// How long the floating command may run. It must allow for a cloud's CLI, which waits until its action is complete,
/// but a hung run delays the next failover.
pub const FLOATING_COMMAND_TIMEOUT: Duration = Duration::from_mins(1);

/// How much of the floating command's output is logged.
pub const FLOATING_OUTPUT_BYTES: u64 = 8 << 10;
