//! The kernel's doors: netlink sockets, the encodings of links, routes and rules, namespaces.
//!
//! `channel` carries messages and matches answers, `route` and `nftables` turn steps and changes into messages,
//! `namespace` makes and mounts network namespaces. Everything here is synchronous and belongs to one thread, because a
//! netlink socket belongs to the namespace where it was made. Leaves every decision to the plan.

mod attribute;
mod channel;
mod connections;
mod cookie;
mod namespace;
mod nftables;
mod offload;
mod packet;
mod path;
mod policies;
mod reaper;
mod reconnect;
mod route;
mod sockets;
mod sums;
mod tun;

pub(super) use channel::{Channel, Refusal};
pub(super) use cookie::{cookie_of, namespace_cookie};
pub(super) use namespace::{Namespace, SparePool, in_throw_away_thread, mount_namespace, unmount_namespace};
pub(super) use nftables::{
    FoundChain, LegacyFilter, chains, commit, find_chain, generation, host_ports, input_rules, legacy_filters,
    published, translations,
};
pub(super) use offload::offload_checksums;
pub use packet::FrameSocket;
pub(super) use path::TunnelForm;
pub use path::{PathSocket, SpareSocket, Way};
pub(super) use policies::seals_packets;
pub(super) use reaper::Reaper;
pub(super) use route::{FoundLink, RouteChannel};
pub(super) use sockets::{ListenedPorts, Listeners};
pub use sums::SumSocket;
pub(super) use tun::TunQueue;
