//! Low-level kernel access: netlink sockets, the encoding of interfaces, routes and rules, and network namespaces.
//!
//! `channel` sends messages and matches replies to them. `route` and `nftables` encode plan steps and ruleset changes.
//! `namespace` creates and mounts network namespaces. Everything here is synchronous and owned by one thread, because a
//! netlink socket is tied to the namespace in which it was created. Callers decide what to change.

mod attribute;
mod channel;
mod checksum_probe;
mod conntrack;
mod cookie;
mod monitor;
mod namespace;
mod nftables;
mod offload;
mod packet;
mod pmtu;
mod reaper;
mod reconnect;
mod route;
mod sock_diag;
mod syscalls;
mod tun;
mod xfrm;

pub(super) use channel::{Channel, Rejection};
pub use checksum_probe::ChecksumSocket;
pub(super) use cookie::{cookie_of, namespace_cookie};
pub(super) use monitor::ChangeMonitor;
pub(super) use namespace::{Namespace, SparePool, mount_namespace, on_temporary_thread, unmount_namespace};
pub(super) use nftables::{
    FoundChain, LegacyFilter, chains, commit, dnat_rules, element_counters, find_chain, generation, host_ports,
    input_rules, legacy_filters, published, tables, translations,
};
pub(super) use offload::offload_checksums;
pub use packet::FrameSocket;
pub(super) use pmtu::VxlanParams;
pub use pmtu::{FallbackSocket, PathSocket, ProbePort};
pub(super) use reaper::Reaper;
pub(super) use route::{FoundLink, RouteChannel};
pub(super) use sock_diag::{Listeners, ListeningPorts, Sockets, TcpConnection};
pub(super) use tun::TunQueue;
pub(super) use xfrm::has_ipsec_policies;
