//! Plans: ordered lists of steps, as printable data.
//!
//! `network`, `local`, `endpoint`, `peers`, `tunnel` and `gc` each turn the desired and the current state into a
//! [`NetworkPlan`]. They make the decisions and the executor applies them. Invariant: plans are idempotent, and the
//! next plan for the same desired state completes one that was interrupted at any step.

mod endpoint;
mod gc;
mod local;
mod network;
mod peers;
mod step;
mod tunnel;

#[cfg(test)]
mod golden;

pub(super) use endpoint::{
    EndpointLayout, Interface, InterfaceRole, endpoint_plan, endpoint_removal, interface_plan, interface_removal,
    return_path_plan,
};
pub(super) use gc::{Orphans, orphan_removal};
pub(super) use local::{LocalRecord, local_plan, local_removal, migrated_routes};
pub(super) use network::{OverlayRecord, Underlay, bridge_plan, network_plan, network_removal};
pub(super) use peers::{PeerTable, peer_plan};
pub(super) use step::{NetworkPlan, Port, Route, Step, StepScope};
pub(super) use tunnel::{TunnelDevice, tunnel_plan, tunnel_removal};
