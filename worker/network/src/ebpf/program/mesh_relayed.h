/*
 * Connections to tasks here that clients opened at other hosts.
 *
 * The client's address is kept, so a task's answer does not find its way by address: what leads it back is the MAC of the
 * host that sent the client's packets. Such a connection has two entries in `flows`, as others have. One socket of a
 * client may come by several hosts, each of which thinks the connection its own: the task sees another port of the client
 * for all but one. Here are also packets that `read` refuses, because hosts without these programs send them.
 */

enum {
	FRAGMENT6 = 44,
	/* Of pieces' headers. */
	NOT_WHOLE = NET16(0x3fff),
	OFFSET = NET16(0x1fff),
	OFFSET6 = NET16(0xfff8),
	/* Ports that a client's is changed for: below those that clients take by themselves. Many of them may be remembered
	 * from other hosts when a client comes by all of them thousands of times a second. */
	FIRST_OTHER_PORT = 1024,
	OTHER_PORTS = 32768 - FIRST_OTHER_PORT,
	OTHER_TRIES = 8,
};

/* Addresses and ports of a packet that is not whole, or not plain. `ports_at` is zero for a piece that has none. */
INLINE int read_rest(struct __sk_buff *packet, struct tuple *tuple, struct piece *piece, u32 *ports_at)
{
	u32 at = 0;
	if (packet->vlan_present)
		return 0;
	if (packet->protocol == NET16(0x0800)) {
		struct ipv4 ip;
		if (load_bytes(packet, ETHERNET, &ip, sizeof(ip)))
			return 0;
		map_address(&tuple->from, ip.from);
		map_address(&tuple->to, ip.to);
		tuple->protocol = ip.protocol;
		if (ip.fragment & NOT_WHOLE)
			piece->number = 1u << 31 | ip.identification;
		if (!(ip.fragment & OFFSET))
			at = ETHERNET + (ip.version_length & 15) * 4;
	} else if (packet->protocol == NET16(0x86dd)) {
		struct {
			u8 protocol;
			u8 unused;
			u16 fragment;
			u32 number;
		} header;
		if (load_bytes(packet, ETHERNET + 6, &tuple->protocol, 1) ||
		    load_bytes(packet, AT_FROM6, &tuple->from, 2 * sizeof(tuple->from)))
			return 0;
		at = AT_INNER6;
		if (tuple->protocol == FRAGMENT6) {
			if (load_bytes(packet, AT_INNER6, &header, sizeof(header)))
				return 0;
			tuple->protocol = header.protocol;
			piece->number = header.number;
			at = header.fragment & OFFSET6 ? 0 : AT_INNER6 + sizeof(header);
		}
	} else {
		return 0;
	}
	if (tuple->protocol != TCP && tuple->protocol != UDP && tuple->protocol != SCTP)
		return 0;
	piece->from = tuple->from;
	piece->to = tuple->to;
	piece->protocol = tuple->protocol;
	u16 ports[2] = {};
	if (at && load_bytes(packet, at, ports, sizeof(ports)))
		return 0;
	tuple->from_port = ports[0];
	tuple->to_port = ports[1];
	*ports_at = at;
	return 1;
}

/* Writes another port into a packet and a sum. */
INLINE int change_port(struct __sk_buff *packet, u32 at, u32 sum_at, u16 from, u16 to, u64 kind)
{
	return !replace_in_sum(packet, sum_at, from, to, kind | 2) && !store_bytes(packet, at, &to, sizeof(to), 0);
}

/* Writes the port of the client that the packet's receiver knows. */
INLINE int change_client(struct __sk_buff *packet, const struct tuple *tuple, u32 ports_at, u16 to)
{
	u16 from = tuple->back ? tuple->to_port : tuple->from_port;
	if (from == to)
		return 1;
	int is_tcp = tuple->protocol == TCP;
	return change_port(packet, ports_at + (tuple->back ? 2 : 0), ports_at + (is_tcp ? TO_TCP_SUM : TO_UDP_SUM), from, to,
			   is_tcp ? 0 : ZERO_IS_NONE);
}

/* The same in an error, where it stands in the packet that the error is about, which went the other way. */
INLINE int change_quoted_client(struct __sk_buff *packet, const struct tuple *tuple, u16 to)
{
	u32 inner = inner_of(tuple);
	u32 ports_at = inner + TO_ABOUT + inner - ETHERNET;
	u16 from = tuple->back ? tuple->to_port : tuple->from_port;
	return from == to ||
	       change_port(packet, ports_at + (tuple->back ? 0 : 2), inner + TO_ERROR_SUM, from, to, 0);
}

/* Another port for a client's. The same each time, if it can be: what the task remembers of it is this client's then. */
INLINE u16 other_port(const struct tuple *tuple, u32 tries)
{
	u64 mixed = ((u64)tries << 32 | (u32)tuple->asked << 16 | tuple->from_port) * SPREAD;
	/* Twice, or those that follow a port that is taken would be taken more often than others. */
	mixed = (mixed ^ mixed >> 32) * SPREAD;
	u16 port = FIRST_OTHER_PORT + (mixed >> 32) % OTHER_PORTS;
	return NET16(port);
}

/* Whether a packet that another host forwarded has one of this host's addresses as its source. nftables forwards this
 * host's connections to its own addresses, and `flows` does not have those, so their source ports must stay free. Also
 * true for a client that this host has no route to, which only changes the port that the task sees. */
INLINE int is_from_this_host(struct __sk_buff *packet, const struct tuple *tuple)
{
	struct route route = {};
	ask_route(&route, packet->ifindex, &tuple->to, &tuple->from);
	return find_route(packet, &route, sizeof(route), 0) == NOT_ROUTED;
}

/* Notes by which host a client came to a task; `flow` says as which port the task is to see it: another one at once where
 * it is `apart`. */
INLINE int remember(const struct tuple *tuple, const struct address *asked, struct flow *flow, int apart)
{
	flow->seal = seal_of(tuple);
	flow->used = coarse_time();
	flow->relayed = BY_ANOTHER;
	/* The sums of SCTP cover ports in a way that can't be mended here: whoever came last is answered. */
	int is_fixed = tuple->protocol == SCTP;
	flow->port = is_fixed || !apart ? tuple->from_port : other_port(tuple, 0);
	/* Unrolled, because Linux 6.1 does not take the loop as the compiler lays it out. */
#pragma clang loop unroll(full)
	for (u32 tries = 0; tries < OTHER_TRIES; tries++) {
		struct tuple other = {};
		turn_round(tuple, flow, &other);
		struct flow answer = {
			.seal = seal_of(&other), .used = flow->used, .address = *asked, .port = tuple->from_port,
			.relayed = BY_ANOTHER,
		};
		int is_free = is_fixed || tries + 1 == OTHER_TRIES || !is_remembered(tuple, &other);
		long error = is_free ? map_update(&flows, &other, &answer, is_fixed ? ANY : NOEXIST) : EXISTS;
		if (!error) {
			error = map_update(&flows, tuple, flow, ANY);
			if (error)
				map_delete(&flows, &other);
		}
		if (!error)
			return 1;
		if (error != EXISTS) {
			map_update(&closing, tuple, flow, ANY);
			map_update(&closing, &other, &answer, ANY);
			return 1;
		}
		flow->port = other_port(tuple, tries + 1);
	}
	return 0;
}
