/* Connections: how they are known, opened to tasks and to the world, and forgotten. */

INLINE u64 seal_of(const struct tuple *tuple)
{
	u64 addresses = (u64)(tuple->from.word[3] ^ tuple->from.word[1]) << 32 | (tuple->to.word[3] ^ tuple->to.word[1]);
	u64 ports = (u64)tuple->from_port << 48 | (u64)tuple->asked << 32 | (u64)tuple->to_port << 16 |
		    tuple->protocol << 8 | tuple->back;
	/* Never zero, which an element may be that is being filled. */
	return (addresses ^ ports << 1) | 1;
}

/* The other direction of a flow. */
INLINE void turn_round(const struct tuple *tuple, const struct flow *flow, struct tuple *other)
{
	other->protocol = tuple->protocol;
	other->asked = 0;
	other->back = !tuple->back;
	if (flow->relayed == BY_ANOTHER) {
		other->from = tuple->to;
		other->to = tuple->from;
		other->from_port = tuple->back ? flow->port : tuple->to_port;
		other->to_port = tuple->back ? tuple->from_port : flow->port;
		if (tuple->back)
			other->asked = flow->address.word[0] ? flow->address.word[1] : THIS_HOST;
	} else if (tuple->back) {
		other->from = tuple->to;
		other->from_port = tuple->to_port;
		other->to = flow->address;
		other->to_port = flow->port;
	} else {
		other->from = flow->address;
		other->from_port = flow->port;
		other->to = tuple->from;
		other->to_port = tuple->from_port;
		if (flow->relayed == APART)
			other->asked = THIS_HOST;
	}
}

INLINE struct flow *flow_in(void *map, const struct tuple *tuple)
{
	struct flow *flow = map_lookup(map, tuple);
	return flow && READ_ONCE(flow->seal) == seal_of(tuple) ? flow : 0;
}

INLINE void forget(const struct tuple *tuple, const struct tuple *other)
{
	map_delete(&flows, tuple);
	map_delete(&flows, other);
}

/* Forgets a connection of which only one direction is at hand. */
INLINE void forget_known(const struct tuple *tuple, const struct flow *known)
{
	struct flow flow = *known;
	struct tuple other = {};
	turn_round(tuple, &flow, &other);
	forget(tuple, &other);
}

/* What a task may remember of a connection that ends now, by its tuples in both directions; and its place. */
INLINE struct rests *place_of(const struct tuple *there, const struct tuple *back, u64 now, struct rest *rest)
{
	u64 task = (u64)(back->from.word[3] ^ back->from.word[1]) << 32 | (u32)back->from_port << 16 | back->to_port;
	u64 mixed = (task * SPREAD ^ (back->to.word[3] ^ back->to.word[1])) * SPREAD;
	u32 index = mixed >> (64 - PLACES_BITS);
	u16 asked = there->asked ? there->asked : THIS_HOST;
	rest->sum = mixed >> 16;
	/* Never zero, whatever the port. */
	rest->owner = (u32)asked << 16 | there->from_port;
	rest->time = now / TIME_WAIT_UNIT;
	return map_lookup(&rests, &index);
}

/* Whether a task may still remember the client's port from another connection than those of this very port to this very
 * host: it would refuse this one at first, because the client counts its time anew for each of them. */
INLINE int is_remembered(const struct tuple *there, const struct tuple *back)
{
	struct rest now = {};
	struct rests *place = there->protocol == TCP ? place_of(there, back, coarse_time(), &now) : 0;
	if (!place)
		return 0;
	for (u32 index = 0; index < RESTS_OF_PLACE; index++) {
		struct rest rest = place->rest[index];
		if (rest.owner && rest.sum == now.sum)
			return rest.owner != now.owner && ((now.time - rest.time) & 63) <= TIME_WAIT;
	}
	return 0;
}

/* Whether a task is on this host, and packets for it pass `receive`. */
INLINE int is_received(u32 link, const struct address *task)
{
	/* Containers' addresses are made from their IP addresses: MacAddress. */
	struct station station = { .network = link, .mac = { 0x02, 0x42 } };
	u32 word = task->word[3];
	__builtin_memcpy(station.mac + 2, &word, 4);
	u32 *container = map_lookup(&stations, &station);
	return container && *container && !(*container & RECALLS);
}

/* Notes what a task may remember from now on, in place of the same, of none, or of the oldest. */
INLINE void note_rest(const struct tuple *there, const struct tuple *back, u64 time)
{
	struct rest now = {};
	struct rests *place = place_of(there, back, time, &now);
	if (!place)
		return;
	struct rest *chosen = &place->rest[0];
	u32 longest = 0;
	for (u32 index = 0; index < RESTS_OF_PLACE; index++) {
		struct rest rest = place->rest[index];
		int fits = !rest.owner || rest.sum == now.sum;
		u32 age = (now.time - rest.time) & 63;
		if (fits || age >= longest)
			chosen = &place->rest[index];
		if (fits)
			break;
		if (age > longest)
			longest = age;
	}
	*chosen = now;
}

/* Has a connection go on that `closing` has because it was reset: whoever did that had guessed its ports. */
INLINE void resume(const struct tuple *tuple, const struct flow *flow, const struct tuple *other)
{
	struct flow *answer = flow_in(&closing, other);
	if (!answer)
		return;
	struct flow copy = *flow;
	struct flow copy_of_answer = *answer;
	copy.state &= ~RESET;
	copy_of_answer.state &= ~FINISHED;
	if (!map_update(&flows, other, &copy_of_answer, NOEXIST) && map_update(&flows, tuple, &copy, NOEXIST))
		map_delete(&flows, other);
}

/* What is a connection's end, and what comes after its first packet, is noted. */
INLINE void note(const struct tuple *tuple, struct flow *flow, u32 flags)
{
	u64 now = coarse_time();
	if (now - flow->used > SECOND)
		flow->used = now;
	if (tuple->protocol != TCP)
		return;
	if (!(flags & SYN) && !(flow->state & OPENED))
		flow->state |= OPENED;
	int ends = flags & (FIN | RST);
	if (!ends && (!(flow->state & RESET) || flags & SYN))
		return;
	struct tuple other = {};
	turn_round(tuple, flow, &other);
	if (!ends) {
		resume(tuple, flow, &other);
		return;
	}
	/* One that had ended before may have left its ports to another. */
	struct flow *answer = flow_in(&flows, tuple) ? flow_in(&flows, &other) : 0;
	if (!answer)
		return;
	if (flags & RST) {
		flow->state |= RESET;
		answer->state |= FINISHED;
	} else {
		flow->state |= FINISHED;
		if (!(answer->state & FINISHED))
			return;
		/* The task knows one that is kept apart by its other entries. */
		if (flow->relayed != APART && answer->relayed != APART)
			note_rest(tuple->back ? &other : tuple, tuple->back ? tuple : &other, now);
	}
	struct flow last = *flow;
	struct flow last_answer = *answer;
	map_update(&closing, tuple, &last, ANY);
	map_update(&closing, &other, &last_answer, ANY);
	forget(tuple, &other);
}

/* Whether a packet is for this very host, and its sender is none of the host's own and beyond no bridge of ours. */
INLINE int is_for_host(struct __sk_buff *packet, const struct tuple *tuple)
{
	if (!is_ipv6(&tuple->to) && ((u8)tuple->to.word[3] == 127 || (u8)tuple->from.word[3] == 127))
		return 0;
	/* Who has an address of the link alone is answered by the link, which the address does not tell. */
	if ((tuple->from.word[0] & NET32(0xffc00000u)) == NET32(0xfe800000u))
		return 0;
	struct route route = {};
	ask_route(&route, packet->ifindex, &tuple->from, &tuple->to);
	if (find_route(packet, &route, sizeof(route), 0) != NOT_ROUTED)
		return 0;
	struct route answer = {};
	ask_route(&answer, packet->ifindex, &tuple->to, &tuple->from);
	long found = find_route(packet, &answer, sizeof(answer), 0);
	if (found != ROUTED && found != NO_NEIGHBOUR)
		return 0;
	u32 link = answer.link;
	return !map_lookup(&faces, &link);
}

/* Whether the host's filters refuse a sender. Those of IPv6 have verdicts on everybody alone. */
INLINE int is_refused(struct __sk_buff *packet, const struct tuple *tuple, const struct port *port)
{
	struct judged judged = { .link = packet->ifindex, .port = *port };
	struct verdicts *verdicts = map_lookup(&judgements, &judged);
	if (!verdicts)
		return 0;
	for (u32 index = 0; index < VERDICTS_MAX; index++) {
		if (index >= verdicts->count)
			break;
		if ((tuple->from.word[3] & verdicts->verdict[index].mask) == verdicts->verdict[index].subnet)
			return verdicts->verdict[index].refused;
	}
	return 0;
}

/* The port that a packet is for. */
INLINE struct port port_of_host(const struct tuple *tuple)
{
	struct port port = { .port = tuple->to_port, .protocol = tuple->protocol, .is_ipv6 = is_ipv6(&tuple->to) };
	return port;
}

/* What is published where a packet goes, and under which key. */
INLINE struct published *published_at(const struct tuple *tuple, struct front *front)
{
	front->port = port_of_host(tuple);
	front->address = tuple->to;
	struct published *place = map_lookup(&published, front);
	if (place)
		return place;
	front->address = (struct address){};
	return map_lookup(&published, front);
}

/* Draws the next task. */
INLINE int draw(struct published *place, const struct front *front, struct flow *flow)
{
	const struct port *port = &front->port;
	u64 set = READ_ONCE(place->set);
	u32 count = (u32)set;
	flow->port = place->target;
	flow->link = place->link;
	if (READ_ONCE(place->port.port) != port->port || place->port.protocol != port->protocol ||
	    place->port.is_ipv6 != port->is_ipv6 || !same(&place->address, &front->address) || !count)
		return 0;
	struct slot_key key = { .set = set >> 32, .index = __sync_fetch_and_add(&place->turn, 1) % count };
	struct slot *slot = map_lookup(&slots, &key);
	if (!slot)
		return 0;
	for (u32 word = 0; word < 4; word++)
		flow->address.word[word] = READ_ONCE(slot->task.word[word]);
	flow->set = set;
	return READ_ONCE(slot->key.set) == key.set && READ_ONCE(slot->key.index) == key.index;
}

enum opening { NONE, OPEN, NO_ROOM };

/* Opens a connection to the next task that has none of the same client and port. */
INLINE enum opening open(struct __sk_buff *packet, const struct tuple *tuple, struct flow *flow)
{
	struct front front;
	/* Rules refuse whom the host's filters do. */
	if (!published_at(tuple, &front) || !is_for_host(packet, tuple) || is_refused(packet, tuple, &front.port))
		return NONE;
	u64 now = coarse_time();
	for (u32 tries = 0; tries < TRIES_MAX; tries++) {
		struct published *place = map_lookup(&published, &front);
		if (!place || !(u32)READ_ONCE(place->set))
			return NONE;
		if (!draw(place, &front, flow))
			continue;
		flow->seal = seal_of(tuple);
		flow->used = now;
		struct tuple other = {};
		turn_round(tuple, flow, &other);
		struct flow *known = map_lookup(&flows, &other);
		int is_elsewhere = known ? known->relayed :
					   is_remembered(tuple, &other) && is_received(flow->link, &flow->address);
		if ((known || is_elsewhere) && tries + 1 < TRIES_MAX)
			continue;
		if (is_elsewhere) {
			flow->relayed = APART;
			other.asked = THIS_HOST;
		} else if (known && now - known->used < STALE) {
			continue;
		}
		struct flow answer = {
			.seal = seal_of(&other), .used = now, .set = flow->set, .address = tuple->to, .port = tuple->to_port,
		};
		if (map_update(&flows, &other, &answer, ANY))
			return NONE;
		if (!map_update(&flows, tuple, flow, ANY))
			return OPEN;
		map_delete(&flows, &other);
		return NONE;
	}
	return NO_ROOM;
}

/* Whether a container's packets go to the world under the host's address. */
INLINE int is_masqueraded(const struct face *face, const struct address *from)
{
	if (!is_ipv6(from))
		return (from->word[3] & face->mask) == face->subnet;
	u64 prefix = (u64)from->word[1] << 32 | from->word[0];
	return face->mask6 && (prefix & face->mask6) == face->subnet6;
}

/* A connection of a container's to the world, under an address of the host and a port that no other has there. */
INLINE int open_outwards(struct __sk_buff *packet, u32 link, const struct tuple *tuple, u32 flags, struct flow *flow)
{
	struct face *face = map_lookup(&faces, &link);
	if (!face || !face->masquerades || !is_masqueraded(face, &tuple->from))
		return 0;
	if (tuple->protocol == TCP && (flags & (SYN | ACK | RST | FIN)) != SYN)
		return 0;
	if (tuple->protocol == UDP && (tuple->to_port == face->closed_ports[0] || tuple->to_port == face->closed_ports[1]))
		return 0;
	if (is_icmp(tuple->protocol) && flags != ECHO_REQUEST && flags != ECHO_REQUEST6)
		return 0;
	struct route route = {};
	ask_route(&route, link, &tuple->from, &tuple->to);
	long found = find_route(packet, &route, sizeof(route), WITH_SOURCE);
	if (found != ROUTED && found != NO_NEIGHBOUR)
		return 0;
	u32 outwards = route.link;
	if (map_lookup(&faces, &outwards))
		return 0;
	if (is_ipv6(&tuple->to))
		__builtin_memcpy(&flow->address, route.from, sizeof(flow->address));
	else
		map_address(&flow->address, route.from[0]);
	if (!flow->address.word[3] || same(&flow->address, &tuple->from))
		return 0;
	u64 now = coarse_time();
	flow->seal = seal_of(tuple);
	flow->used = now;
	u32 first = random_number();
	u32 half = face->masquerades == 2 ? PORTS : 0;
	for (u32 tries = 0; tries < TRIES_MAX; tries++) {
		u16 port = FIRST_PORT + half + (first + tries) % PORTS;
		flow->port = NET16(port);
		struct tuple other = {};
		turn_round(tuple, flow, &other);
		struct flow answer = {
			.seal = seal_of(&other), .used = now, .address = tuple->from, .port = tuple->from_port,
			.link = link,
		};
		if (map_update(&flows, &other, &answer, NOEXIST))
			continue;
		if (!map_update(&flows, tuple, flow, ANY))
			return 1;
		map_delete(&flows, &other);
		return 0;
	}
	return 0;
}
