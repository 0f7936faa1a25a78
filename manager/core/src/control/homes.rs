//! Handles the request to forget a *home*: the node that is recorded for a group of services because it has their data.

use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, Home, NodeId};

use crate::lookup::find_node_strictly;
use crate::names::truncate_middle;
use crate::plan::Step;
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::reconcile::scheduler::can_host;
use crate::store::{PendingState, Tables};
use crate::volumes::changes;
use crate::volumes::groups::{Group, host_name};
use crate::volumes::reports::is_being_moved;

/// Drops the home of a service and its group, and leaves their volumes there behind. If `reference` names an earlier
/// home instead, only the record of the host paths there is dropped. No data is touched.
pub(super) fn forget(
    pending: &mut PendingState,
    random: &mut Random,
    service: &str,
    reference: &str,
) -> Result<ControlReply, ControlError> {
    let tables = pending.tables();
    let not_found = |text| ControlError::new(ControlErrorKind::NotFound, truncate_middle(text));
    let Some(home) = tables.home_of(service) else {
        return Err(not_found(format!("service {service} has no home: check its name")));
    };
    // A node that has been removed can still be named by its last hostname or its ID.
    let current_node = find_node_strictly(tables, reference).ok().map(|node| node.id);
    let is_referenced = |node: NodeId| {
        Some(node) == current_node || reference == host_name(tables, node) || reference == node.to_string()
    };
    if home.paths_elsewhere.iter().any(|(node, _)| is_referenced(*node)) {
        let mut kept = Home::clone(home);
        kept.paths_elsewhere.retain(|(node, _)| !is_referenced(*node));
        execute_all(pending, random, vec![Step::SetHome(Box::new(kept))]);
        return Ok(ControlReply::VolumeForgotten { notes: Vec::new() });
    }
    let host = host_name(tables, home.node);
    if !is_referenced(home.node) {
        return Err(not_found(format!("the home of {service} is {host}, not {reference}")));
    }
    let mut steps = vec![Step::DeleteHome { id: home.id }];
    let mut names = home.service.clone();
    if let Some(group) = Group::of(tables, service) {
        names = group.names();
        steps.extend(leave_volumes(tables, &group, home.node)?);
        let others = group
            .homes()
            .filter(|other| other.node == home.node && other.id != home.id);
        steps.extend(others.map(|other| Step::DeleteHome { id: other.id }));
    }
    execute_all(pending, random, steps);
    Ok(ControlReply::VolumeForgotten {
        notes: vec![format!("{host} is no longer the home of {names}")],
    })
}

/// Returns the steps that give up the group's volumes on its home. Fails while they are being moved or used.
fn leave_volumes(tables: &Tables, group: &Group<'_>, home: NodeId) -> Result<Vec<Step>, ControlError> {
    let records = group.records_on(home);
    let Some(node) = tables.node(home) else {
        // The node has been removed, so its records are dropped. If the host joins again as a new node, the group takes
        // over the copies there.
        return Ok(records
            .into_iter()
            .flat_map(|record| changes::for_removal(tables, record))
            .collect());
    };
    if records.iter().any(|record| is_being_moved(tables, record)) {
        return Err(refusal("a move of its volumes has not finished: see shoal move ls"));
    }
    // Refuse while the group runs there and the node can still host it, because the group could get the same home
    // again.
    let runs_there = group.services().any(|member| tables.active_on(member.id, home) > 0);
    if runs_there && can_host(group, node) {
        let host = host_name(tables, home);
        let names = group.names();
        return Err(refusal(&format!(
            "{host} runs {names}: scale them down, or drain the node"
        )));
    }
    Ok(group.leave(home))
}

fn refusal(reason: &str) -> ControlError {
    let text = truncate_middle(format!("cannot forget the home: {reason}"));
    ControlError::new(ControlErrorKind::FailedPrecondition, text)
}
