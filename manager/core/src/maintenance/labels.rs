//! Validates and reconciles the maintenance labels of nodes.
//!
//! A *run* is one rolling reboot, upgrade or retirement of nodes. `shoal.maintenance` takes a node out of service.
//! `shoal.reboot-from` is set just before a reboot, and marks the node as done for the rest of the run.
//!
//! A current client asks the leader for a *grant*, the permission to take one node down. An *earlier client*, from
//! before format version 17, only sets these labels, so the leader derives its run from them.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, MaintenancePurpose, MaintenanceRun, Meta, Node, NodeId, NodeSpec, RunDriver,
    RunState, Timestamp,
};
use shoal_syntax::label::{MAINTENANCE, REBOOT_FROM};

use super::runs::{describe, may_be_installing, state};
use super::spare;
use crate::ObjectKey;
use crate::names::display_name;
use crate::predicates::is_in_maintenance;
use crate::random::Random;
use crate::reconcile::membership::MembersView;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;

/// Refuses an update that announces the node's reboot, unless the swarm can spare the node. Also keeps an earlier
/// client from continuing or finishing a current client's run.
pub(crate) fn check_update(
    tables: &Tables,
    members: &MembersView,
    node: &Node,
    spec: &NodeSpec,
    now: Timestamp,
) -> Result<(), ControlError> {
    let wants_maintenance = spec.labels.get(MAINTENANCE).is_some_and(|value| value == "true");
    let begins_maintenance = wants_maintenance && !is_in_maintenance(node);
    let reboot_from = spec.labels.get(REBOOT_FROM);
    let is_about_to_reboot = reboot_from.is_some() && reboot_from != node.spec.labels.get(REBOOT_FROM);
    if is_about_to_reboot
        && !wants_maintenance
        && let Some(run) = tables.current_run()
    {
        let text = format!(
            "{} is no longer in maintenance; see {}",
            display_name(node),
            describe(run)
        );
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    let finishes_reboot = reboot_from.is_none() && node.spec.labels.contains_key(REBOOT_FROM);
    if begins_maintenance || finishes_reboot {
        check_no_unfinished_reboot(tables, node, now)?;
    }
    if begins_maintenance || is_about_to_reboot {
        check_no_other_grant(tables, node, now)?;
        spare::check(tables, members, node, MaintenancePurpose::Reboot, now)?;
    }
    Ok(())
}

/// Fails if the node is being upgraded or retired. A reboot would interrupt its installation or its moves.
fn check_no_other_grant(tables: &Tables, node: &Node, now: Timestamp) -> Result<(), ControlError> {
    let Some(run) = tables.current_run() else {
        return Ok(());
    };
    let has_other_grant = run.granted == Some(node.id) && run.purpose != MaintenancePurpose::Reboot;
    let is_at_work = state(run, now) == RunState::Running || may_be_installing(run, now);
    if has_other_grant && is_at_work {
        let text = format!(
            "{} is working on {}; wait until it has finished",
            describe(run),
            display_name(node)
        );
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    Ok(())
}

/// Fails if a current client's unfinished run has marked nodes as rebooted. An earlier client skips those whatever its
/// command is, and would report success. The run's own client changes only the labels of the node that it has in
/// maintenance.
fn check_no_unfinished_reboot(tables: &Tables, node: &Node, now: Timestamp) -> Result<(), ControlError> {
    let Some(run) = tables.current_run() else {
        return Ok(());
    };
    if run.driver == RunDriver::EarlierClient || !tables.has_rebooted_nodes() {
        return Ok(());
    }
    let has_turn = run.granted == Some(node.id) && is_in_maintenance(node);
    let advice = match state(run, now) {
        RunState::Running if run.purpose == MaintenancePurpose::Reboot && !has_turn => "wait until it has finished",
        RunState::Abandoned => "with a current client, resume it or run `shoal swarm maintenance --cancel`",
        RunState::Running | RunState::Expired => return Ok(()),
    };
    let text = format!(
        "{} is unfinished, and an earlier client would skip the hosts that it has rebooted; {advice}",
        describe(run)
    );
    Err(ControlError::new(ControlErrorKind::Conflict, text))
}

/// Keeps a record of an earlier client's run while it has labels, and removes the labels of a run that has expired.
pub(crate) fn reconcile(pending: &mut PendingState, random: &mut Random) {
    let tables = pending.tables();
    let now = pending.now();
    let has_labels = tables.has_rebooted_nodes();
    let Some(run) = tables.current_run() else {
        if has_labels && can_store(tables, FormatVersion::V17) {
            let run = run_of_earlier_client(tables, random, now);
            pending.put(run);
        }
        return;
    };
    let id = run.id;
    if state(run, now) == RunState::Expired {
        forget_reboots(pending);
    } else if run.driver == RunDriver::EarlierClient {
        let rebooting = node_in_maintenance(tables);
        if !has_labels {
            pending.remove(ObjectKey::MaintenanceRun(id));
        } else if rebooting != run.granted {
            pending.change(id, |run| {
                run.granted = rebooting;
                run.renewed_at = now;
            });
        }
    }
}

fn run_of_earlier_client(tables: &Tables, random: &mut Random, now: Timestamp) -> MaintenanceRun {
    MaintenanceRun {
        id: random.id(),
        meta: Meta {
            created_at: now,
            ..Meta::default()
        },
        owner: "an earlier client".to_owned(),
        purpose: MaintenancePurpose::Reboot,
        arguments: String::new(),
        driver: RunDriver::EarlierClient,
        renewed_at: now,
        granted: node_in_maintenance(tables),
    }
}

fn node_in_maintenance(tables: &Tables) -> Option<NodeId> {
    tables.nodes().find(|node| is_in_maintenance(node)).map(|node| node.id)
}

/// Removes the labels that mark nodes as rebooted, so that no later run skips them.
pub(super) fn forget_reboots(pending: &mut PendingState) {
    let rebooted: Vec<NodeId> = pending.tables().rebooted_nodes().collect();
    for id in rebooted {
        pending.change(id, |node| {
            node.spec.labels.remove(REBOOT_FROM);
        });
    }
}
