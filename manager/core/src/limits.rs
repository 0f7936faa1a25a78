//! All limits and timing constants of this crate, each with its reason.

mod access;
mod alerts;
mod backups;
mod certificates;
mod distribution;
mod floating;
mod maintenance;
mod moves;
mod problems;
mod releases;
mod routes;
mod traffic;
mod volumes;

use std::time::Duration;

use shoal_backoff::Backoff;

pub(crate) use access::*;
pub(crate) use alerts::*;
pub(crate) use backups::*;
pub(crate) use certificates::*;
pub(crate) use distribution::*;
pub(crate) use floating::*;
pub(crate) use maintenance::*;
pub(crate) use moves::*;
pub(crate) use problems::*;
pub(crate) use releases::*;
pub(crate) use routes::*;
pub(crate) use traffic::*;
pub(crate) use volumes::*;

/// The maximum size of a Raft message, excluding snapshot data. It must exceed the largest entry (one batch of
/// maximum-size objects) and stay below the managers' transport limit. A larger entry would never reach a follower.
pub const MESSAGE_BYTES: usize = 48 << 20;

/// The maximum bytes of entries in one append. A lagging follower catches up in few messages, none of which delays a
/// heartbeat.
pub const APPEND_BYTES: u64 = 1 << 20;

/// The maximum appends in flight to one follower. With [`APPEND_BYTES`], this bounds the memory that a slow follower
/// costs the leader.
pub const APPENDS_IN_FLIGHT: usize = 64;

/// The maximum weight of one batch of writes, where a task weighs 1. It keeps an entry well under [`MESSAGE_BYTES`].
pub const BATCH_WEIGHT: usize = 2 * PLAN_STEPS;

/// The batch weight of an object with a service spec, which may hold a large spec and the previous one.
pub const SERVICE_WEIGHT: usize = 100;

/// The published ports that add 1 to a service's batch weight. A service stores each port up to four times, so they
/// take about 14 KiB.
pub const PORTS_PER_WEIGHT: usize = 50;

/// The maximum published ports of one service. It covers the usual RTP and TURN ranges, and keeps the service's record
/// under 6 MiB.
pub const PORTS_PER_SERVICE: usize = 20_000;

/// The batch weight of a node, which may hold its description and a thousand standalone attachments.
pub const NODE_WEIGHT: usize = 40;

/// The batch weight of a secret or config. Two of [`CONFIG_BYTES`] and two thousand tasks fit in one entry.
pub const SECRET_OR_CONFIG_WEIGHT: usize = BATCH_WEIGHT / 2;

/// The exclusive size limit of a secret, as in swarm mode.
pub const SECRET_BYTES: usize = 500 << 10;

/// The exclusive size limit of a config, as in swarm mode.
pub const CONFIG_BYTES: usize = 1000 << 10;

/// The maximum total size of all secrets and configs. Every manager keeps them in memory and writes them to every
/// snapshot, along with the rest of the state.
pub const SECRET_AND_CONFIG_TOTAL_BYTES: usize = 256 << 20;

/// The maximum concurrent requests to one secret driver. A hung driver then costs little, and one that responds in
/// milliseconds serves a thousand tasks per second.
pub const DRIVER_CONCURRENCY: usize = 8;

/// The delays before a failed driver request is retried. The first is short so that a plugin that has just started is
/// found soon, and a driver that has been fixed is noticed within a minute.
pub const DRIVER_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    longest: Duration::from_secs(60),
};

/// The maximum length of a driver name. It is part of a file name, which is limited to 255 characters.
pub const DRIVER_NAME_LENGTH: usize = 200;

/// The maximum length of a secret or config name, as in swarm mode.
pub const SECRET_OR_CONFIG_NAME_LENGTH: usize = 64;

/// The maximum secrets and configs per task. Each is a mount, and the kernel allows 100,000 mounts for all containers
/// of a host.
pub const SECRETS_AND_CONFIGS_PER_TASK: usize = 256;

/// The bytes of secrets and configs after which an assignment diff is closed; the last object may exceed it. The rest
/// follows in the next diff, so that none is too large for a message.
pub const SECRET_BYTES_PER_DIFF: usize = 4 << 20;

/// The maximum encoded size of the spec of a service or any other object. Several fit in one log entry.
pub const SPEC_BYTES: usize = 512 << 10;

/// The number of validation errors listed for one request. The rest are counted.
pub const PROBLEMS_REPORTED: usize = 20;

/// The maximum length of one validation error. A longer one echoes a long value, so its middle is cut out.
pub const PROBLEM_BYTES: usize = 1000;

/// The maximum length of a text field in a task status: a few lines of an error. A batch of them fits in one entry.
pub const STATUS_TEXT_BYTES: usize = 1024;

/// The maximum nano-CPUs accepted from a node. It is far above any real host, and far below the point where sums
/// overflow.
pub const NODE_NANO_CPUS_MAX: i64 = 100_000 * 1_000_000_000;

/// The maximum memory accepted from a node: 1 PiB.
pub const NODE_MEMORY_MAX: i64 = 1 << 50;

/// The bytes of committed entries that a member applies in one call, which is two or three thousand tasks. A lagging
/// member takes several calls, and responds to its leader between them.
pub const APPLIED_BYTES: usize = 512 << 10;

/// The number of proposed but unapplied entries at which the leader pauses reconciliation. It is about one second on a
/// slow disk.
pub const PROPOSALS_IN_FLIGHT: u64 = 1024;

/// The maximum requests, including reads, that may wait for a quorum. Further requests are rejected as overload.
pub const REQUESTS_PENDING: usize = 4096;

/// The size of the in-memory log that triggers a snapshot, even if it has few entries.
pub const LOG_BYTES: usize = 8 << 20;

/// The log must also grow to 1/`LOG_SHARE` of the last snapshot's size before the next snapshot. Snapshots then cost a
/// small multiple of the log writes, whatever the swarm's size.
pub const LOG_SHARE: usize = 4;

/// How many ticks a snapshot created for a follower is kept, in case it must be resent.
pub const SNAPSHOT_KEPT_TICKS: u32 = 200;

/// The entries per chunk of a copy-on-write map. It is small enough that the first write after a snapshot takes
/// microseconds, and large enough that a snapshot of a million entries takes a millisecond.
pub const CHUNK_ENTRIES: usize = 64;

/// The tasks per block of a snapshot. They share common values, and are in memory twice while the block is written.
pub const BLOCK_TASKS: usize = 4096;

/// The maximum steps in one plan; the rest goes into the next. One iteration executes several plans and the followers
/// then apply them, which together takes less than a heartbeat interval even on busy CPUs.
pub const PLAN_STEPS: usize = 1_000;

/// The classes of tasks whose rejecting nodes one scheduling pass leaves for the next. Each takes 32 bytes for each
/// such node, until the last pass. The other classes check their nodes again.
pub const REJECTED_CLASSES_REMEMBERED: usize = 16;

/// The maximum work of a leader in one call, in tasks examined. However much there is to reconcile, it still replies
/// and sends heartbeats at least ten times per second.
pub const ITERATION_WORK: usize = 20_000;

/// How long assignments of new tasks may be held back while more are being created. Batching lets a thousand workers
/// receive theirs sooner.
pub const ASSIGNMENT_BATCH_DELAY: Duration = Duration::from_millis(500);

/// The cost of executing one step, in units of [`ITERATION_WORK`].
pub const STEP_WORK: usize = 10;

/// The steps per plan for a throttled service. They take about as long as one disk write.
pub const PLAN_STEPS_THROTTLED: usize = 100;

/// The work at which reconciling one service counts as expensive. It takes about a millisecond, and several in a row
/// would delay requests noticeably.
pub const HEAVY_WORK: usize = PLAN_STEPS_THROTTLED * STEP_WORK;

/// How long large services stay throttled after a request. Clients send several requests in a row, and poll five times
/// per second.
pub const THROTTLE_WINDOW: Duration = Duration::from_millis(500);

/// How long a throttled service pauses per unit of work. It then gets about a sixth of the managers' time, and grows by
/// two to four thousand tasks per second.
pub const THROTTLE_PAUSE_PER_WORK: Duration = Duration::from_micros(20);

/// The longest throttling pause. It is shorter than the default restart delay.
pub const THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The number of a service's tasks without a node or an address at which no more are created. Each is retried whenever
/// anything is freed, and more of them would add no information.
pub const BLOCKED_TASKS_MAX: usize = 2_000;

/// The maximum slots that one plan removes from a service. It is higher than the usual plan size because every such
/// plan ranks all slots.
pub const SLOTS_REMOVED_AT_ONCE: usize = 5 * PLAN_STEPS;

/// The tasks that a full resync examines per tick, which takes 5 ms. A million tasks take a minute and a half.
pub const SWEEP_WORK: usize = 1_000;

/// The maximum reconcile rounds in one call. Each round reacts to the previous one's changes. The longest chain (admit,
/// allocate, reconcile, place) has four links, and a reconciler that never converges must not block the manager.
pub const PASS_ROUNDS: usize = 12;

/// The interval between full resyncs, which recover from any missed change.
pub const FULL_PASS_PERIOD: Duration = Duration::from_secs(30);

/// The heartbeats that a node may miss before it is marked down, as in swarm mode.
pub const HEARTBEATS_MISSED: u32 = 3;

/// How long a node keeps its tasks while only its daemon is away, unless the swarm sets another period. It covers a
/// package upgrade and a slow restart.
pub const NODE_GRACE_DEFAULT: Duration = Duration::from_secs(60);

/// How long peers must have found a host's kernel silent before that overrides the node grace period. It is the
/// shortest silence after which default heartbeats time out, so a lost host fails over equally fast in both cases.
pub const HOST_SILENCE: Duration = Duration::from_secs(2);

/// The factor by which a new leader extends the heartbeat timeout, because workers must first find it.
pub const NEW_LEADER_GRACE: u32 = 2;

/// The cap on that factor while workers keep arriving at a new leader. A thousand workers take several seconds, but
/// lost tasks must eventually be replaced.
pub const NEW_LEADER_GRACE_MAX: u32 = 10;

/// The longest gap between two calls that counts toward heartbeat timeouts. A leader handles heartbeats ten times per
/// second, so a longer gap means that it was stopped or busy.
pub const LISTENING_GAP_MAX: Duration = Duration::from_secs(1);

/// The shortest effective heartbeat period. A zero period would mark every node down.
pub const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

/// How long a node may be down before its tasks are orphaned and their addresses released. It is also the maximum of
/// the label `shoal.node-grace-period`.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// How long a replacement waits for the previous task beyond that task's stop grace period. It covers connection
/// draining, the kill and the worker's report. With the default grace period the total is swarm mode's 60 seconds.
pub const STOP_WAIT_MARGIN: Duration = Duration::from_secs(50);

/// The delay before the first restart if the service sets none. It is swarm mode's default.
pub const RESTART_DELAY: Duration = Duration::from_secs(5);

/// The stop grace period if the task sets none. It is swarm mode's default.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// After a task has waited this long for its predecessor to stop, its explanation says how to kill the predecessor. This
/// is longer than the two default grace periods of a routed task.
pub(crate) const SLOW_STOP: Duration = Duration::from_secs(30);

/// The restart delays of a task that keeps exiting. At the longest, a thousand tasks that never start cost a few log
/// entries per second, and an external fix is noticed within minutes.
pub const RESTART_BACKOFF: Backoff = Backoff {
    first: RESTART_DELAY,
    longest: Duration::from_secs(5 * 60),
};

/// While a node has a full disk, the restart delay stops growing once it is this long.
pub(crate) const FULL_DISK_RESTART_DELAY: Duration = Duration::from_secs(12);

/// How long a task without a health check must run to reset the restart backoff.
pub const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// [`RESTART_BACKOFF`] for a task with Compose's life cycle. It is that of Docker's restart policies.
pub const COMPOSE_RESTART_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(60),
};

/// [`BACKOFF_RESET_AFTER`] for a task with Compose's life cycle, as in Docker.
pub const COMPOSE_BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10);

/// The number of irreplaceable tasks named in a drained node's status. The rest are counted.
pub const DRAIN_BLOCKED_NAMES: usize = 3;

/// The maximum concurrent rebalancing moves in the whole swarm. It is low enough that the image pulls and starts cause
/// no disruption.
pub const REBALANCED_AT_ONCE: usize = 5;

/// How long a node must have been ready before tasks are rebalanced onto it, so that a flapping node gets none. A
/// service also waits at least this long after a failed move.
pub const REBALANCE_COOLDOWN: Duration = Duration::from_secs(10);

/// The number of a service's task failures on a node within [`FAILURE_WINDOW`] at which other nodes are preferred.
pub const FAILURES_MAX: usize = 5;

/// How long a task failure counts against a node.
pub const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// The failures remembered per service. It is enough to detect [`FAILURES_MAX`] on each of many nodes.
pub const FAILURES_REMEMBERED: usize = 1024;

/// The ticks between the election timeouts of two members. Their ticks are not synchronized, and one must have time to
/// win before the other campaigns.
pub const ELECTION_STAGGER_TICKS: usize = 2;

/// The ticks during which a member repeats its pre-vote, and during which a member that granted one does not campaign
/// itself. It allows two round trips on managers that a thousand workers are calling at once.
pub const PRE_VOTE_TICKS: usize = 4;

/// Every member's election timeout is within this multiple of the shortest timeout. With ten ticks, that staggers
/// fifteen managers.
pub const ELECTION_TIMEOUT_SPREAD: usize = 4;

/// A manager is unreachable after this many election timeouts without a message.
pub const REACHABLE_ELECTIONS: u32 = 2;

/// The maximum lag, in entries, at which a learner is promoted to voter. It then catches up within one round trip.
pub const LEARNER_LAG: u64 = 100;

/// The range for published ports that the user does not specify, as in swarm mode.
pub const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// The VXLAN ID of the ingress network. It is the first one that swarm mode allocates.
pub const INGRESS_VNI: u32 = 4096;

/// The default ingress subnet, at the end of swarm mode's default pool. It holds 65,000 tasks and nodes.
pub const INGRESS_SUBNET: (std::net::Ipv4Addr, u8) = (std::net::Ipv4Addr::new(10, 255, 0, 0), 16);

/// The bits that the ingress subnet adds to the prefix of a custom pool. Two bits take a quarter, which leaves most of
/// the pool for other networks.
pub const INGRESS_SHARE: u8 = 2;

/// The minimum CPU reservation or limit, in nano-CPUs, as in swarm mode.
pub const NANO_CPUS_MIN: i64 = 1_000_000;

/// The minimum memory reservation or limit, in bytes, as in swarm mode.
pub const MEMORY_MIN: i64 = 4 << 20;

/// The shortest duration in a health check, as in swarm mode.
pub const HEALTH_DURATION_MIN: Duration = Duration::from_millis(1);

/// The shortest lifetime of a node certificate, as in swarm mode.
pub const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(3600);

/// The longest lifetime of a node certificate: 114 years, which users request to mean forever. Timestamps end in the
/// year 2262.
pub const CERTIFICATE_LIFETIME_MAX: Duration = Duration::from_secs(1_000_000 * 3600);

/// The maximum length of a service name, as in swarm mode. It is part of a hostname.
pub const SERVICE_NAME_LENGTH: usize = 63;

/// The maximum length of a node name, which is that of a full DNS name.
pub const NODE_NAME_LENGTH: usize = 253;

/// The maximum length of a hostname on Linux (`__NEW_UTS_LEN`).
pub const HOSTNAME_LENGTH: usize = 64;

/// The maximum replicas of one service. It is more than the ingress network has addresses, and low enough to catch
/// typos.
pub const REPLICAS_MAX: u64 = 100_000;

/// The VXLAN IDs that the leader allocates: from above the ingress network's to the protocol's maximum (RFC 7348).
pub const VNIS: std::ops::RangeInclusive<u32> = 4097..=0xff_ffff;

/// The VXLAN IDs that a user may choose. As in swarm mode, they include those below the allocated ones.
pub const REQUESTED_VNIS: std::ops::RangeInclusive<u32> = 1..=0xff_ffff;

/// The address pool for subnets unless the swarm has custom pools. It is swarm mode's default.
pub const DEFAULT_POOL: (std::net::Ipv4Addr, u8) = (std::net::Ipv4Addr::new(10, 0, 0, 0), 8);

/// The default prefix length of a subnet from the pools, as in swarm mode. It holds 253 tasks and services.
pub const SUBNET_SIZE: u8 = 24;

/// The prefix length of an IPv6 subnet from the swarm's pool. Hosts and tools assume it for a link (RFC 4291).
pub const IPV6_SUBNET_SIZE: u8 = 64;

/// The longest prefix of an IPv6 subnet on a dual-stack network. Its addresses embed the IPv4 address in the last 32
/// bits.
pub const DUAL_STACK_IPV6_PREFIX_MAX: u8 = 96;

/// The minimum link MTU for IPv6, in bytes (RFC 8200).
pub const IPV6_MTU: u32 = 1280;

/// The maximum subnets per network. Each is a route on every host that has the network.
pub const SUBNETS_PER_NETWORK: usize = 16;

/// The maximum length of a network name. It is that of a DNS label, because containers may look up NAME.NETWORK.
pub const NETWORK_NAME_LENGTH: usize = 63;

/// The maximum overlay networks per task. Its interfaces are numbered with one digit or letter, and ingress and the
/// bridge take one each.
pub const OVERLAYS_MAX: usize = 60;

/// How long a new task in an update may take to listen on its routes' ports, unless its spec has a start period. It
/// equals the time for which a request waits for a sleeping service to wake.
pub const LISTEN_LIMIT: Duration = Duration::from_secs(60);

/// How long a finished update waits for a lagging node. It then completes and names the node.
pub const CONVERGENCE_MAX: Duration = Duration::from_secs(10);

/// The interval between checks for lagging nodes.
pub const CONVERGENCE_POLL: Duration = Duration::from_millis(200);

/// How long a service removal or port change waits for the nodes. It is within the API request timeout.
pub const BARRIER_MAX: Duration = Duration::from_secs(2);

/// The number of nodes that must report a peer as unreachable before all nodes avoid it. A single reporter may be at
/// fault itself.
pub const REPORTS_TO_SUSPECT: usize = 2;

/// How long a verification waits for the nodes. A node with a thousand services reads its kernel state in a second.
pub const VERIFICATION_MAX: Duration = Duration::from_secs(5);

/// The maximum differences accepted from one node. It is one more than a correct worker reports.
pub const DIFFERENCES_MAX: usize = 101;

/// The maximum length of one difference: a line with the addresses of a hundred tasks.
pub const DIFFERENCE_CHARS_MAX: usize = 2048;

/// The longest time that a peer is unreachable on the data path before that is reported. Users learn of it within ten
/// seconds, and a dead node is usually marked down earlier.
pub const PATH_FAULT_DELAY_MAX: Duration = Duration::from_secs(8);

/// How long a report of a blocked encrypted tunnel must last before it is shown. The worker has already waited, so this
/// only covers the handshake of a peer that has just returned.
pub const TUNNEL_FAULT_DELAY: Duration = Duration::from_secs(2);

/// The path MTU between hosts that IPv6 in overlay networks needs, in bytes: 1,280 plus the tunnel headers.
pub const PATH_MTU_IPV6: u32 = 1350;

/// The clock skew that is reported, in milliseconds. Hosts synchronized by NTP differ by less than a second, and more
/// than a few seconds makes log timestamps misleading.
pub const CLOCK_SKEW_REPORTED_MS: u64 = 5_000;

/// The smallest change that updates a stored clock offset, in milliseconds. It exceeds the measurement jitter.
pub const CLOCK_SKEW_STEP_MS: u64 = 1_000;

/// The number of hosts named in a network fault message. The rest are counted.
pub const PATH_FAULT_NAMES: usize = 3;

/// The maximum tasks in a swarm for dry runs: three services of the maximum size. The leader first scans all tasks,
/// which blocks it for a tenth of a second.
pub const DRY_RUN_TASKS_MAX: usize = 300_000;

/// The objects that a dry run examines per tick, plus at most one more pass. It blocks the leader for tens of
/// milliseconds.
pub const DRY_RUN_WORK_PER_TICK: u64 = 30_000;

/// The maximum concurrent dry runs. Each holds a copy of the store.
pub const DRY_RUNS_MAX: usize = 2;

/// How long a dry run continues before its partial result is returned. It is within the API request timeout.
pub const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(8);

/// The work budget of a dry run that does not run on a leader.
pub const DRY_RUN_WORK_OFFLINE: u64 = 100_000_000;

/// The simulated time that a worker takes to act in a dry run. It only needs to order events.
pub const DRY_RUN_STEP: Duration = Duration::from_millis(1);

/// The maximum tasks listed per service in a forecast.
pub const FORECAST_TASKS_MAX: usize = 1000;

/// The maximum services, and the maximum volumes, listed per failure domain.
pub const LOSSES_MAX: usize = 20;

/// The maximum task groups explained per service. Each comes with a line for every node.
pub const EXPLANATIONS_MAX: usize = 20;

/// How long the explanation of a service names a failed task that has been replaced. A failure during the night is
/// still shown in the morning.
pub const FAILURE_NOTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// The maximum routes stored per node. It is as many as a correct worker reports.
pub const ROUTES_PER_NODE: usize = 256;

/// The maximum ports of routes stored in a task's status. Services have a handful.
pub const ROUTED_PORTS_MAX: usize = 2048;

/// The maximum conflicting published ports named in a node's status.
pub const TAKEN_PORTS_PER_NODE: usize = 5;

/// The maximum standalone attachments per node. They are stored in the node's record.
pub const ATTACHMENTS_PER_NODE: usize = 1000;

/// The maximum DNS names of one attachment: the container's name, its ID and its aliases.
pub const ATTACHMENT_NAMES_MAX: usize = 64;

/// The maximum total size of the names of one node's attachments. It allows over a hundred bytes for each.
pub const ATTACHMENT_BYTES_PER_NODE: usize = 128 << 10;

/// The ticks after which a ReadIndex request is retried. It may be lost, and Raft drops it until the term's first entry
/// is committed.
pub const READ_INDEX_RETRY_TICKS: u32 = 5;

/// The interval between checks on what holds back an at-most-one task, which keeps its status current.
pub const AT_MOST_ONE_POLL: Duration = Duration::from_secs(1);

/// The days searched for the next run of a schedule. 29 February occurs at least every eight years.
pub const SCHEDULE_DAYS_MAX: usize = 366 * 8 + 2;

/// The maximum daylight saving transitions that the search for the next run crosses. There are two per year.
pub const CLOCK_CHANGES_MAX: usize = 20;

/// The maximum runs that a search skips because their local time repeats: every minute of the longest repeated period
/// in history, one day.
pub const RUNS_FOLDED_MAX: usize = 24 * 60 + 1;

/// A run that starts within this time of being due counts as on time. Electing a new leader takes a second.
pub const RUN_IN_TIME: Duration = Duration::from_secs(10);

/// The default number of runs kept in a scheduled job's history.
pub const RUNS_KEPT: usize = 3;

/// The maximum run history. Each run keeps its tasks, and their containers on the nodes.
pub const RUNS_KEPT_MAX: usize = 100;

/// The maximum concurrent runs of a job that allows overlap, so that one that never finishes cannot fill the swarm.
pub const RUNS_AT_ONCE: usize = 20;

/// The maximum missed runs skipped in one pass. A longer outage takes several passes.
pub const MISSED_RUNS_PER_PASS: usize = 1000;

/// The maximum cluster volumes in a swarm. The full list must fit in one response.
pub const VOLUMES_MAX: usize = 10_000;

/// The maximum tasks that use one cluster volume at once. They are stored in its record, which is written as a whole.
pub const VOLUME_USERS_MAX: usize = 2000;

/// The maximum bytes in the name or group of a cluster volume. It is CSI's limit for strings.
pub const VOLUME_NAME_LENGTH: usize = 128;

/// The maximum total size of a cluster volume's secrets. It is CSI's limit for maps.
pub const VOLUME_SECRET_BYTES: usize = 4096;

/// The addresses that a task status lists for a port bound to an interface: one per address family.
pub const ADDRESSES_PER_PORT: usize = 2;

/// The number of names listed in a message, such as the nodes that lack a format version. The rest are counted, so that
/// the message stays readable.
pub const OUTDATED_NODES_NAMED: usize = 10;
