/*
 * Virtual addresses translated where a socket is connected, for every container of one daemon.
 *
 * The cgroup programs see every socket of the host and act for those whose network namespace is in `spaces`: a VIP of a
 * network that the namespace is on becomes the address of one of its tasks, port 53 of 127.0.0.11 becomes the
 * namespace's resolver, and what a socket is told of its peer is the address that it asked for. `answer` stands on the
 * bridges of overlay networks and answers for VIPs: ARP, neighbour discovery, ping. The daemon fills the maps but
 * `senders`, `choices`, `peers` and `sctp_spaces` (tables.rs has the same layouts); it alone decides.
 *
 * Readers never see half of a change: tasks stand in `slots` under a number before the service's entry names it, in
 * one store of eight bytes, and go after it does not. Elements of a hash map are used again while a reader holds them,
 * so each bears its key, which is compared after it was read.
 */

#include "kernel.h"

#define RESOLVER 0x0b00007fu
#define DNS NET16(53)

enum {
	CREATE = 1,
	REFUSED = -111,
	PROCEED = 1,
	REJECT = 0,
	/* Networks of one container: limits.rs, ATTACHMENTS_MAX. */
	NETWORKS_MAX = 62,
};

/* A flow of datagrams without a connection keeps its task this long between two of them, in nanoseconds. */
#define FLOW_IDLE 30000000000ull

struct space {
	u16 udp;
	u16 tcp;
	u32 count;
	u64 network[NETWORKS_MAX];
};

struct service {
	/* Number of the set, and below it how many tasks. */
	u64 set;
	u64 network;
	struct address address;
};

struct flow {
	u64 socket;
	struct address address;
	u32 port;
	u32 unused;
};

struct choice {
	struct address task;
	u64 used;
	u64 set;
};

struct peer {
	struct address task;
	struct address address;
	u32 port;
};

struct bridge {
	u8 mac[6];
	u16 unused;
	u64 network;
};

/* linux/bpf.h has these. */
struct bpf_sock_addr {
	u32 user_family;
	u32 user_ip4;
	u32 user_ip6[4];
	u32 user_port;
	u32 family;
	u32 type;
	u32 protocol;
	u32 msg_src_ip4;
	u32 msg_src_ip6[4];
	void *sk __attribute__((aligned(8)));
};

struct bpf_sock {
	u32 bound_dev_if;
	u32 family;
	u32 type;
	u32 protocol;
};

/* Bounds: the kernel reserves 16 bytes for each entry that there may be, 2.9 MiB in all, and the rest as it is used; of
 * `choices` and `senders` it reserves the whole, 2 MiB each. */

/* By the cookie of a network namespace: more than containers fit a host. */
struct {
	NUMBER(type, HASH);
	NUMBER(map_flags, NO_PREALLOC);
	NUMBER(max_entries, 16384);
	TYPE(key, u64);
	TYPE(value, struct space);
} spaces SECTION(".maps");

/* By VIP: a swarm has some thousand services, on few networks each. */
struct {
	NUMBER(type, HASH);
	NUMBER(map_flags, NO_PREALLOC);
	NUMBER(max_entries, 32768);
	TYPE(key, struct address);
	TYPE(value, struct service);
} services SECTION(".maps");

/* One for each task on a network, and twice those of a service while its set is replaced. */
struct {
	NUMBER(type, HASH);
	NUMBER(map_flags, NO_PREALLOC);
	NUMBER(max_entries, 131072);
	TYPE(key, struct slot_key);
	TYPE(value, struct slot);
} slots SECTION(".maps");

/* By the index of a link: one for each overlay network of the host. */
struct {
	NUMBER(type, HASH);
	NUMBER(map_flags, NO_PREALLOC);
	NUMBER(max_entries, 4096);
	TYPE(key, u32);
	TYPE(value, struct bridge);
} bridges SECTION(".maps");

/* The task that a socket without connection sends to, by VIP and port; those unused for longest go first. */
struct {
	NUMBER(type, LRU_HASH);
	NUMBER(max_entries, 16384);
	TYPE(key, struct flow);
	TYPE(value, struct choice);
} choices SECTION(".maps");

/* The VIP under which a socket without connection knows a task, by its address and port. */
struct {
	NUMBER(type, LRU_HASH);
	NUMBER(max_entries, 16384);
	TYPE(key, struct flow);
	TYPE(value, struct address);
} senders SECTION(".maps");

/* What a connected socket asked for. */
struct {
	NUMBER(type, SK_STORAGE);
	NUMBER(map_flags, NO_PREALLOC);
	TYPE(key, int);
	TYPE(value, struct peer);
} peers SECTION(".maps");

/* Those of `spaces` in which a socket of SCTP was opened. */
struct {
	NUMBER(type, HASH);
	NUMBER(map_flags, NO_PREALLOC);
	NUMBER(max_entries, 16384);
	TYPE(key, u64);
	TYPE(value, u8);
} sctp_spaces SECTION(".maps");

/* Wakes the daemon when there is one more of them. What it holds means nothing, so it may be full. */
struct {
	NUMBER(type, RING);
	NUMBER(max_entries, 4096);
} sctp_bell SECTION(".maps");

INLINE struct space *space_of(void *context)
{
	u64 cookie = namespace_cookie(context);
	return map_lookup(&spaces, &cookie);
}

INLINE int is_resolver(const struct address *address)
{
	return address->word[3] == RESOLVER && address->word[2] == MAPPED && !address->word[1] && !address->word[0];
}

/* The service of an address, if the namespace is on its network. */
INLINE struct service *service_of(const struct space *space, const struct address *address)
{
	struct service *service = map_lookup(&services, address);
	if (!service)
		return 0;
	for (u32 index = 0; index < NETWORKS_MAX; index++) {
		if (index >= space->count)
			break;
		if (space->network[index] == service->network)
			return service;
	}
	return 0;
}

/* Draws a task: its set's number and count, zero where there is none to draw. */
INLINE u64 draw(const struct address *address, struct address *task)
{
	for (u32 tries = 0; tries < TRIES_MAX; tries++) {
		struct service *service = map_lookup(&services, address);
		if (!service)
			return 0;
		u64 set = READ_ONCE(service->set);
		if (!same(&service->address, address))
			continue;
		u32 count = (u32)set;
		if (!count)
			return 0;
		struct slot_key key = { .set = set >> 32, .index = random_number() % count };
		struct slot *slot = map_lookup(&slots, &key);
		if (!slot)
			continue;
		for (u32 word = 0; word < 4; word++)
			task->word[word] = READ_ONCE(slot->task.word[word]);
		if (READ_ONCE(slot->key.set) == key.set && READ_ONCE(slot->key.index) == key.index)
			return set;
	}
	return 0;
}

enum verdict { LEAVE, PORT, ADDRESS, REFUSE };

/* Where a connection goes that asked for `address` and `port`, which become that. */
INLINE enum verdict connected(struct bpf_sock_addr *context, struct address *address, u16 *port)
{
	u32 protocol = context->protocol;
	if (protocol != TCP && protocol != UDP)
		return LEAVE;
	struct space *space = space_of(context);
	if (!space)
		return LEAVE;
	if (is_resolver(address)) {
		u16 resolver = protocol == UDP ? space->udp : space->tcp;
		if (*port != DNS || !resolver)
			return LEAVE;
		*port = resolver;
		return PORT;
	}
	if (!service_of(space, address))
		return LEAVE;
	struct address task = {};
	/* Who only sends datagrams connects once: it is led to a task when there is one (reconnect.rs). */
	if (!draw(address, &task))
		return protocol == UDP ? LEAVE : REFUSE;
	struct peer *peer = socket_storage(&peers, context->sk, 0, CREATE);
	if (peer) {
		peer->task = task;
		peer->address = *address;
		peer->port = *port;
	}
	*address = task;
	return ADDRESS;
}

/* The same for a datagram of a socket without connection. */
INLINE enum verdict sent(struct bpf_sock_addr *context, struct address *address, u16 *port)
{
	struct space *space = space_of(context);
	if (!space)
		return LEAVE;
	if (is_resolver(address)) {
		if (*port != DNS || !space->udp)
			return LEAVE;
		*port = space->udp;
		return PORT;
	}
	struct service *service = service_of(space, address);
	if (!service)
		return LEAVE;
	struct flow flow = { .socket = socket_cookie(context), .address = *address, .port = *port };
	u64 now = coarse_time();
	struct address task = {};
	struct choice *known = map_lookup(&choices, &flow);
	if (known && (known->set == READ_ONCE(service->set) || now - known->used < FLOW_IDLE)) {
		task = known->task;
		known->used = now;
	} else {
		u64 set = draw(address, &task);
		if (!set)
			return REFUSE;
		struct choice choice = { .task = task, .used = now, .set = set };
		map_update(&choices, &flow, &choice, ANY);
	}
	struct flow answer = { .socket = flow.socket, .address = task, .port = *port };
	struct address *sender = map_lookup(&senders, &answer);
	if (!sender || !same(sender, address))
		map_update(&senders, &answer, address, ANY);
	*address = task;
	return ADDRESS;
}

/* What the peer at `address` and `port` is called, as a socket of the namespace knows it. */
INLINE enum verdict named_in(const struct space *space, struct bpf_sock_addr *context, struct address *address,
			     u16 *port)
{
	if (is_resolver(address)) {
		u16 resolver = context->protocol == UDP ? space->udp : space->tcp;
		if (*port != resolver)
			return LEAVE;
		*port = DNS;
		return PORT;
	}
	struct peer *peer = socket_storage(&peers, context->sk, 0, 0);
	if (peer && peer->port == *port && same(&peer->task, address)) {
		*address = peer->address;
		return ADDRESS;
	}
	return LEAVE;
}

INLINE enum verdict named(struct bpf_sock_addr *context, struct address *address, u16 *port)
{
	struct space *space = space_of(context);
	return space ? named_in(space, context, address, port) : LEAVE;
}

/* The same for who sent a datagram. */
INLINE enum verdict received(struct bpf_sock_addr *context, struct address *address, u16 *port)
{
	struct space *space = space_of(context);
	if (!space)
		return LEAVE;
	enum verdict verdict = named_in(space, context, address, port);
	if (verdict != LEAVE)
		return verdict;
	struct flow answer = { .socket = socket_cookie(context), .address = *address, .port = *port };
	struct address *sender = map_lookup(&senders, &answer);
	if (!sender)
		return LEAVE;
	*address = *sender;
	return ADDRESS;
}

INLINE int apply(struct bpf_sock_addr *context, enum verdict verdict, u16 port)
{
	if (verdict == PORT)
		context->user_port = port;
	if (verdict != REFUSE)
		return PROCEED;
	set_result(REFUSED);
	return REJECT;
}

#define PROGRAM4(hook, decide)                                                                                         \
	SECTION("cgroup/" #hook) int hook(struct bpf_sock_addr *context)                                               \
	{                                                                                                              \
		struct address address = { .word = { 0, 0, MAPPED, context->user_ip4 } };                              \
		u16 port = context->user_port;                                                                         \
		enum verdict verdict = decide(context, &address, &port);                                               \
		if (verdict == ADDRESS)                                                                                \
			context->user_ip4 = address.word[3];                                                           \
		return apply(context, verdict, port);                                                                  \
	}

#define PROGRAM6(hook, decide)                                                                                         \
	SECTION("cgroup/" #hook) int hook(struct bpf_sock_addr *context)                                               \
	{                                                                                                              \
		struct address address;                                                                                \
		address.word[0] = context->user_ip6[0];                                                                \
		address.word[1] = context->user_ip6[1];                                                                \
		address.word[2] = context->user_ip6[2];                                                                \
		address.word[3] = context->user_ip6[3];                                                                \
		u16 port = context->user_port;                                                                         \
		enum verdict verdict = decide(context, &address, &port);                                               \
		if (verdict == ADDRESS) {                                                                              \
			context->user_ip6[0] = address.word[0];                                                        \
			context->user_ip6[1] = address.word[1];                                                        \
			context->user_ip6[2] = address.word[2];                                                        \
			context->user_ip6[3] = address.word[3];                                                        \
		}                                                                                                      \
		return apply(context, verdict, port);                                                                  \
	}

PROGRAM4(connect4, connected)
PROGRAM4(sendmsg4, sent)
PROGRAM4(recvmsg4, received)
PROGRAM4(getpeername4, named)
PROGRAM6(connect6, connected)
PROGRAM6(sendmsg6, sent)
PROGRAM6(recvmsg6, received)
PROGRAM6(getpeername6, named)

/* The kernel shows no program where SCTP connects: the daemon gives such a namespace rules. */
SECTION("cgroup/sock_create") int opened(struct bpf_sock *socket)
{
	if (socket->protocol != SCTP)
		return PROCEED;
	u64 cookie = namespace_cookie(socket);
	u8 nothing = 0;
	if (map_lookup(&spaces, &cookie) && !map_update(&sctp_spaces, &cookie, &nothing, NOEXIST))
		ring_write(&sctp_bell, &nothing, sizeof(nothing), 0);
	return PROCEED;
}

/* Frames that reach a bridge itself: those for VIPs are answered here or go no further. */

enum {
	PASS = 0,
	DROP = 2,
	ARP_FRAME = 42,
	IPV4_FRAME = 34,
	ECHO_FRAME = 42,
	ECHO_REQUEST = 8,
	IPV6_FRAME = 54,
	ECHO6_REQUEST = 128,
	ECHO6_REPLY = 129,
	UNREACHABLE = 3,
	UNREACHABLE6 = 1,
	/* The codes for ports that nobody has. */
	NO_PORT = 3,
	NO_PORT6 = 4,
	HOPS = 64,
	ADVERTISEMENT = 136,
	/* Bytes of either with one option, which bears the MAC of its sender or of its target. */
	DISCOVERY = 32,
	SENDERS_MAC = 1,
	TARGETS_MAC = 2,
	/* It answers a question, and holds against what was known. */
	SOLICITED_OVERRIDE = 0x60,
};

struct arp {
	u16 hardware;
	u16 protocol;
	u8 hardware_length;
	u8 protocol_length;
	u16 operation;
	u8 sender_mac[6];
	u32 sender;
	u8 target_mac[6];
	u32 target;
} __attribute__((packed));

struct icmp {
	u8 kind;
	u8 code;
	u16 checksum;
} __attribute__((packed));

/* RFC 4861. */
struct discovery {
	u8 kind;
	u8 code;
	u16 checksum;
	u32 flags;
	struct address target;
	u8 option;
	u8 option_length;
	u8 mac[6];
};

INLINE struct service *service_at(const struct bridge *bridge, const struct address *address)
{
	struct service *service = map_lookup(&services, address);
	return service && service->network == bridge->network ? service : 0;
}

INLINE struct service *service_on(const struct bridge *bridge, u32 address)
{
	struct address mapped = { .word = { 0, 0, MAPPED, address } };
	return service_at(bridge, &mapped);
}

/* The sum of one word that took another's place: RFC 1624. */
INLINE u16 sum_with(u16 checksum, u16 before, u16 after)
{
	u32 sum = (u16)~checksum + (u16)~before + after;
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return ~sum;
}

INLINE int send_back(struct __sk_buff *packet, struct ethernet *ethernet, const struct bridge *bridge)
{
	copy_mac(ethernet->to, ethernet->from);
	copy_mac(ethernet->from, bridge->mac);
	return redirect(packet->ifindex, 0);
}

INLINE u16 checksum_of(const void *from, u32 length, u32 seed)
{
	u64 sum = (u32)sum_difference(0, 0, from, length, seed);
	for (u32 turn = 0; turn < 4; turn++)
		sum = (sum & 0xffff) + (sum >> 16);
	return ~sum;
}

/* RFC 792: what was asked for in vain comes back with the refusal. */
struct refusal {
	struct ipv4 ip;
	struct icmp icmp;
	u32 unused;
	struct ipv4 asked;
	u8 beginning[8];
} __attribute__((packed));

/* Tells who sent a datagram to a VIP that nobody is behind it now. */
INLINE int refuse_datagram(struct __sk_buff *packet, const struct bridge *bridge)
{
	struct refusal told = {
		.ip = { .version_length = 0x45, .length = NET16(sizeof(told)), .hops = HOPS, .protocol = ICMP },
		.icmp = { .kind = UNREACHABLE, .code = NO_PORT },
	};
	if (load_bytes(packet, ETHERNET, &told.asked, sizeof(told.asked) + sizeof(told.beginning)))
		return DROP;
	told.ip.from = told.asked.to;
	told.ip.to = told.asked.from;
	told.ip.checksum = checksum_of(&told.ip, sizeof(told.ip), 0);
	told.icmp.checksum = checksum_of(&told.icmp, sizeof(told) - sizeof(told.ip), 0);
	if (change_length(packet, ETHERNET + sizeof(told), 0) || store_bytes(packet, ETHERNET, &told, sizeof(told), 0) ||
	    pull_data(packet, ETHERNET))
		return DROP;
	void *data = (void *)(long)packet->data, *end = (void *)(long)packet->data_end;
	if (data + ETHERNET > end)
		return DROP;
	return send_back(packet, data, bridge);
}

INLINE int answer_arp(struct __sk_buff *packet, const struct bridge *bridge)
{
	if (pull_data(packet, ARP_FRAME))
		return PASS;
	void *data = (void *)(long)packet->data, *end = (void *)(long)packet->data_end;
	struct ethernet *ethernet = data;
	struct arp *arp = data + ETHERNET;
	if (data + ARP_FRAME > end)
		return PASS;
	if (arp->operation != NET16(1) || arp->protocol != NET16(0x0800) || arp->hardware != NET16(1))
		return PASS;
	u32 address = arp->target, client = arp->sender;
	if (!service_on(bridge, address))
		return PASS;
	arp->operation = NET16(2);
	copy_mac(arp->target_mac, arp->sender_mac);
	arp->target = client;
	copy_mac(arp->sender_mac, bridge->mac);
	arp->sender = address;
	return send_back(packet, ethernet, bridge);
}

INLINE int answer_echo(struct __sk_buff *packet, const struct bridge *bridge)
{
	if (pull_data(packet, IPV4_FRAME))
		return PASS;
	void *data = (void *)(long)packet->data, *end = (void *)(long)packet->data_end;
	struct ipv4 *ip = data + ETHERNET;
	if (data + IPV4_FRAME > end)
		return PASS;
	u32 address = ip->to, client = ip->from;
	struct service *service = service_on(bridge, address);
	if (!service)
		return PASS;
	/* From here on it is for a VIP: the host's own routes have no use for it. */
	if (ip->protocol == UDP && ip->version_length == 0x45 && !(ip->fragment & NET16(0x1fff)) &&
	    !(u32)READ_ONCE(service->set))
		return refuse_datagram(packet, bridge);
	if (ip->protocol != ICMP || ip->version_length != 0x45 || !(u32)READ_ONCE(service->set))
		return DROP;
	if (!(ip->fragment & NET16(0x1fff))) {
		if (pull_data(packet, ECHO_FRAME))
			return DROP;
		data = (void *)(long)packet->data;
		end = (void *)(long)packet->data_end;
		if (data + ECHO_FRAME > end)
			return DROP;
		struct icmp *icmp = data + IPV4_FRAME;
		if (icmp->kind != ECHO_REQUEST || icmp->code)
			return DROP;
		icmp->kind = 0;
		icmp->checksum = sum_with(icmp->checksum, NET16(ECHO_REQUEST << 8), 0);
	}
	if (data + IPV4_FRAME > end)
		return DROP;
	ip = data + ETHERNET;
	ip->to = client;
	ip->from = address;
	return send_back(packet, data, bridge);
}

/* Sends a packet of IPv6 back from a VIP. */
INLINE int return_ipv6(struct __sk_buff *packet, const struct bridge *bridge, const struct ipv6 *ip,
		       const struct address *vip)
{
	struct address ends[2] = { *vip, ip->from };
	u8 macs[12];
	if (load_bytes(packet, 6, macs, 6))
		return DROP;
	copy_mac(macs + 6, bridge->mac);
	if (store_bytes(packet, ETHERNET + 8, ends, sizeof(ends), 0) || store_bytes(packet, 0, macs, sizeof(macs), 0))
		return DROP;
	return redirect(packet->ifindex, 0);
}

/* RFC 4443. */
struct refusal6 {
	struct icmp icmp;
	u32 unused;
	struct ipv6 asked;
	u8 beginning[8];
};

/* As for IPv4. */
INLINE int refuse_datagram6(struct __sk_buff *packet, const struct bridge *bridge)
{
	struct refusal6 told = { .icmp = { .kind = UNREACHABLE6, .code = NO_PORT6 } };
	if (load_bytes(packet, ETHERNET, &told.asked, sizeof(told.asked) + sizeof(told.beginning)))
		return DROP;
	struct ipv6 ip = {
		.version_class = told.asked.version_class, .length = NET16(sizeof(told)), .protocol = ICMP6, .hops = HOPS,
		.from = told.asked.to, .to = told.asked.from,
	};
	struct address ends[2] = { ip.from, ip.to };
	u32 seed = (u32)sum_difference(0, 0, ends, sizeof(ends), NET16(sizeof(told)) + NET16(ICMP6));
	told.icmp.checksum = checksum_of(&told, sizeof(told), seed);
	u8 macs[12];
	if (load_bytes(packet, 6, macs, 6))
		return DROP;
	copy_mac(macs + 6, bridge->mac);
	if (change_length(packet, IPV6_FRAME + sizeof(told), 0) || store_bytes(packet, 0, macs, sizeof(macs), 0) ||
	    store_bytes(packet, ETHERNET, &ip, sizeof(ip), 0) || store_bytes(packet, IPV6_FRAME, &told, sizeof(told), 0))
		return DROP;
	return redirect(packet->ifindex, 0);
}

/* Who has a VIP: the bridge. */
INLINE int answer_solicitation(struct __sk_buff *packet, const struct bridge *bridge, const struct ipv6 *ip)
{
	struct discovery asked;
	if (ip->length != NET16(DISCOVERY) || load_bytes(packet, IPV6_FRAME, &asked, sizeof(asked)))
		return PASS;
	if (asked.code || asked.option != SENDERS_MAC || !service_at(bridge, &asked.target))
		return PASS;
	struct discovery told = {
		.kind = ADVERTISEMENT, .flags = SOLICITED_OVERRIDE, .target = asked.target,
		.option = TARGETS_MAC, .option_length = 1,
	};
	copy_mac(told.mac, bridge->mac);
	struct address client = ip->from;
	struct address ends[2] = { told.target, client };
	u32 seed = (u32)sum_difference(0, 0, ends, sizeof(ends), NET16(DISCOVERY) + NET16(ICMP6));
	told.checksum = checksum_of(&told, sizeof(told), seed);
	if (store_bytes(packet, IPV6_FRAME, &told, sizeof(told), 0))
		return DROP;
	return return_ipv6(packet, bridge, ip, &told.target);
}

INLINE int answer_ipv6(struct __sk_buff *packet, const struct bridge *bridge)
{
	struct ipv6 ip;
	struct icmp icmp = {};
	if (load_bytes(packet, ETHERNET, &ip, sizeof(ip)))
		return PASS;
	if (ip.protocol == ICMP6 && load_bytes(packet, IPV6_FRAME, &icmp, sizeof(icmp)))
		return PASS;
	if (icmp.kind == SOLICITATION)
		return answer_solicitation(packet, bridge, &ip);
	struct address vip = ip.to;
	struct service *service = service_at(bridge, &vip);
	if (!service)
		return PASS;
	if (ip.protocol == UDP && !(u32)READ_ONCE(service->set))
		return refuse_datagram6(packet, bridge);
	/* As above; what came in pieces is not put together here. */
	if (icmp.kind != ECHO6_REQUEST || icmp.code || !(u32)READ_ONCE(service->set))
		return DROP;
	icmp.kind = ECHO6_REPLY;
	icmp.checksum = sum_with(icmp.checksum, NET16(ECHO6_REQUEST << 8), NET16(ECHO6_REPLY << 8));
	if (store_bytes(packet, IPV6_FRAME, &icmp, sizeof(icmp), 0))
		return DROP;
	return return_ipv6(packet, bridge, &ip, &vip);
}

SECTION("classifier") int answer(struct __sk_buff *packet)
{
	u32 link = packet->ifindex;
	struct bridge *bridge = map_lookup(&bridges, &link);
	if (!bridge)
		return PASS;
	if (packet->protocol == NET16(0x0806))
		return answer_arp(packet, bridge);
	if (packet->protocol == NET16(0x0800))
		return answer_echo(packet, bridge);
	if (packet->protocol == NET16(0x86dd))
		return answer_ipv6(packet, bridge);
	return PASS;
}

char _license[] SECTION("license") = "Apache-2.0";

/* layout.rs mirrors these structs. The checks come last so that they shift no line numbers in the object. */
_Static_assert(sizeof(struct address) == 16, "update layout.rs");
_Static_assert(sizeof(struct slot_key) == 8, "update layout.rs");
_Static_assert(sizeof(struct slot) == 24, "update layout.rs");
_Static_assert(sizeof(struct space) == 504, "update layout.rs");
_Static_assert(sizeof(struct service) == 32, "update layout.rs");
_Static_assert(sizeof(struct flow) == 32, "update layout.rs");
_Static_assert(sizeof(struct choice) == 32, "update layout.rs");
_Static_assert(sizeof(struct bridge) == 16, "update layout.rs");
