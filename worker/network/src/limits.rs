//! Limits of the data path, each with its reason.

use std::time::Duration;

/// Commands waiting for the network thread. Each waits for one reply, so the bound is the number of tasks that the
/// worker starts or stops at once, with room.
pub(super) const COMMANDS_WAITING: usize = 256;

/// Namespaces made ahead of need: a burst of task starts is served from them while more are made.
pub(super) const SPARE_NAMESPACES: usize = 8;

/// Local networks of one host: their default pools hold 31 subnets, and each bridge costs every container's neighbours
/// a rule or two.
pub(super) const LOCAL_NETWORKS_MAX: usize = 1000;

/// Bytes taken by VXLAN over IPv4: outer Ethernet 14, IPv4 20, UDP 8, VXLAN 8.
pub(super) const VXLAN_OVERHEAD_V4: u32 = 50;

/// As above, with an outer IPv6 header of 40.
pub(super) const VXLAN_OVERHEAD_V6: u32 = 70;

/// The least that a link must carry where IPv6 is spoken, bytes (RFC 8200): the kernel has no IPv6 on others.
pub(super) const IPV6_MTU: u32 = 1280;

/// Elements in one netlink message: an attribute holds at most 65,535 bytes and an element takes at most 64.
pub(super) const ELEMENTS_A_MESSAGE: usize = 1000;

/// Send buffer of netlink sockets, bytes: a whole ruleset travels as one batch in one datagram.
pub(super) const SEND_BUFFER: usize = 8 << 20;

/// How often the kernel's ruleset is compared with what it was told.
pub(super) const VERIFY_PERIOD: Duration = Duration::from_secs(5);

/// Requests in one datagram: their refusals must fit the receive buffer, 212,992 bytes by default, about 700 each.
pub(super) const REQUESTS_A_DATAGRAM: usize = 200;

/// Seconds that the kernel may take for an answer: a socket that waits longer has lost one.
pub(super) const ANSWER_SECONDS_MAX: i64 = 10;

/// Bytes of a packet where the underlay does not say: what every usual link takes.
pub(super) const UNDERLAY_MTU_USUAL: u32 = 1500;

/// Characters of a container's id: it names files.
pub(super) const CONTAINER_ID_LENGTH_MAX: usize = 128;

/// Interfaces of one container: their place is one letter of a link's name.
pub(super) const ATTACHMENTS_MAX: usize = 62;

/// Between two looks at a bridge's port: the kernel takes well under that when nothing else is going on.
pub(super) const PORT_WAIT: Duration = Duration::from_micros(200);

/// How long a bridge may take until it forwards through a new port: the kernel works off such changes at least once a
/// second.
pub(super) const PORT_WAIT_MAX: Duration = Duration::from_secs(3);

/// The kind of probes' frames: the first EtherType that IEEE 802 leaves to local experiments.
pub(super) const PROBE_ETHERTYPE: u16 = 0x88b5;

/// As long as a server of the host takes to start again, or to start with the host.
pub(super) const PORT_REST: Duration = Duration::from_secs(60);

/// Bytes that the tunnel of encrypted networks adds over IPv4: IPv4 20, UDP 8, WireGuard 32.
pub(super) const TUNNEL_OVERHEAD_V4: u32 = 60;

/// As above, with an outer IPv6 header of 40.
pub(super) const TUNNEL_OVERHEAD_V6: u32 = 80;

/// Threads in each direction, a queue of the device each: beyond that hosts have other work for their cores.
pub(super) const TUNNEL_QUEUES_MAX: usize = 4;

/// Send and receive buffer of the tunnel's sockets, bytes: what a 10 Gbit/s link brings while a thread is off its core
/// for 3 ms.
pub(super) const TUNNEL_BUFFER: usize = 4 << 20;

/// How long the tunnel's threads wait for something to carry before they look whether they should end.
pub(super) const TUNNEL_STOP_WAIT: Duration = Duration::from_millis(200);

/// How often the tunnel's sessions are tended: a quarter of what their library asks for at most.
pub(super) const TUNNEL_TEND: Duration = Duration::from_millis(250);

/// Between two tries whether the host's filters let in what comes out of the tunnel: people hear of it after two.
pub(super) const TUNNEL_KNOCK: Duration = Duration::from_secs(3);

/// From the first handshake that was not answered to the next: a daemon that restarts is back within it.
pub(super) const TUNNEL_HANDSHAKE_FIRST: Duration = Duration::from_millis(500);

/// The longest that this grows to: a host that was cut off is back within it, and a thousand that are away cost a
/// twentieth of a core.
pub(super) const TUNNEL_HANDSHAKE_LATE: Duration = Duration::from_secs(2);

/// Seconds between words to each peer, whether there is anything to carry or not: a thousand peers cost a hundredth of a core.
pub(super) const TUNNEL_KEEPALIVE: u16 = 3;

/// A peer that has not spoken for so long is not reached: two words were lost, and a restarted daemon is back before.
pub(super) const TUNNEL_SILENCE: Duration = Duration::from_secs(8);

/// Handshakes a second before senders must prove their addresses: each costs some 100 microseconds and is counted twice,
/// and a swarm of 1,000 hosts may begin all at once.
pub(super) const TUNNEL_HANDSHAKES_A_SECOND: u64 = 2000;

/// The least age of a key before the older one is forgotten: by then the managers have passed it on.
pub(super) const TUNNEL_KEY_SETTLED: Duration = Duration::from_secs(60);

/// Between two sweeps for connections to addresses that are gone: an update of many tasks costs few sweeps, and flows of
/// datagrams move within a second.
pub(super) const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// For one part of time spent on them, this many without: a sweep reads the whole of the kernel's tables, which on a busy
/// host takes long, and a twentieth of one processor is what it may cost.
pub(super) const SWEEP_SHARE: u32 = 20;

/// From the first look at a container's listening sockets to the second: what most programs take to open theirs.
pub(super) const LISTEN_PAUSE_FIRST: Duration = Duration::from_millis(2);

/// The longest that it doubles to: a task serves that much later than it could, and 200 that wait cost 2,000 short
/// questions a second.
pub(super) const LISTEN_PAUSE_MAX: Duration = Duration::from_millis(100);

/// From finding sockets for one family to looking whether those for the other follow: programs open both at once.
pub(super) const LISTEN_SETTLE: Duration = Duration::from_millis(5);

/// Routes of the host that managers are told of: enough for any host that is no router of the internet's, few enough for
/// each node's record.
pub(super) const HOST_ROUTES_MAX: usize = 256;

/// Between two looks at them: they change when a link or a tunnel comes up.
pub(super) const HOST_ROUTES_PERIOD: Duration = Duration::from_secs(10);

/// Subnets of a set by which another's rule refuses a published port: each is a rule here for each such port, and each is
/// compared with all. Lists of the world's evil have tens of thousands; they are told of as not understood.
pub(super) const SUBNETS_IN_SET_MAX: usize = 256;

/// Host interfaces named `br-...` that the forwarding filter tells apart from dockerd's bridges. Each adds two expressions to
/// a rule, and the kernel allows 128.
pub(super) const DOCKER_LOOKALIKES_MAX: usize = 60;

/// Differences that are told of one comparison: enough to see what is wrong, few enough to be read.
pub(super) const DIFFERENCES_MAX: usize = 100;

/// How often connections that nobody uses are looked for: reading a quarter of a million takes some 200 ms.
pub(super) const FLOW_SWEEP: Duration = Duration::from_secs(10);

/// Half of the entries that the programs' table of connections has room for.
pub(super) const FLOWS_CROWDED: usize = 262_144;

/// How long a TCP connection may be silent, as the kernel's own table has it: five days.
pub(super) const FLOW_IDLE_TCP: Duration = Duration::from_secs(5 * 24 * 60 * 60);

/// The same when one side has sent its last, as the kernel's own table has it.
pub(super) const FLOW_IDLE_ENDING: Duration = Duration::from_secs(120);

/// How long a TCP client may take for its second packet: a SYN is sent again for some 60 s.
pub(super) const FLOW_IDLE_OPENING: Duration = Duration::from_secs(90);

/// The same while the table is crowded, as by a flood of SYNs with forged senders: with the time between two looks, some
/// 17,000 of those a second find room. Who is slower than this opens anew with the next SYN.
pub(super) const FLOW_IDLE_OPENING_CROWDED: Duration = Duration::from_secs(5);

/// How long datagrams of a client keep their task without a packet: RFC 4787, section 4.3, recommends five minutes.
pub(super) const FLOW_IDLE_UDP: Duration = Duration::from_secs(300);

/// Between two probes of a host: with [`PROBES_MISSED`] a host that is cut off is avoided within half a second.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_millis(100);
/// Probes that may go unanswered: two lost frames and a pause of the host's processor are borne.
pub(crate) const PROBES_MISSED: u64 = 3;
/// A beat that comes later than this after the one before counts against nobody when nobody was heard meanwhile: this
/// host was held up itself.
pub(crate) const PROBE_LATENESS_MAX: Duration = Duration::from_millis(200);
/// Beats from one look at how long packets to a host may be to the next: two packets of the usual length each two seconds
/// are 6 kbit/s, and a path that takes less than it did is known within three.
pub(crate) const PATH_TRIAL_EVERY: u64 = 20;
/// Such looks a beat, on average at most: with more than 40 hosts each has to wait longer.
pub(crate) const PATH_TRIALS_A_BEAT: u64 = 2;
/// Times that a packet is sent unless it is answered: by chance one in ten thousand is lost so where one in twenty is.
pub(crate) const PATH_TRIAL_REPEATS: u64 = 3;
/// Beats after which what was not answered counts as lost: half a second takes an answer round the world.
pub(crate) const PATH_TRIAL_BEATS: u64 = 5;
/// One look in so many is for a longer packet than the path took: every ten seconds.
pub(crate) const PATH_LONGER_EVERY: u64 = 5;
/// Bytes of a packet that every path takes.
pub(crate) const PATH_MTU_SHORT: u16 = 128;
/// What paths take at most, as a rule: links, providers' networks, tunnels of several kinds, and some steps between. All
/// up to 1,500 together are 20 kB.
pub(crate) const PATH_MTUS_USUAL: [u16; 20] = [
    576, 1024, 1280, 1300, 1330, 1350, 1370, 1400, 1420, 1438, 1450, 1460, 1476, 1492, 1500, 2800, 4352, 8500, 8896,
    9000,
];
/// What a path must take for IPv6 within networks of the swarm, bytes: 1,280, and the tunnel's headers over IPv4.
pub(crate) const PATH_MTU_IPV6_V4: u16 = 1330;
/// As above, over IPv6.
pub(crate) const PATH_MTU_IPV6_V6: u16 = 1350;
/// Beats from one round of datagrams with and without checksums to the next.
pub(crate) const SUMS_EVERY: u64 = 10;
/// Rounds in which a checksum may be lost alone: a card that writes wrong ones is known within five seconds.
pub(crate) const SUMS_MISSED: u64 = 2;
/// Datagrams with a checksum in each of the later of those rounds: where a fifth is lost, all are by chance once in centuries.
pub(crate) const SUMS_REPEATS: usize = 8;
/// Beats from one round of trials of TCP to the next.
pub(crate) const STREAMS_EVERY: u64 = 20;
/// Trials in a row that fail before that is said: within eight seconds.
pub(crate) const STREAMS_FAILED: u32 = 3;
/// How long one may take: a segment that was lost by chance is sent again by then.
pub(crate) const STREAM_PATIENCE: Duration = Duration::from_millis(1500);
/// Bytes of one: more than a jumbo frame, so that the card has to cut.
pub(crate) const STREAM_BYTES: usize = 10_000;
/// Trials of others that are answered at once: twice as many as may probe this host.
pub(crate) const STREAMS_SERVED: usize = 64;
/// Beats from one round of questions by the usual and the spare port to the next.
pub(crate) const DETOURS_EVERY: u64 = 5;
/// Answers by the spare port alone after which packets take it: fewer may be chance. That is within four seconds.
pub(crate) const DETOUR_ANSWERS: u64 = 3;
/// Rounds that a doubt lasts, or a detour that is not answered: enough for those answers, and some that are lost.
pub(crate) const DETOUR_MEMORY: u64 = 8;
/// Further hosts that are tried in a round once there is a detour: a thousand in sixteen seconds.
pub(crate) const DETOUR_HOSTS_A_ROUND: usize = 32;
/// From an attempt to open the probes' sockets to the next: a network that is made anew stands again by then.
pub(crate) const PROBE_REOPEN: Duration = Duration::from_secs(1);
/// Frames taken before others have their turn: the probes of a second from all who may probe this host.
pub(crate) const PROBE_FRAMES_A_TURN: usize = 320;

/// Age at which the key of encrypted networks is replaced: dockerd's.
pub const TUNNEL_KEY_AGE: Duration = Duration::from_secs(12 * 60 * 60);

/// How long a standalone container waits for an address on an overlay network. This covers a leader election and the search
/// for the new leader, and is shorter than a client's timeout.
pub(crate) const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(10);
