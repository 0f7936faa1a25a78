//! Decides which precautions the node that holds a floating address takes, based on how traffic reaches the address.
//!
//! The precautions are the holder's *terms*: whether it first probes for another host that has the address, and whether
//! the address expires if the holder's daemon stops.

use std::net::IpAddr;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Cidr, FloatingAddress, HoldTerms, Node, NodeId};

use super::settings;
use crate::limits::EXPIRING_ADDRESS_REMAINS;
use crate::reconcile::liveness::heartbeat_timeout;
use crate::store::Tables;
use crate::versions::can_store;

/// The fewest managers that keep their quorum without one of them.
const FAULT_TOLERANT_MANAGERS: usize = 3;

/// Returns the terms for a `holder`. The `candidates` are the nodes that could hold the address, and `is_untaken` says
/// that no node has had it.
pub(super) fn hold_terms(
    tables: &Tables,
    address: IpAddr,
    holder: NodeId,
    candidates: &[&Node],
    is_untaken: bool,
) -> HoldTerms {
    if !can_store(tables, FormatVersion::V17) {
        return HoldTerms::NONE;
    }
    // The address may expire only if another node can take it over in time, which needs a successor and a leader to
    // choose it. Otherwise it is better left on the holder, which can serve without its daemon.
    let is_manager = tables.node(holder).is_some_and(|node| node.manager.is_some());
    let keeps_leader = !is_manager || tables.managers().count() >= FAULT_TOLERANT_MANAGERS;
    let has_successor = candidates.iter().any(|node| node.id != holder);
    let is_noticed_in_time = heartbeat_timeout(tables.cluster().map(AsRef::as_ref)) <= EXPIRING_ADDRESS_REMAINS;
    HoldTerms {
        probes_first: is_untaken && can_probe(tables, address),
        expires: keeps_leader && has_successor && is_noticed_in_time,
        ignores_gateway: settings(tables).command.is_some(),
    }
}

/// Returns whether an answer to a probe counts as coming from the address's owner. A router may answer for an address of
/// another subnet. On a node's own subnet, the holder recognizes most routers, and the user must vouch for the others.
pub(super) fn can_probe(tables: &Tables, address: IpAddr) -> bool {
    let settings = settings(tables);
    if settings.routed.contains(&address) {
        return false;
    }
    // Nodes before format version 17 report only their IPv4 subnets.
    let may_be_on_unreported_link = address.is_ipv6() && settings.command.is_none();
    may_be_on_unreported_link || tables.nodes().any(|node| is_on_link(node, address))
}

/// Returns whether an answer to the holder's probe is a fault. It is only doubtful for an address that was taken without
/// a probe and has a command, because that is how a cloud's swarm from before format version 17 looks.
pub(super) fn is_answer_a_fault(tables: &Tables, record: &FloatingAddress) -> bool {
    let is_on_a_lan = can_probe(tables, record.address) && settings(tables).command.is_none();
    record.terms.probes_first || is_on_a_lan
}

/// Warns of an address that nothing is known to route to its holder.
pub(super) fn routing_warning(tables: &Tables, address: IpAddr) -> Option<String> {
    let knows_subnets = tables.nodes().any(|node| !node.description.routes.is_empty());
    let is_on_a_subnet = tables.nodes().any(|node| is_on_link(node, address));
    let has_earlier_node = tables
        .nodes()
        .any(|node| node.description.format_version < FormatVersion::V17);
    let may_be_unreported = address.is_ipv6() && has_earlier_node;
    if may_be_unreported || !knows_subnets || is_on_a_subnet || settings(tables).command.is_some() {
        return None;
    }
    Some("it is on no node's subnet, and no floating command routes it to its holder".to_owned())
}

/// Returns whether the node has a direct route to a subnet that contains the address. A host route for the address does
/// not count, because it only shows that the node has held the address.
pub(super) fn is_on_link(node: &Node, address: IpAddr) -> bool {
    let mut routes = node.description.routes.iter();
    routes.any(|route| route.is_direct && route.subnet.contains(address) && route.subnet != Cidr::host(address))
}
