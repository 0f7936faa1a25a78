//! All limits and rates of the simulator, each with its reason.

use std::time::Duration;

use shoal_backoff::Backoff;

/// The hosts in a fault test: as many as the project promises to support. A [`crate::network::HostSet`] holds at
/// most 64.
pub(crate) const HOSTS: usize = 50;

/// The hosts of one rack. They are few enough that services constrained to it compete there, and none starts as a
/// manager.
pub(crate) const RACK: std::ops::Range<usize> = 3..8;

/// The initial managers: the fewest that survive the loss of one.
pub(crate) const MANAGERS: usize = 3;

/// The concurrent clients. There are enough that their requests overlap at the leader.
pub(crate) const CLIENTS: usize = 4;

/// The compare-and-swap clients, which all write the same few objects as fast as they can. There are enough that they
/// interleave between each other's read and write.
pub(crate) const CAS_CLIENTS: usize = 3;

/// The nodes that compare-and-swap clients write, in addition to one service. They are initial managers, which others
/// also modify.
pub(crate) const SHARED_NODES: usize = 2;

/// The pause between a compare-and-swap client's requests. It is short so that many of them coincide with leader
/// changes.
pub(crate) const CAS_PAUSE_MILLIS: std::ops::Range<u64> = 5..400;

/// The maximum services per client. The swarm then has about two hundred tasks, several on each host.
pub(crate) const SERVICES_PER_CLIENT: usize = 4;

/// The maximum replicas per service.
pub(crate) const REPLICAS: u64 = 12;

/// How long the swarm may take to form without faults.
pub(crate) const FORMATION_MAX: Duration = Duration::from_secs(30);

/// How long faults are injected. It covers tens of faults and several elections.
pub(crate) const CHAOS_MILLIS: std::ops::Range<u64> = 8_000..25_000;

/// The interval between faults. Most overlap with the effects of the previous one.
pub(crate) const FAULT_MILLIS: std::ops::Range<u64> = 30..1_200;

/// How long a daemon or a host stays away. The range includes absences that are shorter than the heartbeat timeout,
/// within the node grace period, and longer than both.
pub(crate) const ABSENCE_MILLIS: std::ops::Range<u64> = 500..18_000;

/// How long a daemon continues after it has announced a restart, and how often a host that is shutting down checks
/// whether its tasks have stopped.
pub(crate) const DEPARTURE_STEP: Duration = Duration::from_millis(200);

/// How long clients continue after faults have stopped, which is a few changes each.
pub(crate) const CALM_WORK_MILLIS: std::ops::Range<u64> = 1..8_000;

/// How long the swarm may take to converge after faults have stopped. It is twice the sum of a worker's longest backoff
/// (30 s), a stop grace period, and the rolling updates in progress.
pub(crate) const CONVERGENCE_MAX: Duration = Duration::from_secs(150);

/// The interval between convergence checks.
pub(crate) const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// How long the swarm must stay converged for a run to pass. It exceeds every period in the cores that could disturb
/// it, except the full resync.
pub(crate) const STEADY: Duration = Duration::from_secs(4);

/// How many entries the log may grow by in the steady state, when nothing should be decided.
pub(crate) const STEADY_ENTRIES: u64 = 2;

/// The maximum queued outputs of a manager, and the maximum queued inputs. The swarm's hosts and tasks bound both.
pub(crate) const MANAGER_QUEUE: usize = 8192;

/// The maximum queued inputs of a worker: a few for each of its tasks.
pub(crate) const AGENT_QUEUE: usize = 1024;

/// The maximum scheduled events. Two frames per host, some timers and the Raft messages are far fewer.
pub(crate) const EVENTS: usize = 100_000;

/// The maximum events in a run. A run that exceeds it is livelocked.
pub(crate) const STEPS: u64 = 3_000_000;

/// The interval between a worker's heartbeats. It is the swarm's default.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);

/// How long either side of a worker's stream waits for a message before closing it, as in the real shells.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a worker waits for its session to be accepted, as in the real shell.
pub(crate) const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a worker tries to connect to a peer, as in the real worker.
pub(crate) const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A worker's initial and maximum pause between connection attempts, as in the real shell.
pub(crate) const RECONNECT: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(2),
};

/// How long a manager must be rejected as a non-member before it accepts that, as in the real shell.
pub(crate) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The consecutive redirects that a worker follows, as in the real shell.
pub(crate) const REDIRECTS: u32 = 3;

/// How long a client waits for a response. It is longer than an election, so most responses arrive.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a stack simulation retries a request while there is no leader. It covers several elections.
pub(crate) const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long nothing must change before a stack simulation counts as settled, in addition to the delays that its
/// services set. It exceeds the managers' longest built-in wait, which is 60 s for a task to stop.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(70);

/// The settle time while the leader has nothing pending, because it reacts to changes at once.
pub(crate) const SETTLE_TIME_MIN: Duration = Duration::from_secs(3);

/// The longest that one phase of a stack simulation runs. An update with long delays may take hours, and each simulated
/// hour costs seconds.
pub(crate) const PHASE_MAX: Duration = Duration::from_secs(6 * 3600);

/// The interval between a node's attempts to be admitted, to join, or to renew its certificate.
pub(crate) const NODE_RETRY: Duration = Duration::from_millis(500);

/// A node that was unreachable within this time may return with stale state. It is longer than any message is in
/// transit.
pub(crate) const RECENTLY_UNREACHABLE: Duration = Duration::from_secs(15);

/// The requests that are still open to a task when it leaves its route: the chance that a proxy has one, in
/// thousandths, and its longest duration, in milliseconds. With fifty proxies, most tasks have such a request
/// somewhere. Half of the requests outlast the three seconds that a stop waits for other hosts, and none outlasts the
/// stop grace period.
pub(crate) const OPEN_REQUESTS: (u32, u64) = (20, 6_000);

/// How long a slow routed task takes to listen. Its service's start period is only half as long.
pub(crate) const SLOW_START: Duration = Duration::from_secs(8);
