/* Frames for other containers of an overlay network, on this host and on others. */

/* Hands a frame to the container that it is for; zero: to the bridge's host. */
INLINE int into(struct __sk_buff *packet, u32 link)
{
	link &= ~RECALLS;
	/* To the kernel it came for somebody else. */
	if (!link || link == packet->ifindex || change_type(packet, TO_THIS_HOST))
		return NEXT;
	return redirect_into_peer(link, 0);
}

/* Bytes of the longest packet that a frame becomes once it is wrapped, without the outer MACs. */
INLINE u32 length_of_wrapped(struct __sk_buff *packet, const struct ipv4 *ip)
{
	u32 more = sizeof(struct wrapping) - ETHERNET;
	if (!packet->gso_size)
		return packet->len - ETHERNET + more;
	u8 words = 2 << 4;
	if (ip->protocol == TCP && load_bytes(packet, AT_INNER + 12, &words, 1))
		return 0xffff;
	return packet->gso_size + (words >> 4) * 4 + sizeof(*ip) + more;
}

/* Whether a packet of IPv4 is a datagram for somebody beyond its network: an answer to a client of a published port. */
INLINE int answers_client(u32 network, const struct ipv4 *ip)
{
	struct face *face = map_lookup(&faces, &network);
	return ip->protocol == UDP && face && (ip->to & face->mask) != face->subnet;
}

/* Sends a frame to another host in a packet like those of the tunnel; NEXT: only the tunnel can. */
INLINE int wrap(struct __sk_buff *packet, const struct tunnel *tunnel, u32 host)
{
	struct wrapping wrapping = {};
	struct ipv4 ip;
	if (packet->protocol != NET16(0x0800) || packet->vlan_present || packet->len > 0xff00 ||
	    load_bytes(packet, 0, &wrapping.frame, ETHERNET) || load_bytes(packet, ETHERNET, &ip, sizeof(ip)))
		return NEXT;
	struct route route = {
		.family = INET, .link = tunnel->network, .from = { tunnel->host }, .to = { host },
		.length = length_of_wrapped(packet, &ip),
	};
	/* Hosts look after each other all the time, so a neighbour that is known is a good one. */
	long found = find_route(packet, &route, sizeof(route), 0);
	/* The tunnel tells a container what is too long. Its kernel keeps that for the way by which an answer's sender is
	 * known, and looks for another when it answers: so the tunnel's packets are cut. */
	if (found == TOO_LONG && answers_client(tunnel->network, &ip) && !let_be_cut(packet))
		return DROP;
	if (found != ROUTED)
		return NEXT;
	u32 length = packet->len + sizeof(wrapping) - 2 * ETHERNET;
	copy_mac(wrapping.outer.to, route.to_mac);
	copy_mac(wrapping.outer.from, route.from_mac);
	wrapping.outer.kind = NET16(0x0800);
	struct ipv4 outer = {
		.version_length = 0x45,
		/* Congestion on the way is the carried packet's: RFC 6040. */
		.service = ip.service & 3,
		.length = NET16(length),
		.identification = random_number(),
		.hops = 64,
		.protocol = UDP,
		.from = tunnel->host,
		.to = host,
	};
	u32 sum = sum_difference(0, 0, &outer, sizeof(outer), 0);
	sum = (sum & 0xffff) + (sum >> 16);
	outer.checksum = ~((sum & 0xffff) + (sum >> 16));
	wrapping.ip = outer;
	u16 from_port = 0xc000 | (hash_of(packet) & 0x3fff);
	wrapping.from_port = NET16(from_port);
	wrapping.to_port = tunnel->port;
	length -= sizeof(outer);
	wrapping.length = NET16(length);
	wrapping.flags = CARRIES_NUMBER;
	wrapping.number = tunnel->number;
	if (change_room(packet, sizeof(wrapping) - ETHERNET, BEHIND_MACS, WRAPS_FRAME))
		return NEXT;
	return store_bytes(packet, 0, &wrapping, sizeof(wrapping), 0) ? DROP : redirect(route.link, 0);
}

/* Sends a frame to the host that has its receiver. */
INLINE int beyond(struct __sk_buff *packet, const struct station *station)
{
	struct tunnel_key key = { .network = station->network };
	struct tunnel *tunnel = map_lookup(&tunnels, &key);
	if (!tunnel)
		return NEXT;
	u32 *host = tunnel->host ? map_lookup(&hosts, station) : 0;
	int next = host ? wrap(packet, tunnel, *host) : NEXT;
	return next == NEXT ? redirect(tunnel->link, 0) : next;
}

/* Hands a copy of a neighbour solicitation (RFC 4861, section 4.3) to who can answer it: the container that has the address,
 * or the tunnel. Unlike ARP it is a packet of IP, which the host's filters may drop on the bridge. */
INLINE void pass_solicitation(struct __sk_buff *packet, u32 network)
{
	struct station station = { .network = network, .mac = { 0x02, 0x42 } };
	u8 protocol, kind;
	if (packet->protocol != NET16(0x86dd) || load_bytes(packet, ETHERNET + 6, &protocol, 1) || protocol != ICMP6 ||
	    load_bytes(packet, AT_INNER6, &kind, 1) || kind != SOLICITATION ||
	    load_bytes(packet, AT_INNER6 + TO_TARGETS_END, station.mac + 2, 4))
		return;
	u32 *container = map_lookup(&stations, &station);
	struct tunnel_key key = { .network = network };
	struct tunnel *tunnel = container ? 0 : map_lookup(&tunnels, &key);
	u32 link = container ? *container & ~RECALLS : tunnel ? tunnel->link : 0;
	if (link && link != packet->ifindex)
		send_copy(packet, link, 0);
}

/* The tunnel of a packet between hosts. */
INLINE struct tunnel *tunnel_of(struct __sk_buff *packet, u32 to, u16 to_port)
{
	u32 header[2];
	if (load_bytes(packet, AT_INNER + 8, header, sizeof(header)) || header[0] != CARRIES_NUMBER)
		return 0;
	struct tunnel_key key = { .number = header[1] };
	struct tunnel *tunnel = map_lookup(&tunnels, &key);
	return tunnel && tunnel->host == to && tunnel->port == to_port ? tunnel : 0;
}

/* Whether several packets of a tunnel that came as one carry one piece of a connection, and not a frame each. */
INLINE int carries_one_piece(struct __sk_buff *packet)
{
	struct ipv4 ip;
	return !load_bytes(packet, AT_FRAME + ETHERNET, &ip, sizeof(ip)) && ip.protocol == TCP &&
	       NET16(ip.length) == packet->len - AT_FRAME - ETHERNET;
}
