/*
 * Replaces the nftables egress hook on kernels before 5.16: writes a reply's mark into the last four bytes of its
 * destination MAC address, so that it returns to the host that forwarded the request (firewall/container.rs).
 */

#include "kernel.h"

/* TC_ACT_UNSPEC: continue with the next filter. */
enum { NEXT = -1 };

SECTION("classifier") int reply(struct __sk_buff *packet)
{
	u32 mark = packet->mark;
	if (mark)
		store_bytes(packet, 2, &mark, sizeof(mark), 0);
	return NEXT;
}

char _license[] SECTION("license") = "Dual MIT/GPL";
