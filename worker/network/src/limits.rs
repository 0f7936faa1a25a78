//! Limits of the data path, each with its reason.

use std::time::Duration;

/// The length of the network thread's command queue. Each caller waits for its reply, so this only needs to exceed the
/// number of tasks that the worker starts or stops at once.
pub(super) const COMMAND_QUEUE_LENGTH: usize = 256;

/// The number of pre-created namespaces. They absorb a burst of task starts while more are created.
pub(super) const SPARE_NAMESPACES: usize = 8;

/// How long a full pool waits before it replaces a namespace that was taken, unless it runs empty. Creating a namespace
/// takes a CPU and the kernel's RTNL lock, which the new container needs for its interfaces. The delay lets a short
/// `docker run` finish first.
pub(super) const SPARE_REFILL_DELAY: Duration = Duration::from_millis(50);

/// The number of spare namespaces whose sysctls are written through the same mount of procfs. Each namespace leaves
/// dentries with the same names in the mount, and a lookup compares them one by one. With a single mount, creating
/// 1,000 namespaces takes five times as long.
pub(super) const NAMESPACES_PER_PROCFS: u64 = 64;

/// The maximum number of local networks on one host. The default pools hold 31 subnets, and each bridge adds a rule or
/// two for all containers' traffic.
pub(super) const LOCAL_NETWORKS_MAX: usize = 1000;

/// Bytes taken by VXLAN over IPv4: outer Ethernet 14, IPv4 20, UDP 8, VXLAN 8.
pub(super) const VXLAN_OVERHEAD_V4: u32 = 50;

/// As above, with an outer IPv6 header of 40.
pub(super) const VXLAN_OVERHEAD_V6: u32 = 70;

/// The minimum MTU for IPv6, in bytes (RFC 8200). The kernel disables IPv6 on interfaces with less.
pub(super) const IPV6_MTU: u32 = 1280;

/// A virtual IP uses the nftables chain for its number of backends. The chains for up to this many backends always
/// exist in a namespace with virtual IPs, because adding one is slow: the kernel reads all backends, which takes a
/// millisecond for 10,000, in every namespace.
pub(super) const VIP_CHAINS_KEPT: u32 = 16;

/// Elements in one netlink message: an attribute holds at most 65,535 bytes and an element takes at most 64.
pub(super) const ELEMENTS_PER_MESSAGE: usize = 1000;

/// The send buffer of netlink sockets, in bytes. A whole ruleset is sent as one batch in one datagram, and each
/// published port takes about 200 bytes. No memory is reserved in advance.
pub(super) const SEND_BUFFER: usize = 32 << 20;

/// The buffer for one datagram of a netlink dump, in bytes, which is the most that the kernel fills. The kernel walks a
/// set from its start for each datagram, so small ones make large dumps slow.
pub(super) const RECEIVE_BUFFER: usize = 32 << 10;

/// How often the kernel state is compared with the desired state.
pub(super) const VERIFY_PERIOD: Duration = Duration::from_secs(5);

/// While the kernel reports no change, a host skips one full verification for each this many endpoints. That keeps the
/// idle CPU time constant, and a host with 1,000 containers still reads everything within three minutes.
pub(super) const ENDPOINTS_PER_SKIPPED_VERIFICATION: usize = 32;

/// The rtnetlink notifications that are read at a time: more than a socket's default receive buffer holds.
pub(super) const NOTIFICATIONS_PER_READ: usize = 4096;

/// The number of requests per netlink datagram. Their error replies, about 700 bytes each, must fit the default receive
/// buffer of 212,992 bytes.
pub(super) const REQUESTS_PER_DATAGRAM: usize = 200;

/// The timeout for a netlink reply, in seconds. After this long, the reply is considered lost.
pub(super) const REPLY_TIMEOUT_SECONDS: i64 = 10;

/// The MTU assumed if the underlay's is unknown: the standard Ethernet MTU.
pub(super) const DEFAULT_UNDERLAY_MTU: u32 = 1500;

/// The maximum length of a container ID, which is used in file names.
pub(super) const CONTAINER_ID_LENGTH_MAX: usize = 128;

/// The maximum number of interfaces per container. The index is encoded in one character of the veth name.
pub(super) const ATTACHMENTS_MAX: usize = 62;

/// The number of containers that fit on any bridge. Linux allows 1,023 ports, and on an overlay network the VXLAN
/// interface takes one.
pub const BRIDGE_CAPACITY: u32 = 1022;

/// The polling interval for a bridge port's state. An idle kernel takes much less than this.
pub(super) const PORT_WAIT: Duration = Duration::from_micros(200);

/// The timeout for a new bridge port to start forwarding. The kernel processes link state changes at least once a
/// second.
pub(super) const PORT_WAIT_MAX: Duration = Duration::from_secs(3);

/// The EtherType of probe frames: the first that IEEE 802 reserves for local experiments.
pub(super) const PROBE_ETHERTYPE: u16 = 0x88b5;

/// How long a published port must be free before it is reserved. Long enough for a host server to restart, or to start
/// at boot.
pub(super) const PORT_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// How long the network thread must be idle before deferred eBPF programs are preloaded. The verifier would otherwise
/// compete with this node's join, and with the joins that follow it.
pub(super) const PRELOAD_QUIET_TIME: Duration = Duration::from_secs(1);

/// How often to retry reserving a published port that Docker has bound. An attempt costs only two sockets, and a
/// migration from Docker waits until one succeeds.
pub(super) const DOCKER_PORT_RETRY: Duration = Duration::from_millis(100);

/// The maximum number of a service's ports of one protocol that are reserved against other processes. A reservation
/// takes two sockets, so larger ranges are only checked for conflicts.
pub(super) const RESERVED_PORTS_MAX: usize = 256;

/// The capacity of the eBPF map `published` in `mesh_maps.h`. A port takes one entry per IP family, and nftables
/// forwards those that do not fit.
pub(super) const EBPF_PORTS_MAX: usize = 65_536;

/// The maximum number of published ports whose traffic is counted, and the capacity of the eBPF map `traffic`. A port
/// takes 72 bytes per CPU in the kernel, and three series in every scrape.
pub(super) const COUNTED_PORTS_MAX: usize = 1024;

/// Half the capacity of the eBPF map `judgements`, because new entries are added before old ones are removed. A port
/// that the host firewall restricts takes one entry per IP family and interface, and nftables forwards those that do
/// not fit.
pub(super) const EBPF_DENY_RULES_MAX: usize = 32_768;

/// Bytes that the tunnel of encrypted networks adds over IPv4: IPv4 20, UDP 8, WireGuard 32.
pub(super) const TUNNEL_OVERHEAD_V4: u32 = 60;

/// As above, with an outer IPv6 header of 40.
pub(super) const TUNNEL_OVERHEAD_V6: u32 = 80;

/// The maximum number of tunnel threads per direction, each with its own device queue. Hosts need their remaining cores
/// for other work.
pub(super) const TUNNEL_QUEUES_MAX: usize = 4;

/// The send and receive buffer of the tunnel's sockets, in bytes. It holds 3 ms of traffic at 10 Gbit/s while a thread
/// is descheduled.
pub(super) const TUNNEL_BUFFER: usize = 4 << 20;

/// How long the tunnel's threads wait for packets before they check for shutdown.
pub(super) const TUNNEL_STOP_WAIT: Duration = Duration::from_millis(200);

/// How often the WireGuard session timers run: a quarter of the longest interval that the library allows.
pub(super) const TUNNEL_TIMER_INTERVAL: Duration = Duration::from_millis(250);

/// How long the tunnel's probes must go missing before the host firewall is reported to drop its packets.
pub(super) const TUNNEL_FIREWALL_PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The initial handshake retry delay. A peer that replaces its tunnel is back within this time.
pub(super) const TUNNEL_HANDSHAKE_RETRY_MIN: Duration = Duration::from_millis(500);

/// The maximum handshake retry delay. A partitioned host reconnects within this time, and 1,000 unreachable peers cost
/// 5% of a core.
pub(super) const TUNNEL_HANDSHAKE_RETRY_MAX: Duration = Duration::from_secs(2);

/// The keepalive interval for each peer, in seconds. 1,000 peers cost 1% of a core.
pub(super) const TUNNEL_KEEPALIVE: u16 = 3;

/// A peer is unreachable after this long without a packet. That is two lost keepalives.
pub(super) const TUNNEL_PEER_TIMEOUT: Duration = Duration::from_secs(8);

/// The handshake rate above which senders must prove their address with a cookie. Each handshake costs about 100
/// microseconds and is counted twice, and a swarm of 1,000 hosts may start all at once.
pub(super) const TUNNEL_HANDSHAKES_PER_SECOND: u64 = 2000;

/// The minimum age of a new key before the old one is deleted. By then the managers have distributed it.
pub(super) const TUNNEL_KEY_SETTLED: Duration = Duration::from_secs(60);

/// The minimum interval between conntrack flushes for removed addresses. An update of many tasks then needs few
/// flushes, and UDP flows still move within a second.
pub(super) const CONNTRACK_FLUSH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The ratio of idle time to flush time. A flush reads the entire conntrack table, which is slow on a busy host; this
/// limits it to about 5% of one CPU.
pub(super) const CONNTRACK_FLUSH_IDLE_RATIO: u32 = 20;

/// The initial polling interval for a container's listening sockets. It is the resolution of the timer.
pub(super) const LISTEN_PAUSE_FIRST: Duration = Duration::from_millis(1);

/// The maximum polling interval for a container's listening sockets. The interval grows slowly, because a request may
/// be waiting for the task. A task receives traffic at most this much late, and 200 waiting tasks cost 2,000 short
/// queries a second.
pub(super) const LISTEN_PAUSE_MAX: Duration = Duration::from_millis(100);

/// How long to wait for sockets of the second IP family after finding the first. Programs open both together.
pub(super) const LISTEN_SETTLE: Duration = Duration::from_millis(5);

/// A client with fewer connections than this has no more than an ordinary pool.
pub(super) const MAIN_CLIENT_CONNECTIONS_MIN: u32 = 10;

/// A request counts as waiting after this time. It is half of the default after which a route's probe is slow.
pub(super) const WAIT_MIN: Duration = Duration::from_secs(1);
/// Data that a program sends this soon after a request has arrived is taken to be for that request.
pub(super) const FORWARDING_TIME: Duration = Duration::from_millis(50);
/// The most segments that a server sends for a TLS handshake, with a long chain and its session tickets.
pub(super) const HANDSHAKE_SEGMENTS_MAX: u32 = 8;
/// The time after which a server that has no answer yet acknowledges a request. Linux waits 40 to 200 ms, and RFC 9293
/// allows 500. An acknowledgement that comes later belongs to a keepalive probe.
pub(super) const DELAYED_ACK: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(20)..=Duration::from_millis(500);

/// The maximum number of host routes reported to the managers: enough for any host but an internet router, and small
/// enough for a node record.
pub(super) const HOST_ROUTES_MAX: usize = 256;

/// The polling interval for the host's routes, which change when an interface or a tunnel comes up.
pub(super) const HOST_ROUTES_PERIOD: Duration = Duration::from_secs(10);

/// The maximum number of subnets in a host firewall set that is mirrored. Each becomes one rule per published port and
/// is compared with all the others. Blocklists with tens of thousands of entries are reported as unsupported.
pub(super) const SUBNETS_IN_SET_MAX: usize = 256;

/// The maximum number of host interfaces named `br-...` that the forwarding filter distinguishes from dockerd's
/// bridges. Each adds two expressions to a rule, and the kernel allows 128.
pub(super) const DOCKER_LOOKALIKES_MAX: usize = 60;

/// The maximum number of differences that one verification reports: enough to diagnose the problem and few enough to
/// read.
pub(super) const DIFFERENCES_MAX: usize = 100;

/// How often idle flows are expired. Reading 250,000 entries takes about 200 ms.
pub(super) const FLOW_EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// Half the capacity of the eBPF flow table. Above this, half-open connections expire sooner.
pub(super) const FLOWS_HIGH_WATERMARK: usize = 262_144;

/// The idle timeout of an established TCP connection: five days, as in conntrack.
pub(super) const FLOW_IDLE_TCP: Duration = Duration::from_secs(5 * 24 * 60 * 60);

/// The idle timeout after one side has closed the connection, as in conntrack.
pub(super) const FLOW_IDLE_CLOSING: Duration = Duration::from_secs(120);

/// The timeout for a TCP client's second packet. A SYN is retransmitted for about 60 s.
pub(super) const FLOW_IDLE_OPENING: Duration = Duration::from_secs(90);

/// The same timeout above the high watermark, for example during a SYN flood. Together with the expiry interval, it
/// leaves room for about 17,000 SYNs a second. A slower client starts over with its next SYN.
pub(super) const FLOW_IDLE_OPENING_UNDER_LOAD: Duration = Duration::from_secs(5);

/// How long an idle UDP flow keeps its backend. RFC 4787, section 4.3, recommends five minutes.
pub(super) const FLOW_IDLE_UDP: Duration = Duration::from_secs(300);

/// Interval between probes of a peer (one tick). With [`PROBES_MISSED`], an unreachable peer is avoided within half a
/// second.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_millis(100);
/// Probes that may go unanswered. This tolerates two lost frames and a CPU stall on the peer.
pub(crate) const PROBES_MISSED: u64 = 3;
/// Ticks between probes of a peer's daemon. With [`PROBES_MISSED`], its absence is reported within a second, well
/// before its heartbeats time out.
pub(crate) const DAEMON_PROBE_INTERVAL_TICKS: u64 = 2;
/// If a tick comes later than this after the previous one and nothing was received meanwhile, this node was stalled
/// itself, so no peer is charged a miss.
pub(crate) const PROBE_LATENESS_MAX: Duration = Duration::from_millis(200);
/// Ticks between path MTU checks of a peer. Two full-size packets every two seconds cost 6 kbit/s, and a reduced MTU is
/// detected within three seconds.
pub(crate) const PMTU_CHECK_INTERVAL_TICKS: u64 = 20;
/// Maximum average path MTU checks per tick. With more than 40 peers, each is checked less often.
pub(crate) const PMTU_CHECKS_PER_TICK: u64 = 2;
/// Attempts per path MTU probe. At 5% packet loss, all are lost about once in ten thousand checks.
pub(crate) const PMTU_PROBE_ATTEMPTS: u64 = 3;
/// Ticks after which a path MTU probe counts as lost. Half a second covers a round trip around the world.
pub(crate) const PMTU_PROBE_TIMEOUT_TICKS: u64 = 5;
/// One in this many checks probes for a larger MTU, which is every ten seconds.
pub(crate) const PMTU_RAISE_INTERVAL_CHECKS: u64 = 5;
/// A packet size in bytes that every path carries.
pub(crate) const PATH_MTU_SHORT: u16 = 128;
/// Common MTUs of links, provider networks and tunnels, plus some intermediate values. Probing all of them up to 1,500
/// sends 20 kB.
pub(crate) const COMMON_PATH_MTUS: [u16; 20] = [
    576, 1024, 1280, 1300, 1330, 1350, 1370, 1400, 1420, 1438, 1450, 1460, 1476, 1492, 1500, 2800, 4352, 8500, 8896,
    9000,
];
/// Minimum path MTU for IPv6 in overlay networks: 1,280 bytes plus the tunnel headers over IPv4.
pub(crate) const PATH_MTU_IPV6_V4: u16 = 1330;
/// As above, over IPv6.
pub(crate) const PATH_MTU_IPV6_V6: u16 = 1350;
/// Ticks between checksum probe rounds, which send datagrams with and without checksums.
pub(crate) const CHECKSUM_PROBE_INTERVAL_TICKS: u64 = 10;
/// Rounds tolerated in which only the checksummed datagrams are lost. A NIC that writes bad checksums is detected
/// within five seconds.
pub(crate) const CHECKSUM_ROUNDS_MISSED: u64 = 2;
/// Checksummed datagrams sent in each follow-up round. At 20% loss, all are lost by chance once in centuries.
pub(crate) const CHECKSUM_PROBE_REPEATS: usize = 8;
/// Ticks between TCP probe rounds.
pub(crate) const TCP_PROBE_INTERVAL_TICKS: u64 = 20;
/// Consecutive failed TCP probes before a fault is reported, which takes up to eight seconds.
pub(crate) const TCP_PROBE_FAILURES: u32 = 3;
/// Timeout for one TCP probe. It allows a lost segment to be retransmitted.
pub(crate) const TCP_PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Size of a TCP probe. It exceeds a jumbo frame so that the NIC must segment it.
pub(crate) const TCP_PROBE_BYTES: usize = 10_000;
/// Incoming TCP probes served concurrently: twice the number of peers that may probe this node.
pub(crate) const TCP_PROBES_SERVED_MAX: usize = 64;
/// Ticks between probe rounds on the primary and fallback VXLAN ports.
pub(crate) const FALLBACK_PROBE_INTERVAL_TICKS: u64 = 5;
/// Replies on the fallback port alone before traffic switches to it, which takes up to four seconds. Fewer could be
/// chance.
pub(crate) const FALLBACK_REPLIES_REQUIRED: u64 = 3;
/// Rounds after which a fallback probe, or a fallback port that gets no replies, expires. It allows for the required
/// replies plus some loss.
pub(crate) const FALLBACK_EXPIRY_ROUNDS: u64 = 8;
/// Additional peers probed per round once any peer uses the fallback port. This covers a thousand in 16 seconds.
pub(crate) const FALLBACK_PEERS_PER_ROUND: usize = 32;
/// Delay between attempts to open the probe sockets. A recreated network is back by then.
pub(crate) const PROBE_REOPEN: Duration = Duration::from_secs(1);
/// Probe frames read before yielding: one second of probes from all peers that may probe this node.
pub(crate) const PROBE_FRAMES_PER_ITERATION: usize = 320;

/// How often a holder of floating addresses looks for other hosts' announcements.
pub(crate) const FLOATING_TICK: Duration = Duration::from_millis(100);
/// Announcements, one per tick, after a change. keepalived sends as many.
pub(crate) const FLOATING_BURST_TICKS: u64 = 5;
/// Announcements, one per tick, after a change during a handover. They last about twice as long as the handover.
pub(crate) const FLOATING_HANDOVER_TICKS: u64 = 100;
/// Ticks between later announcements, each of which also restores a deleted address.
pub(crate) const FLOATING_PERIOD_TICKS: u64 = 20;
/// The packets of one probe for an address's owner, one per tick. RFC 5227 sends as many.
pub(crate) const FLOATING_PROBES: u64 = 3;
/// Ticks after which a probe without an answer shows that the address is free. A LAN answers within milliseconds.
pub(crate) const FLOATING_PROBE_TICKS: u64 = 5;
/// The other addresses of a subnet that are probed to recognize a router. It must answer for all but one, because one
/// may be reserved or belong to a neighbour.
pub(crate) const FLOATING_SAMPLES: usize = 4;
/// Ticks between probes. A conflict is found, and its end is noticed, within ten seconds.
pub(crate) const FLOATING_PROBE_PAUSE_TICKS: u64 = 90;
/// The lifetime of an address that expires. It outlasts a restart of the daemon.
pub(crate) const FLOATING_LIFETIME_SECONDS: u32 = 20;
/// How often that lifetime is renewed. Each renewal notifies every program that watches the host's addresses.
pub(crate) const FLOATING_RENEWAL: Duration = Duration::from_secs(5);
/// ARP or ICMPv6 packets read per tick: about as many as a socket's buffer holds.
pub(crate) const FLOATING_PACKETS_PER_TICK: usize = 512;

/// Age at which the key for encrypted networks is rotated, as in dockerd.
pub const TUNNEL_KEY_AGE: Duration = Duration::from_secs(12 * 60 * 60);

/// How long a standalone container waits for an address on an overlay network. This covers a leader election and the
/// search for the new leader, and is shorter than a client's timeout.
pub(crate) const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(10);
