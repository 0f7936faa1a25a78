//! Virtual addresses translated where a socket is connected, by programs in the kernel that all containers share.
//!
//! `sets` and `tables` say what the programs' maps should hold and in which order they are changed (pure, printable),
//! `kernel` loads and attaches the programs and performs those changes, `pins` keeps both beyond the daemon's end,
//! `program/` has the source in C and the objects that are shipped. `mesh` and `mesh_tables` are the same for published
//! ports, which programs on the host's links lead to tasks. Leaves to `actor` which namespaces and addresses there are, and what to do where the kernel can't.
//!
//! The programs stand at the root of the cgroup tree and act by the cookie of a socket's network namespace, not by its
//! cgroup: what runs in a namespace is translated whatever started it, as with rules in that namespace, wherever its
//! cgroup is and on hosts whose containers are in cgroups of version 1 alone. For all other sockets of the host a
//! program ends after one look-up. Links and maps are pinned below the exec-root: they outlive the daemon, and the next
//! one takes them over. SCTP passes no such program: `bell` tells who speaks it, for rules to serve. Not served: sockets of
//! multipath TCP.

mod bell;
mod kernel;
mod layout;
mod mesh;
mod mesh_tables;
mod pins;
mod sets;
mod tables;

#[cfg(test)]
mod tests;

pub(super) use bell::Bell;
pub(super) use kernel::{FlowTable, VipPrograms};
pub(super) use layout::VERDICTS_MAX;
pub(super) use mesh::{MeshFlows, MeshPlace, MeshPrograms, leave_link};
pub(super) use mesh_tables::{
    Face, Hosts, Judgements, MeshPort, MeshTables, OF_HOSTS, OwnClients, PortHalf, PortKind, PortSays, PublishedSets,
    RECALLS_HOSTS, Relays, Tunnel,
};
pub(super) use pins::{EbpfError, remove_programs};
#[cfg(test)]
pub(super) use sets::SetChange;
pub(super) use tables::{Answerers, NetworkNumber, Space, TableChange, TablePlan, VipTables};
