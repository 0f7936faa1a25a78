//! Composes each node's status message, which all clients display: drain progress, network faults, clock skew and
//! shadowed host routes.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Cidr, HostRoute, Network, NodeId, NodeState, Timestamp};

use super::clock_skew::ClockOffsets;
use super::migration;
use super::network_faults::FaultReports;
use crate::names::end_maintenance;
use crate::plan::{Plan, Step};
use crate::predicates::is_in_maintenance;
use crate::store::Tables;

/// Updates the status messages of all ready nodes. Those in `handing_over` are not yet rid of their floating addresses.
#[must_use]
pub fn decide(
    tables: &Tables,
    reports: &FaultReports,
    clocks: &ClockOffsets,
    handing_over: &BTreeSet<NodeId>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::default();
    let mut faults = reports.status_messages(tables, now);
    let mut clock_skews = clocks.status_messages(tables);
    let subnets: Vec<(&Arc<Network>, Cidr)> = tables
        .networks()
        .flat_map(|network| network.subnets().map(move |subnet| (network, subnet)))
        .collect();
    for node in tables.nodes().filter(|node| node.status.state == NodeState::Ready) {
        let routes = shadowed_route(&subnets, &node.description.routes);
        let maintenance = is_in_maintenance(node).then(|| format!("in maintenance; {}", end_maintenance(node)));
        let parts = [
            migration::drain_status(tables, node, handing_over.contains(&node.id)),
            maintenance,
            faults.remove(&node.id),
            clock_skews.remove(&node.id),
            routes,
        ];
        let message = parts.into_iter().flatten().collect::<Vec<_>>().join("; ");
        if node.status.message != message {
            plan.push(Step::SetNodeMessage { node: node.id, message });
        }
    }
    plan
}

/// Describes a host route that containers cannot use because a network has the same addresses.
fn shadowed_route(subnets: &[(&Arc<Network>, Cidr)], routes: &[HostRoute]) -> Option<String> {
    let (network, route) = routes.iter().find_map(|route| {
        let (network, _) = subnets.iter().find(|(_, subnet)| route.is_shadowed_by(subnet))?;
        Some((&network.spec.name, route.subnet))
    })?;
    Some(format!(
        "containers on network {network} can't reach {route}, which this host has a route to: the network's subnet overlaps it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::PendingState;
    use crate::store::new_node;
    use shoal_proto::model::{Availability, Id, PathFaults, Role};

    #[test]
    fn message_combines_all_faults_and_clears_with_them() {
        let node = NodeId::from_random(0);
        let mut pending_state = PendingState::new(Tables::default(), 1, Timestamp(1));
        for id in [node, NodeId::from_random(1)] {
            let mut node_record = new_node(id, Role::Worker, Availability::Active, Timestamp(1));
            node_record.status.state = NodeState::Ready;
            pending_state.put(node_record);
        }
        let mut reports = FaultReports::default();
        let mut clocks = ClockOffsets::default();
        let faults = PathFaults {
            bad_checksum: [NodeId::from_random(1)].into(),
            ..PathFaults::default()
        };
        reports.set(node, faults, Timestamp(1));
        clocks.set(node, 9_000);
        let decided = |pending_state: &PendingState, reports: &FaultReports, clocks: &ClockOffsets| {
            let plan = decide(pending_state.tables(), reports, clocks, &BTreeSet::new(), Timestamp(1));
            plan.steps.into_iter().map(|step| step.to_string()).collect::<Vec<_>>()
        };
        let both = decided(&pending_state, &reports, &clocks).pop().unwrap();
        assert!(both.contains("have bad checksums"), "{both}");
        assert!(both.contains("; this host's clock is 9 seconds ahead"), "{both}");
        let message = both.split_once(": ").unwrap().1.to_owned();
        pending_state.change(node, |node| node.status.message = message);
        assert_eq!(decided(&pending_state, &reports, &clocks), Vec::<String>::new());
        reports.remove(node);
        clocks.remove(node);
        assert_eq!(
            decided(&pending_state, &reports, &clocks),
            [format!("set-node-message {node}: ")]
        );
    }
}
