//! The eBPF data path: translates virtual IPs when a socket connects, and forwards published ports. All containers
//! share the same programs.
//!
//! `backends` and `vip_maps` compute the map contents and the order of updates, without I/O. `vip_loader` loads and
//! attaches the programs and applies those updates. `pins` keeps programs and maps alive after the daemon exits.
//! `program/` holds the C source and the shipped objects. `mesh` and `mesh_maps` are the equivalents for published
//! ports, whose programs attach to the host's interfaces. `actor` decides which namespaces and addresses exist, and
//! what to do if the kernel lacks support.
//!
//! The virtual IP programs attach to the root cgroup and select on the socket's network namespace cookie, not on its
//! cgroup. Like nftables rules, they therefore apply to every process in a namespace, whoever started it and whatever
//! its cgroup, even on hosts that keep containers in cgroup v1 only. For any other socket on the host, a program
//! returns after one lookup. Links and maps are pinned under the exec root, so they outlive the daemon and the next one
//! adopts them.
//!
//! SCTP does not pass through these hooks; `notify` reports the namespaces that use it so that nftables can serve them.
//! Multipath TCP sockets are not supported.

mod backends;
mod layout;
mod mesh;
mod mesh_maps;
mod notify;
mod pins;
mod port_counters;
mod reply;
mod vip_loader;
mod vip_maps;

#[cfg(test)]
mod tests;

#[cfg(test)]
pub(super) use backends::SetChange;
pub(super) use layout::VERDICTS_MAX;
pub(super) use mesh::{AttachPoint, MeshFlows, MeshPrograms, detach_from_link};
pub(super) use mesh_maps::{
    BridgeInfo, ContainerPort, DenyRules, DirectClients, FastPath, Hosts, MeshPort, MeshTables, PortEntry, PortHalf,
    PortKind, PublishedSets, Tunnel, ingress_peers_key,
};
pub(super) use notify::Notifier;
pub(super) use pins::{EbpfError, remove_programs};
pub(super) use port_counters::CounterMap;
pub(super) use reply::attach_reply_program;
pub(super) use vip_loader::{FlowTable, VipPrograms, remove_vip_programs};
pub(super) use vip_maps::{NetnsEntry, NetworkNumber, TableChange, TablePlan, VipBackends, VipTables};
