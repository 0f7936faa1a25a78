/* Reading packets of both families, and writing other addresses and ports into them and their sums. */

INLINE void map_address(struct address *address, u32 word)
{
	address->word[0] = 0;
	address->word[1] = 0;
	address->word[2] = MAPPED;
	address->word[3] = word;
}

INLINE int is_ipv6(const struct address *address)
{
	return address->word[0] || address->word[1] || address->word[2] != MAPPED;
}

/* Where in a frame ports are, or what ICMP has in their place. */
INLINE u32 inner_of(const struct tuple *tuple)
{
	return is_ipv6(&tuple->to) ? AT_INNER6 : AT_INNER;
}

INLINE int is_icmp(u8 protocol)
{
	return protocol == ICMP || protocol == ICMP6;
}

INLINE int is_echo(u32 kind)
{
	return kind == ECHO_REQUEST || kind == ECHO_REPLY || kind == ECHO_REQUEST6 || kind == ECHO_REPLY6;
}

/* Addresses, ports and flags of a packet that is whole and plain: of ICMP, its kind in place of flags. */
INLINE int read(struct __sk_buff *packet, struct tuple *tuple, u32 *flags)
{
	u32 inner = AT_INNER;
	if (packet->vlan_present)
		return 0;
	if (packet->protocol == NET16(0x0800)) {
		struct ipv4 ip;
		if (load_bytes(packet, ETHERNET, &ip, sizeof(ip)) || ip.version_length != 0x45 ||
		    ip.fragment & NET16(0x3fff))
			return 0;
		map_address(&tuple->from, ip.from);
		map_address(&tuple->to, ip.to);
		tuple->protocol = ip.protocol;
	} else if (packet->protocol == NET16(0x86dd)) {
		inner = AT_INNER6;
		if (load_bytes(packet, ETHERNET + 6, &tuple->protocol, 1) ||
		    load_bytes(packet, AT_FROM6, &tuple->from, 2 * sizeof(tuple->from)))
			return 0;
	} else {
		return 0;
	}
	u16 words[7];
	if (tuple->protocol == TCP) {
		if (load_bytes(packet, inner, words, sizeof(words)))
			return 0;
		tuple->from_port = words[0];
		tuple->to_port = words[1];
		*flags = words[6] >> 8;
		return 1;
	}
	if (load_bytes(packet, inner, words, 6))
		return 0;
	if (tuple->protocol == UDP) {
		tuple->from_port = words[0];
		tuple->to_port = words[1];
		*flags = 0;
		return 1;
	}
	if (!is_icmp(tuple->protocol))
		return 0;
	*flags = (u8)words[0];
	if (*flags == ECHO_REQUEST || *flags == ECHO_REQUEST6)
		tuple->from_port = words[2];
	if (*flags == ECHO_REPLY || *flags == ECHO_REPLY6)
		tuple->to_port = words[2];
	return 1;
}

/* A question for the host's routes, of a packet that comes by a link. */
INLINE void ask_route(struct route *route, u32 link, const struct address *from, const struct address *to)
{
	route->link = link;
	if (is_ipv6(to)) {
		route->family = INET6;
		__builtin_memcpy(route->from, from, sizeof(*from));
		__builtin_memcpy(route->to, to, sizeof(*to));
	} else {
		route->family = INET;
		route->from[0] = from->word[3];
		route->to[0] = to->word[3];
	}
}

/* Has a sum that covers addresses, and what the kernel knows of the whole packet's, take up another address of IPv6. */
INLINE int replace_in_sum6(struct __sk_buff *packet, u32 sum_at, const struct address *from, const struct address *to,
			   u64 flags)
{
	long difference = sum_difference(from, sizeof(*from), to, sizeof(*to), 0);
	if (difference < 0 || replace_in_sum(packet, sum_at, 0, difference, flags))
		return -1;
	/* The packet's own sum stays as it is, because this header has none: it is put back. Where there is none it fails. */
	if (flags & PSEUDO_HEADER)
		add_to_sum(packet, difference);
	return 0;
}

/* Writes another address and port into a packet and its sums; `inner` is where its ports are. */
INLINE int rewrite(struct __sk_buff *packet, const struct tuple *tuple, const struct flow *flow, u32 inner)
{
	const struct address *from = tuple->back ? &tuple->from : &tuple->to;
	u16 from_port = tuple->back ? tuple->from_port : tuple->to_port;
	u16 to_port = flow->port;
	u32 sum_at = inner + (tuple->protocol == TCP ? TO_TCP_SUM : TO_UDP_SUM);
	u32 port_at = inner + (tuple->back ? 0 : 2);
	u64 kind = tuple->protocol == TCP ? 0 : ZERO_IS_NONE;
	if (is_icmp(tuple->protocol)) {
		sum_at = inner + TO_ERROR_SUM;
		port_at = inner + TO_ECHO;
		kind = 0;
	}
	if (replace_in_sum(packet, sum_at, from_port, to_port, kind | 2) || store_bytes(packet, port_at, &to_port, 2, 0))
		return 0;
	if (is_ipv6(&tuple->to))
		return !replace_in_sum6(packet, sum_at, from, &flow->address, kind | PSEUDO_HEADER) &&
		       !store_bytes(packet, tuple->back ? AT_FROM6 : AT_TO6, &flow->address, 16, 0);
	u32 to = flow->address.word[3];
	if (tuple->protocol != ICMP && replace_in_sum(packet, sum_at, from->word[3], to, kind | PSEUDO_HEADER | 4))
		return 0;
	return !replace_in_header_sum(packet, AT_SUM, from->word[3], to, 4) &&
	       !store_bytes(packet, tuple->back ? AT_FROM : AT_TO, &to, 4, 0);
}

/* The same for a piece that has no ports. */
INLINE int rewrite_sender(struct __sk_buff *packet, const struct address *from, const struct address *to)
{
	if (is_ipv6(from))
		return !store_bytes(packet, AT_FROM6, to, sizeof(*to), INTO_SUM);
	u32 word = to->word[3];
	return !replace_in_header_sum(packet, AT_SUM, from->word[3], word, 4) &&
	       !store_bytes(packet, AT_FROM, &word, sizeof(word), 0);
}

/* An error about a packet of a known connection, whose addresses and ports it quotes: those become the tuple's. */
INLINE int read_error(struct __sk_buff *packet, u32 kind, struct tuple *tuple)
{
	u32 about = inner_of(tuple) + TO_ABOUT;
	u32 ports_at = about;
	if (is_ipv6(&tuple->to)) {
		if (!kind || kind > LAST_ERROR6 || load_bytes(packet, about + 6, &tuple->protocol, 1) ||
		    /* It goes the way of answers to what it is about. */
		    load_bytes(packet, about + 8, &tuple->to, 16) || load_bytes(packet, about + 24, &tuple->from, 16))
			return 0;
		ports_at += 40;
	} else {
		struct ipv4 ip;
		if (kind != UNREACHABLE && kind != TIME_EXCEEDED && kind != PARAMETER_PROBLEM)
			return 0;
		if (load_bytes(packet, about, &ip, sizeof(ip)) || ip.version_length != 0x45)
			return 0;
		map_address(&tuple->from, ip.to);
		map_address(&tuple->to, ip.from);
		tuple->protocol = ip.protocol;
		ports_at += sizeof(ip);
	}
	u16 ports[2];
	if ((tuple->protocol != TCP && tuple->protocol != UDP) || load_bytes(packet, ports_at, ports, sizeof(ports)))
		return 0;
	tuple->from_port = ports[1];
	tuple->to_port = ports[0];
	return 1;
}

INLINE int rewrite_error(struct __sk_buff *packet, const struct tuple *tuple, const struct flow *flow)
{
	u32 inner = inner_of(tuple);
	u32 about = inner + TO_ABOUT;
	u32 sum_at = inner + TO_ERROR_SUM;
	u16 to_port = flow->port;
	/* The quoted packet went the other way. */
	const struct address *quoted = tuple->back ? &tuple->from : &tuple->to;
	u16 quoted_port = tuple->back ? tuple->from_port : tuple->to_port;
	u32 port_at = about + inner - ETHERNET + (tuple->back ? 2 : 0);
	if (replace_in_sum(packet, sum_at, quoted_port, to_port, 2) || store_bytes(packet, port_at, &to_port, 2, 0))
		return 0;
	if (is_ipv6(&tuple->to)) {
		struct address outer;
		u32 outer_at = tuple->back ? AT_FROM6 : AT_TO6;
		return !load_bytes(packet, outer_at, &outer, sizeof(outer)) &&
		       !replace_in_sum6(packet, sum_at, &outer, &flow->address, PSEUDO_HEADER) &&
		       !replace_in_sum6(packet, sum_at, quoted, &flow->address, 0) &&
		       !store_bytes(packet, outer_at, &flow->address, 16, 0) &&
		       !store_bytes(packet, about + (tuple->back ? 24 : 8), &flow->address, 16, 0);
	}
	u32 to = flow->address.word[3];
	u32 outer;
	u32 outer_at = tuple->back ? AT_FROM : AT_TO;
	/* The quoted header's own sum takes up the address, so the error's changes by the port alone. */
	return !load_bytes(packet, outer_at, &outer, sizeof(outer)) &&
	       !replace_in_header_sum(packet, about + 10, quoted->word[3], to, 4) &&
	       !replace_in_header_sum(packet, AT_SUM, outer, to, 4) && !store_bytes(packet, outer_at, &to, 4, 0) &&
	       !store_bytes(packet, about + (tuple->back ? 16 : 12), &to, 4, 0);
}

/* Has a packet of IPv4 be cut where it is too long. */
INLINE int let_be_cut(struct __sk_buff *packet)
{
	u32 from;
	if (load_bytes(packet, AT_IDENTIFICATION, &from, sizeof(from)))
		return 0;
	if (from >> 16 != NET16(0x4000))
		return 1;
	/* What may not be cut need not have a number of its own: now it must. */
	u32 to = (u16)random_number();
	return !replace_in_header_sum(packet, AT_SUM, from, to, 4) &&
	       !store_bytes(packet, AT_IDENTIFICATION, &to, sizeof(to), 0);
}
