//! Defines the keys and values of the eBPF maps. Each struct mirrors a C struct in `program/`, which has the same name
//! unless the struct's comment gives another.
//!
//! Sizes are checked three times: by the assertions at the end of this file, by `_Static_assert` at the end of the C
//! sources, and by aya when it opens a map. Deriving `IntoBytes` proves that a struct has no implicit padding. `U16`
//! fields and byte arrays are in network byte order, and other integers in host byte order.
//!
//! A *backend set* is a numbered list of tasks (see `backends`). A `u64` field named `set` is a *packed set*: the set's
//! number in the upper half and its size in the lower half, so that one store changes both.

use std::net::{IpAddr, Ipv6Addr};

use zerocopy::network_endian::U16;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::limits::ATTACHMENTS_MAX;

/// The most deny rules that the programs evaluate for one interface and port. A port with more is left to nftables.
pub(crate) const VERDICTS_MAX: usize = 16;

/// An IPv6 or IPv4-mapped address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Address(pub(super) [u8; 16]);

impl From<IpAddr> for Address {
    fn from(address: IpAddr) -> Self {
        Self(match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        })
    }
}

impl Address {
    pub(super) fn ip(self) -> IpAddr {
        Ipv6Addr::from(self.0).to_canonical()
    }
}

/// The position of a backend in a numbered set of backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct SlotKey {
    /// The number of the backend set alone, not a packed set.
    pub(crate) set: u32,
    pub(crate) index: u32,
}

/// The backend at a [`SlotKey`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Slot {
    /// A copy of the key. The kernel can reuse a map element while a program is reading it, so the program compares
    /// this with the key that it looked up.
    pub(super) key: SlotKey,
    pub(super) task: Address,
}

// `vip.bpf.c`

/// A network namespace: its DNS resolver's ports, and the networks whose virtual IPs it can reach.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Space {
    pub(super) udp: U16,
    pub(super) tcp: U16,
    /// The number of entries of `networks` that are in use.
    pub(super) count: u32,
    pub(super) networks: [u64; ATTACHMENTS_MAX],
}

/// A virtual IP.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Service {
    /// The packed set of its backends.
    pub(super) set: u64,
    pub(super) network: u64,
    pub(super) address: Address,
}

/// An unconnected UDP socket and its destination. This is `struct flow` in `vip.bpf.c`.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct SocketFlow {
    socket: u64,
    address: Address,
    port: u32,
    unused: u32,
}

/// The backend that was chosen for a [`SocketFlow`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Choice {
    pub(super) task: Address,
    /// The time of the last datagram, in nanoseconds of the monotonic clock.
    used: u64,
    /// The packed set from which the backend was chosen.
    set: u64,
}

/// An overlay bridge that answers ARP and ping for its network's virtual IPs.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Bridge {
    pub(super) mac: [u8; 6],
    pub(super) unused: u16,
    pub(super) network: u64,
}

// `mesh_maps.h`

/// Identifies one direction of a connection to a published port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Tuple {
    pub(super) from: Address,
    pub(super) to: Address,
    pub(super) from_port: U16,
    pub(super) to_port: U16,
    pub(super) protocol: u8,
    /// 1 for the direction from the task to the client.
    pub(super) back: u8,
    /// Identifies the node that the client connected to, because one client socket may connect through several. For
    /// packets that another node forwarded to a task here, it is the last two bytes of that node's MAC address. It is
    /// all ones in the extra entry of a local client (see [`Flow::relayed`]), and otherwise zero.
    pub(super) asked: [u8; 2],
}

/// The state and address translation of one direction of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Flow {
    /// A hash of this entry's key. A program checks it to detect that the kernel has reused the element meanwhile.
    pub(super) seal: u64,
    /// The time of the last packet, in nanoseconds of the monotonic clock.
    pub(super) used: u64,
    /// The packed set from which the backend was chosen.
    pub(super) set: u64,
    /// The translated destination, or source in the reply direction. For a forwarded connection, the other node's MAC.
    pub(super) address: Address,
    /// The interface index of the bridge that leads to the task.
    pub(super) link: u32,
    pub(super) port: U16,
    /// The TCP state flags `OPENED`, `FINISHED` and `RESET` of `program/mesh_maps.h`.
    pub(super) state: u8,
    /// How the client reached this node:
    /// - 0: directly.
    /// - 1: through another node, which did the DNAT.
    /// - 2: directly, but the task may see the same client address and port through another node. The client's port may
    ///   then be changed for the task, which an extra entry of kind 1 records.
    pub(super) relayed: u8,
}

/// A published port for one protocol and IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Port {
    pub(super) port: U16,
    pub(super) protocol: u8,
    pub(super) is_ipv6: u8,
}

/// The frontend of a published port: the port on one host address. The zero address stands for all addresses that have
/// no entry of their own.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Front {
    pub(super) port: Port,
    pub(super) address: Address,
}

/// The backends of a [`Front`]. It repeats the key's fields for the same reason as [`Slot::key`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Published {
    /// The packed set of its backends.
    pub(super) set: u64,
    pub(super) port: Port,
    pub(super) target: U16,
    pub(super) unused: u16,
    /// The interface index of the backends' bridge.
    pub(super) link: u32,
    /// The round-robin counter, which the programs increment.
    pub(super) turn: u32,
    pub(super) address: Address,
}

/// One CPU's counters for a published port.
#[derive(Debug, Clone, Copy, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Traffic {
    pub(super) connections: u64,
    /// In bytes, as is `sent`.
    pub(super) received: u64,
    pub(super) sent: u64,
}

/// A bridge with containers that have published ports. This is `struct face` in C.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct MeshBridge {
    pub(super) mac: [u8; 6],
    pub(super) mtu: u16,
    pub(super) subnet: [u8; 4],
    pub(super) mask: [u8; 4],
    /// Whether the programs masquerade the containers' outbound traffic, and with which source ports. The programs of
    /// two scopes share the host's interfaces, so each uses half of the range.
    /// - 0: no masquerading.
    /// - 1: the lower half.
    /// - 2: the upper half.
    pub(super) masquerades: u32,
    /// The VXLAN ports, to which containers may not send.
    pub(super) closed_ports: [U16; 2],
    pub(super) subnet6: [u8; 8],
    pub(super) mask6: [u8; 8],
}

/// The key of [`Verdicts`]: a published port on one host interface. This is `struct judged` in C.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct VerdictsKey {
    pub(super) link: u32,
    pub(super) port: Port,
}

/// The host firewall's rules for a port. The first one that matches the client applies.
#[derive(Debug, Clone, Copy, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Verdicts {
    pub(super) count: u32,
    pub(super) verdicts: [Verdict; VERDICTS_MAX],
}

/// Whether clients in one IPv4 subnet are refused (nonzero) or accepted.
#[derive(Debug, Clone, Copy, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Verdict {
    pub(super) subnet: [u8; 4],
    pub(super) mask: [u8; 4],
    pub(super) refused: u32,
}

/// A port of an overlay bridge. This is `struct port_of` in C. Here and below, `network` is the interface index of the
/// bridge.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct BridgePort {
    pub(super) network: u32,
    /// What is behind the port (`is_tunnel` in C):
    /// - 0: a container.
    /// - 1: a VXLAN device.
    /// - 2: the ingress network's VXLAN device, while eBPF forwards the clients that connect directly to this host.
    /// - 3: the same device, while nftables forwards those clients.
    pub(super) kind: u32,
}

/// Finds a VXLAN device by its bridge or by its VNI. The other field is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct TunnelKey {
    pub(super) network: u32,
    /// The VNI field of the VXLAN header.
    pub(super) number: [u8; 4],
}

/// An overlay network's VXLAN device.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Tunnel {
    pub(super) network: u32,
    pub(super) link: u32,
    pub(super) number: [u8; 4],
    /// This host's data path address, with which the programs encapsulate frames themselves. Zero if they must leave
    /// that to the VXLAN device, as on an encrypted network.
    pub(super) host: [u8; 4],
    pub(super) port: U16,
    /// On the ingress network, where other hosts forward client packets through this device, its [`BridgePort::kind`]:
    /// 2 or 3. Otherwise zero.
    pub(super) relays: u16,
}

/// A MAC address on an overlay network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Station {
    pub(super) network: u32,
    pub(super) mac: [u8; 6],
    pub(super) unused: u16,
}

/// Asserts the size of each type, and allows it as a map key or value.
macro_rules! map_types {
    ($($name:ident: $size:literal),* $(,)?) => {$(
        const _: () = assert!(plain_size::<$name>() == $size);
        // SAFETY: The assertion requires `FromBytes` and `IntoBytes`, so all bit patterns are valid and there is no padding.
        #[expect(unsafe_code, reason = "aya has no safe way to declare a map type")]
        unsafe impl aya::Pod for $name {}
    )*};
}

const fn plain_size<T: FromBytes + IntoBytes>() -> usize {
    size_of::<T>()
}

map_types!(Address: 16, SlotKey: 8, Slot: 24);
map_types!(Space: 504, Service: 32, SocketFlow: 32, Choice: 32, Bridge: 16);
map_types!(Tuple: 40, Flow: 48, Front: 20, Published: 40, MeshBridge: 40, VerdictsKey: 8, Verdicts: 196);
map_types!(BridgePort: 8, TunnelKey: 8, Tunnel: 20, Station: 12, Port: 4, Traffic: 24);
