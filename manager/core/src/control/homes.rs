//! Gives up a home.

use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, Home};

use crate::lookup::find_node_strictly;
use crate::names::truncate_middle;
use crate::plan::Step;
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::reconcile::scheduler::can_host;
use crate::store::PendingState;
use crate::volumes::changes;
use crate::volumes::groups::{Group, host_name};
use crate::volumes::reports::is_being_moved;

/// Drops the home of a service and its group, and leaves their volumes there behind. No data is touched.
pub(super) fn forget(
    pending: &mut PendingState,
    random: &mut Random,
    service: &str,
    reference: &str,
) -> Result<ControlReply, ControlError> {
    let tables = pending.tables();
    let error = |kind, text| ControlError::new(kind, truncate_middle(text));
    let missing = || {
        error(
            ControlErrorKind::NotFound,
            format!("service {service} has no home: check its name"),
        )
    };
    let home = tables.home_of(service).ok_or_else(missing)?;
    let member = find_node_strictly(tables, reference).ok().map(|node| node.id);
    let is_named = |node| Some(node) == member || reference == host_name(tables, node) || reference == node.to_string();
    let host = host_name(tables, home.node);
    if home.paths_elsewhere.iter().any(|(node, _)| is_named(*node)) {
        let mut kept = Home::clone(home);
        kept.paths_elsewhere.retain(|(node, _)| !is_named(*node));
        execute_all(pending, random, vec![Step::SetHome(Box::new(kept))]);
        return Ok(ControlReply::VolumeForgotten { notes: Vec::new() });
    }
    if !is_named(home.node) {
        return Err(error(
            ControlErrorKind::NotFound,
            format!("the home of {service} is {host}, not {reference}"),
        ));
    }
    let refuse = |reason| {
        error(
            ControlErrorKind::FailedPrecondition,
            format!("cannot forget the home: {reason}"),
        )
    };
    let mut steps = vec![Step::DeleteHome { id: home.id }];
    let mut names = home.service.clone();
    if let Some(group) = Group::of(tables, service) {
        names = group.names();
        let records = group.records_on(home.node);
        if let Some(node) = tables.node(home.node) {
            if records.iter().any(|record| is_being_moved(tables, record)) {
                return Err(refuse(
                    "a move of its volumes has not finished: see shoal move ls".to_owned(),
                ));
            }
            // The group could be given the same node again.
            if group.services().any(|member| tables.active_on(member.id, node.id) > 0) && can_host(&group, node) {
                return Err(refuse(format!(
                    "{host} runs {names}: scale them down, or drain the node"
                )));
            }
            steps.extend(group.leave(node.id));
        } else {
            // If the host joins again, the group takes over the copies on the new node.
            steps.extend(
                records
                    .into_iter()
                    .flat_map(|record| changes::for_removal(tables, record)),
            );
        }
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
