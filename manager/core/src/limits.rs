//! Every bound of this crate, each with its reason.

use std::time::Duration;

/// Bytes of one consensus message without a snapshot's data: more than the largest entry, which is one batch of objects that
/// are as large as they may be, and less than what the managers send each other at once. An entry beyond it would never reach
/// a follower.
pub const MESSAGE_BYTES: usize = 48 << 20;

/// Bytes of entries in one append: a lagging follower catches up in few messages, none of which holds up a heartbeat.
pub const APPEND_BYTES: u64 = 1 << 20;

/// Appends under way to one follower. With [`APPEND_BYTES`] this bounds what a slow follower makes the leader keep.
pub const APPENDS_IN_FLIGHT: usize = 64;

/// Weight of one batch of writes, where a task weighs one: an entry then stays well under [`MESSAGE_BYTES`].
pub const BATCH_WEIGHT: usize = 2 * PLAN_STEPS;

/// What an object with a service's spec weighs in a batch: it may hold a large configuration, and the one before it.
pub const SERVICE_WEIGHT: usize = 100;

/// What a node weighs in a batch: it may hold what its worker says of itself and of a thousand containers of persons.
pub const NODE_WEIGHT: usize = 40;

/// What a secret or a config weighs in a batch: two of [`CONFIG_BYTES`] and two thousand tasks fit into one entry.
pub const PAYLOAD_WEIGHT: usize = BATCH_WEIGHT / 2;

/// A secret is smaller than this, in bytes, as swarm mode.
pub const SECRET_BYTES: usize = 500 << 10;

/// A config is smaller than this, in bytes, as swarm mode.
pub const CONFIG_BYTES: usize = 1000 << 10;

/// Bytes of all secrets and configs together: each manager holds them in memory, and writes them down with every snapshot,
/// which has other things to hold as well.
pub const PAYLOAD_BYTES_ALL: usize = 256 << 20;

/// Questions that one driver of secrets is asked at once: one that hangs then costs little, and one that answers within
/// milliseconds serves a thousand tasks in a second.
pub const DRIVER_QUESTIONS: usize = 8;

/// Before a driver that failed is asked again for the same: a plugin that was just started is found soon.
pub const DRIVER_RETRY: Duration = Duration::from_secs(1);

/// The longest that this doubles to: what was mended is noticed within a minute.
pub const DRIVER_RETRY_MAX: Duration = Duration::from_secs(60);

/// Characters of a driver's name: it is part of a file's, and those have 255.
pub const DRIVER_NAME_LENGTH: usize = 200;

/// Characters of a secret's or config's name, as swarm mode.
pub const PAYLOAD_NAME_LENGTH: usize = 64;

/// Secrets and configs of one task: each is a mount, and a kernel has 100,000 mounts for all containers of a host.
pub const PAYLOADS_A_TASK: usize = 256;

/// The most that a file's mode may say: permissions, no set-user-id.
pub const PAYLOAD_MODE_MAX: u32 = 0o777;

/// Bytes of secrets and configs told to a worker by one difference, beside the one that passes it: the rest follows in
/// the next, so that no difference is too large for a message.
pub const PAYLOAD_BYTES_A_DIFFERENCE: usize = 4 << 20;

/// Bytes of the spec of a service, encoded, and of any other object: several of them fit into one entry.
pub const SPEC_BYTES: usize = 512 << 10;

/// Problems of one request that its refusal names; the others are counted.
pub const PROBLEMS_TOLD: usize = 20;

/// Bytes of one problem's text: what is longer repeats a value that is, and its middle is left out.
pub const PROBLEM_BYTES: usize = 1000;

/// Bytes of a text in what a worker says of a task: some lines of an error. A batch of them fits into an entry.
pub const STATUS_TEXT_BYTES: usize = 1024;

/// The most processors that a node is believed to have, in billionths: far more than any host's, and far from where sums
/// of them end.
pub const NODE_NANO_CPUS_MAX: i64 = 100_000 * 1_000_000_000;

/// The most memory that a node is believed to have, in bytes: a pebibyte.
pub const NODE_MEMORY_MAX: i64 = 1 << 50;

/// Bytes of committed entries that a member applies in one call: two or three thousand tasks. One that lags behind takes
/// several, and hears and answers its leader between them.
pub const APPLIED_BYTES: usize = 512 << 10;

/// Entries proposed and not applied, after which the leader waits for the majority before it decides more. A second of
/// a slow disk.
pub const PROPOSALS_IN_FLIGHT: u64 = 1024;

/// Requests, reads too, that wait for the majority. Beyond it the door says that the leader is overloaded.
pub const REQUESTS_PENDING: usize = 4096;

/// Bytes of entries kept in memory after which a snapshot is taken, even if there are few entries.
pub const LOG_BYTES: usize = 8 << 20;

/// The log also grows to this part of the last snapshot before the next is taken: writing snapshots then costs a few times
/// what writing the log does, however large the swarm is.
pub const LOG_SHARE: usize = 4;

/// Entries kept for watchers that resume; older ones make them start anew.
pub const HISTORY_ENTRIES: usize = 1024;

/// Changes kept for watchers that resume.
pub const HISTORY_CHANGES: usize = 16 * 1024;

/// Changes of secrets and configs among [`HISTORY_CHANGES`]: each keeps up to a megabyte from being forgotten.
pub const HISTORY_PAYLOADS: usize = 32;

/// Ticks for which a snapshot made for a follower is kept: it may have to be sent again.
pub const SNAPSHOT_KEPT_TICKS: u32 = 200;

/// Entries of a map that are copied together when one of them changes while a snapshot holds them: few, so that the first
/// write after a snapshot takes microseconds; enough for a snapshot of a million entries to take a millisecond.
pub const SHELF_ENTRIES: usize = 64;

/// Tasks that a snapshot holds together: they share what they have in common, and are in memory twice while they are written.
pub const BLOCK_TASKS: usize = 4096;

/// Steps of one plan; what is left is for the next. A turn performs several, and the followers do the same behind it: together
/// that takes less than a heartbeat, also where the processors have other work.
pub const PLAN_STEPS: usize = 1_000;

/// What a leader looks at in one call, in tasks: it answers, and its heartbeats go out, ten times a second at least,
/// however much there is to decide.
pub const TURN_WORK: usize = 20_000;

/// How long a worker may wait to hear of new tasks while more are being made: told of several at once, a thousand workers are
/// told sooner.
pub const TOLD_TOGETHER: Duration = Duration::from_millis(500);

/// What performing a step counts for in [`TURN_WORK`].
pub const STEP_WORK: usize = 10;

/// Steps of a large service's plan while requests come: they take about as long as one write to a disk.
pub const PLAN_STEPS_GIVING_WAY: usize = 100;

/// A look at one service that is so much work takes a millisecond: requests would feel several in a row.
pub const HEAVY_WORK: usize = PLAN_STEPS_GIVING_WAY * STEP_WORK;

/// How long after a request large services give way: clients ask several things in a row, and poll five times a second.
pub const GIVING_WAY: Duration = Duration::from_millis(500);

/// How long a service rests after such a look while requests come, for each unit of work. It then has about a sixth of the
/// managers' time, and grows by two to four thousand tasks a second.
pub const REST_A_WORK: Duration = Duration::from_micros(20);

/// The longest such rest: less than a failed task waits for its successor by default.
pub const REST_MAX: Duration = Duration::from_secs(2);

/// Tasks of one service that were refused a node or an address, beyond which no more are made. Each is tried again whenever
/// anything is freed, and more of them would say nothing new.
pub const REFUSED_TASKS_MAX: usize = 2_000;

/// Slots that one plan takes from a service: more than others hold, because all are ranked for each.
pub const SLOTS_REMOVED_AT_ONCE: usize = 5 * PLAN_STEPS;

/// Tasks that a look at everything takes up at each tick: in 5 ms. A million tasks take a minute and a half.
pub const SWEEP_WORK: usize = 1_000;

/// Rounds of passes in one call. Each round answers what the one before has changed; a chain (admit, allocate,
/// reconcile, place) has four links, and a decider that never rests must not hold the manager.
pub const PASS_ROUNDS: usize = 12;

/// Between passes over everything, in case a wake-up was lost.
pub const FULL_PASS_PERIOD: Duration = Duration::from_secs(30);

/// Heartbeats missed before a node is down, as swarm mode.
pub const HEARTBEATS_MISSED: u32 = 3;

/// A new leader waits so many times longer: workers must first find it.
pub const NEW_LEADER_GRACE: u32 = 2;

/// As long as workers still come to a new leader it waits for the others, but no longer than so many times: a thousand of
/// them take some seconds, and what was lost must be replaced at last.
pub const NEW_LEADER_GRACE_MAX: u32 = 10;

/// The longest time between two calls in which a leader counts as having listened. It takes heartbeats ten times a second: if
/// more has passed, it was stopped or busy.
pub const LISTENED_AT_ONCE: Duration = Duration::from_secs(1);

/// The shortest heartbeat period that is acted upon: a zero period would take every node down.
pub const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

/// A node down for so long is given up; its tasks are orphaned and their addresses free.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// How long a replacement waits for the previous task beyond that task's stop grace period. It covers connection
/// draining, the kill and the worker's report. With the default grace period the total is swarm mode's 60 seconds.
pub const STOP_WAIT_MARGIN: Duration = Duration::from_secs(50);

/// Before the first restart of a task whose service names no delay: swarm mode's default.
pub const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Workers' patience with a task that was asked to end and names no other: swarm mode's default.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The longest that this delay doubles to: a thousand tasks that never start then cost a few entries a second, and what was
/// mended outside is noticed within minutes.
pub const RESTART_DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A task without a health check that ran for so long did not end too soon.
pub const RUN_WELL: Duration = Duration::from_secs(60);

/// Tasks that the message of a drained node names when nothing takes their place; the others are counted.
pub const LEFT_BEHIND_NAMES: usize = 3;

/// Tasks on the move at once, in the whole swarm, only to stand better: few enough that their images and starts disturb
/// nobody.
pub const REBALANCED_AT_ONCE: usize = 5;

/// How long a node has been ready before tasks move there to stand better: one that comes and goes gets none. A service
/// rests at least as long after a move that failed.
pub const REBALANCE_REST: Duration = Duration::from_secs(10);

/// Failures of a service's tasks on a node within [`FAILURE_WINDOW`] that make other nodes come first.
pub const FAILURES_MAX: usize = 5;

/// In which failures count.
pub const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// Failures remembered a service: enough to tell [`FAILURES_MAX`] on each of many nodes.
pub const FAILURES_REMEMBERED: usize = 1024;

/// Ticks between the elections that two members would begin: their ticks are not in step, and one of the two must have time
/// to be elected before the other begins.
pub const TICKS_APART: usize = 2;

/// Ticks for which a member asks again whether others would elect it, and for which one that would does not begin itself: two
/// questions and their answers on managers that a thousand workers call at once.
pub const TICKS_ASKING: usize = 4;

/// All members have had their turn after this many of the shortest timeouts: fifteen managers, where each has ten ticks.
pub const TURNS_SHARE: usize = 4;

/// A manager that was not heard for so many elections is unreachable.
pub const REACHABLE_ELECTIONS: u32 = 2;

/// A learner that lacks at most so many entries becomes a voter: it catches up within a round trip.
pub const LEARNER_LAG: u64 = 100;

/// Ports that are chosen when the user names none, as swarm mode.
pub const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// The routing mesh's VXLAN network identifier: the first that swarm mode gives out.
pub const INGRESS_VNI: u32 = 4096;

/// The routing mesh's subnet: room for 65,000 tasks and nodes, at the end of swarm mode's default pool.
pub const INGRESS_SUBNET: (std::net::Ipv4Addr, u8) = (std::net::Ipv4Addr::new(10, 255, 0, 0), 16);

/// Of a pool that a swarm was given, the routing mesh takes this power of a half: a quarter leaves most to others.
pub const INGRESS_SHARE: u8 = 2;

/// The least that may be reserved or allowed of a CPU, in billionths, as swarm mode.
pub const NANO_CPUS_MIN: i64 = 1_000_000;

/// The least that may be reserved or allowed of memory, in bytes, as swarm mode.
pub const MEMORY_MIN: i64 = 4 << 20;

/// The shortest duration in a health check, as swarm mode.
pub const HEALTH_DURATION_MIN: Duration = Duration::from_millis(1);

/// The shortest life of a node's certificate, as swarm mode.
pub const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(3600);

/// The longest: 114 years, which people ask for when they mean for ever. Times are told up to the year 2262.
pub const CERTIFICATE_LIFETIME_MAX: Duration = Duration::from_secs(1_000_000 * 3600);

/// Characters of a service's name, as swarm mode: it is part of a host name.
pub const SERVICE_NAME_LENGTH: usize = 63;

/// Characters of the name that a node is given: those of a whole host name in DNS.
pub const NODE_NAME_LENGTH: usize = 253;

/// What Linux takes for a host's name (`__NEW_UTS_LEN`).
pub const HOSTNAME_LENGTH: usize = 64;

/// Replicas of one service: more than the ingress network has addresses, and far below what a number's misprint asks.
pub const REPLICAS_MAX: u64 = 100_000;

/// VXLAN network identifiers of user's networks: above the routing mesh's, up to the protocol's end (RFC 7348).
pub const VNIS: std::ops::RangeInclusive<u32> = 4097..=0xff_ffff;

/// Where subnets come from unless the swarm was made with pools of its own: swarm mode's default.
pub const DEFAULT_POOL: (std::net::Ipv4Addr, u8) = (std::net::Ipv4Addr::new(10, 0, 0, 0), 8);

/// Prefix of a subnet from the pools unless said otherwise: swarm mode's default, room for 253 tasks and services.
pub const SUBNET_SIZE: u8 = 24;

/// Prefix of an IPv6 subnet from the swarm's own pool: what every host and tool takes for one link (RFC 4291).
pub const IPV6_SUBNET_SIZE: u8 = 64;

/// The longest prefix of an IPv6 subnet beside one of IPv4: its addresses end in those.
pub const IPV6_PREFIX_BESIDE_IPV4: u8 = 96;

/// The least that links must carry where IPv6 is spoken, in bytes (RFC 8200).
pub const IPV6_MTU: u32 = 1280;

/// Subnets of one network: each is a route on every host that carries it.
pub const SUBNETS_A_NETWORK: usize = 16;

/// Characters of a network's name: what a DNS label may have, because containers may ask for NAME.NETWORK.
pub const NETWORK_NAME_LENGTH: usize = 63;

/// Overlay networks of one task: its interfaces are numbered by one digit or letter, and ingress and bridge have one each.
pub const OVERLAYS_MAX: usize = 60;

/// How long an update that is done but for a host that lags stays open: that host is then named, and not waited for.
pub const CONVERGENCE_MAX: Duration = Duration::from_secs(10);

/// Between two looks whether hosts still lag.
pub const CONVERGENCE_LOOK: Duration = Duration::from_millis(200);

/// How long the removal of a service, or a change of its ports, waits for the hosts: within the patience of the door.
pub const BARRIER_MAX: Duration = Duration::from_secs(2);

/// Hosts that can't reach another before all are kept from it: one alone may be at fault itself.
pub const COMPLAINTS_BELIEVED: usize = 2;

/// How long a comparison of all kernels waits for the hosts: one with a thousand services reads its own in a second.
pub const VERIFICATION_MAX: Duration = Duration::from_secs(5);

/// Differences that are taken from one host: one more than an honest one tells.
pub const DIFFERENCES_MAX: usize = 101;

/// Characters of such a difference: a line with the addresses of a hundred tasks.
pub const DIFFERENCE_CHARS_MAX: usize = 2048;

/// How long a host is silent on the data path, at most, before that is said of those who find it: users hear of it within
/// ten seconds, and a host that has died is mostly found down before.
pub const PATH_FAULT_SETTLED_MAX: Duration = Duration::from_secs(8);

/// What packets between hosts must be able to have for IPv6 within overlay networks, bytes: 1,280, and the tunnel's headers.
pub const PATH_MTU_IPV6: u32 = 1350;

/// A difference between hosts' clocks is said from here on, in milliseconds: hosts whose time a server sets differ by less
/// than one second, and one that counts seconds in logs is misled by more than a few.
pub const CLOCK_SKEW_SAID_MS: u64 = 5_000;

/// What is held of a clock follows what is read in steps of so much, in milliseconds: more than readings waver.
pub const CLOCK_SKEW_STEP_MS: u64 = 1_000;

/// Hosts that a remark names; the others are counted.
pub const PATH_FAULT_NAMES: usize = 3;

/// Tasks of a swarm whose future is looked at: three services of the largest size. The leader looks at each of them first,
/// and does nothing else for that tenth of a second.
pub const FORESIGHT_TASKS_MAX: usize = 300_000;

/// Things that are looked at ahead between two ticks, and one pass more: the leader does nothing else for that long, tens
/// of milliseconds.
pub const FORESIGHT_WORK: u64 = 30_000;

/// Looks ahead under way: each holds a copy of the tables.
pub const FORESIGHTS_MAX: usize = 2;

/// How long one look ahead goes on before it is answered as far as it has come: within the patience of the door.
pub const FORESIGHT_MAX: Duration = Duration::from_secs(8);

/// What one look ahead may cost where no leader waits for it.
pub const FORESIGHT_WORK_ALONE: u64 = 100_000_000;

/// What a worker takes to do what it is told, where that is not waited for: enough for the order of things to be seen.
pub const FORESIGHT_STEP: Duration = Duration::from_millis(1);

/// Tasks of one service that are told of in a forecast.
pub const FORECAST_TASKS_MAX: usize = 1000;

/// Services that are told of for each failure domain, and volumes.
pub const LOSSES_MAX: usize = 20;

/// Groups of tasks of one service of which it is said where they stand: each comes with a line for every node.
pub const EXPLANATIONS_MAX: usize = 20;

/// Routes of one host that are kept: as many as an honest one tells.
pub const ROUTES_A_NODE: usize = 256;

/// Published ports that are others' on one node, as its status names them.
pub const TAKEN_PORTS_A_NODE: usize = 5;

/// Containers of persons on one node that may be on networks of the swarm: they are written with their node.
pub const GUESTS_A_NODE: usize = 1000;

/// Names of one such container on a network: its own, its id's, and aliases.
pub const GUEST_NAMES_MAX: usize = 64;

/// Bytes of the names of all such containers of one node: a hundred and more for each.
pub const GUEST_BYTES_A_NODE: usize = 128 << 10;

/// Ticks after which the majority is asked anew whether this manager leads: a question may be lost, and is refused before the
/// first entry of a term is committed.
pub const MAJORITY_ASKED_AGAIN: u32 = 5;

/// Between two looks at what keeps the only task of a service from starting: what is said of it stays true.
pub const HELD_BACK_LOOK: Duration = Duration::from_secs(1);

/// Days that are searched for the next run of a schedule: 29 February comes after eight years at the latest.
pub const SCHEDULE_DAYS_MAX: usize = 366 * 8 + 2;

/// Changes of the clocks that the search for the next run goes beyond: two a year.
pub const CLOCK_CHANGES_MAX: usize = 20;

/// Runs that a search passes because clocks show their time again: every minute of the longest time that was ever
/// doubled, a day.
pub const RUNS_FOLDED_MAX: usize = 24 * 60 + 1;

/// A run that begins so soon after its time is in time: a new leader takes a second.
pub const RUN_IN_TIME: Duration = Duration::from_secs(10);

/// Runs of a scheduled job that are kept, unless it says otherwise.
pub const RUNS_KEPT: usize = 3;

/// The most that it may say: each keeps its tasks, and their containers on hosts.
pub const RUNS_KEPT_MAX: usize = 100;

/// Runs of a job that may overlap go on side by side up to this number: one that never ends must not fill the swarm.
pub const RUNS_AT_ONCE: usize = 20;

/// Missed runs that are counted off in one pass; a leader that was away for longer needs several.
pub const RUNS_SETTLED_AT_ONCE: usize = 1000;

/// The least time between two questions to a registry for a service that follows its image's tag.
pub const IMAGE_WATCH_MIN: Duration = Duration::from_secs(10);

/// Cluster volumes of a swarm: a list of all is one answer.
pub const VOLUMES_MAX: usize = 10_000;

/// Tasks that have one cluster volume at once: they stand in its record, which is written whole.
pub const VOLUME_USERS_MAX: usize = 2000;

/// Bytes of the name of a cluster volume, and of its group: CSI's limit of strings.
pub const VOLUME_NAME_LENGTH: usize = 128;

/// Bytes of all secrets of a cluster volume: CSI's limit of maps.
pub const VOLUME_SECRET_BYTES: usize = 4096;

/// Addresses that a status names of a port which is bound to an interface: one of each family.
pub const ADDRESSES_A_PORT: usize = 2;

/// Nodes that a message about format versions names. The rest are counted, so that the message stays readable.
pub const OUTDATED_NODES_NAMED: usize = 10;

/// The longest duration in a label. It is the longest that any release has accepted, and cannot overflow a deadline.
pub(crate) const LABEL_DURATION_MAX: Duration = Duration::from_hours(24 * u32::MAX as u64);
