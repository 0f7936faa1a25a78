/*
 * What the programs share: the kernel's own types and functions, and how the daemon's maps are laid out.
 *
 * Addresses are 16 bytes in network order, those of IPv4 mapped (::ffff:a.b.c.d); ports are in network order. Nothing
 * of the system is included, so that the objects depend on the compiler alone: build.sh.
 */

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

#define SECTION(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))
#define FUNCTION static __attribute__((unused))
#define READ_ONCE(place) (*(volatile typeof(place) *)&(place))
/* In a map's definition: numbers and types, as BTF carries them. */
#define NUMBER(name, value) int(*name)[value]
#define TYPE(name, value) typeof(value) *name

/* Network order on little-endian hosts; loading is refused on others (pins.rs). */
#define NET16(value) ((u16)((((value) & 0xff) << 8) | ((value) >> 8 & 0xff)))
#define NET32(value) ((u32)NET16((value) & 0xffff) << 16 | NET16((value) >> 16))
#define MAPPED 0xffff0000u

enum {
	HASH = 1,
	PROGRAMS = 3,
	LRU_HASH = 9,
	SK_STORAGE = 24,
	RING = 27,
	NO_PREALLOC = 1,
	ANY = 0,
	NOEXIST = 1,
	ICMP = 1,
	TCP = 6,
	UDP = 17,
	ICMP6 = 58,
	SCTP = 132,
	/* Of ICMPv6: who has an address. */
	SOLICITATION = 135,
	ETHERNET = 14,
	/* Reading a set again after it was changed meanwhile: each time takes another change of that very set. */
	TRIES_MAX = 4,
};

struct address {
	u32 word[4];
};

struct slot_key {
	u32 set;
	u32 index;
};

struct slot {
	struct slot_key key;
	struct address task;
};

/* linux/bpf.h has these. */
struct __sk_buff {
	u32 len;
	u32 pkt_type;
	u32 mark;
	u32 queue_mapping;
	u32 protocol;
	u32 vlan_present;
	u32 vlan_tci;
	u32 vlan_proto;
	u32 priority;
	u32 ingress_ifindex;
	u32 ifindex;
	u32 tc_index;
	u32 cb[5];
	u32 hash;
	u32 tc_classid;
	u32 data;
	u32 data_end;
	u32 napi_id;
	u32 family;
	u32 remote_ip4;
	u32 local_ip4;
	u32 remote_ip6[4];
	u32 local_ip6[4];
	u32 remote_port;
	u32 local_port;
	u32 data_meta;
	u64 flow_keys;
	u64 tstamp;
	u32 wire_len;
	u32 gso_segs;
	u64 sk;
	u32 gso_size;
};

FUNCTION void *(*map_lookup)(void *map, const void *key) = (void *)1;
FUNCTION long (*map_update)(void *map, const void *key, const void *value, u64 flags) = (void *)2;
FUNCTION long (*map_delete)(void *map, const void *key) = (void *)3;
FUNCTION u32 (*random_number)(void) = (void *)7;
FUNCTION long (*store_bytes)(struct __sk_buff *packet, u32 at, const void *from, u32 length, u64 flags) = (void *)9;
FUNCTION long (*replace_in_header_sum)(struct __sk_buff *packet, u32 at, u64 from, u64 to, u64 flags) = (void *)10;
FUNCTION long (*replace_in_sum)(struct __sk_buff *packet, u32 at, u64 from, u64 to, u64 flags) = (void *)11;
FUNCTION long (*go_on_with)(void *context, void *programs, u32 index) = (void *)12;
FUNCTION long (*send_copy)(struct __sk_buff *packet, u32 link, u64 flags) = (void *)13;
FUNCTION long (*redirect)(u32 link, u64 flags) = (void *)23;
FUNCTION long (*load_bytes)(const struct __sk_buff *packet, u32 at, void *to, u32 length) = (void *)26;
FUNCTION long (*sum_difference)(const void *from, u32 from_length, const void *to, u32 to_length, u32 seed) = (void *)28;
FUNCTION long (*change_type)(struct __sk_buff *packet, u32 type) = (void *)32;
FUNCTION u32 (*hash_of)(struct __sk_buff *packet) = (void *)34;
FUNCTION long (*change_length)(struct __sk_buff *packet, u32 length, u64 flags) = (void *)38;
FUNCTION long (*pull_data)(struct __sk_buff *packet, u32 length) = (void *)39;
FUNCTION long (*add_to_sum)(struct __sk_buff *packet, u32 sum) = (void *)40;
FUNCTION u64 (*socket_cookie)(void *context) = (void *)46;
FUNCTION long (*change_room)(struct __sk_buff *packet, int bytes, u32 mode, u64 flags) = (void *)50;
FUNCTION long (*find_route)(void *context, void *wanted, int length, u32 flags) = (void *)69;
FUNCTION void *(*socket_storage)(void *map, void *socket, void *value, u64 flags) = (void *)107;
FUNCTION u64 (*namespace_cookie)(void *context) = (void *)122;
FUNCTION long (*ring_write)(void *ring, const void *from, u64 length, u64 flags) = (void *)130;
FUNCTION long (*redirect_to_neighbour)(u32 link, void *neighbour, int length, u64 flags) = (void *)152;
FUNCTION long (*redirect_into_peer)(u32 link, u64 flags) = (void *)155;
FUNCTION u64 (*coarse_time)(void) = (void *)160;
FUNCTION int (*set_result)(int result) = (void *)187;

struct ethernet {
	u8 to[6];
	u8 from[6];
	u16 kind;
} __attribute__((packed));

struct ipv4 {
	u8 version_length;
	u8 service;
	u16 length;
	u16 identification;
	u16 fragment;
	u8 hops;
	u8 protocol;
	u16 checksum;
	u32 from;
	u32 to;
} __attribute__((packed));

struct ipv6 {
	u32 version_class;
	u16 length;
	u8 protocol;
	u8 hops;
	struct address from;
	struct address to;
} __attribute__((packed));

INLINE int same(const struct address *one, const struct address *other)
{
	return one->word[3] == other->word[3] && one->word[2] == other->word[2] && one->word[1] == other->word[1] &&
	       one->word[0] == other->word[0];
}

INLINE void copy_mac(u8 *to, const u8 *from)
{
	for (u32 index = 0; index < 6; index++)
		to[index] = from[index];
}
