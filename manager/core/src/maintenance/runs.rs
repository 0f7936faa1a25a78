//! Derives the state of a maintenance run, and which nodes are out of service.
//!
//! A *run* is one rolling reboot, upgrade or retirement of nodes. Its client renews it periodically, and asks the
//! leader for a *grant* before it takes a node down. An *earlier client*, from before format version 17, only sets node
//! labels.

use std::collections::BTreeSet;

use shoal_proto::model::{
    MaintenancePurpose, MaintenanceRun, MaintenanceView, Node, NodeId, RunDriver, RunState, Timestamp,
};
use shoal_syntax::label::REBOOT_FROM;

use crate::limits::{EARLIER_CLIENT_LEASE, INSTALLATION_TIME, RUN_EXPIRY, RUN_LEASE, SHUTDOWN_TIME};
use crate::names::utc;
use crate::predicates::is_in_maintenance;
use crate::reconcile::membership::MembersView;
use crate::store::Tables;

pub(crate) fn state(run: &MaintenanceRun, now: Timestamp) -> RunState {
    let silence = now.since(run.renewed_at);
    let is_running = match run.driver {
        RunDriver::Client(_) => silence <= RUN_LEASE,
        RunDriver::EarlierClient => silence <= EARLIER_CLIENT_LEASE,
        RunDriver::Stopped => false,
    };
    if is_running {
        RunState::Running
    } else if silence <= RUN_EXPIRY {
        RunState::Abandoned
    } else {
        RunState::Expired
    }
}

pub(crate) fn view(tables: &Tables, now: Timestamp) -> Option<MaintenanceView> {
    let run = tables.current_run()?;
    Some(MaintenanceView {
        run: MaintenanceRun::clone(run),
        state: state(run, now),
    })
}

/// Names a run in a message: "the reboot by alice@laptop (begun at TIME)". The owner may only have resumed it.
pub(crate) fn describe(run: &MaintenanceRun) -> String {
    format!(
        "the {} by {} (begun at {})",
        run.purpose,
        run.owner,
        utc(run.meta.created_at)
    )
}

/// Returns whether a host may still be installing a package, although the run's client has gone.
pub(super) fn may_be_installing(run: &MaintenanceRun, now: Timestamp) -> bool {
    run.purpose == MaintenancePurpose::Upgrade && run.granted.is_some() && now.since(run.renewed_at) < INSTALLATION_TIME
}

/// Returns the nodes that may go down at any moment: those with the label of maintenance, the one with a grant, and
/// the managers that have announced their shutdown but may still vote.
pub(super) fn nodes_in_maintenance(tables: &Tables, now: Timestamp) -> BTreeSet<NodeId> {
    let labelled = tables.nodes().filter(|node| is_in_maintenance(node));
    let mut nodes: BTreeSet<NodeId> = labelled.map(|node| node.id).collect();
    let departing = tables
        .nodes()
        .filter(|node| node.manager.is_some() && node.status.is_shutting_down());
    nodes.extend(departing.map(|node| node.id));
    if let Some(run) = tables.current_run()
        && run.driver != RunDriver::EarlierClient
        && (state(run, now) == RunState::Running || may_be_installing(run, now))
    {
        nodes.extend(run.granted);
    }
    nodes
}

/// Returns the Raft members with the managers in maintenance marked as unreachable.
pub(crate) fn members_during_maintenance(tables: &Tables, members: &MembersView, now: Timestamp) -> MembersView {
    as_unreachable(tables, members, nodes_in_maintenance(tables, now))
}

/// Like [`members_during_maintenance`], but a node without a grant counts only while it may be shutting down.
///
/// The failure analysis uses this view, and is the only check of an earlier client's upgrade. That client also checks
/// all hosts before it resumes a reboot, so it could never resume if the label that it has left behind were enough.
pub(crate) fn members_during_run(tables: &Tables, members: &MembersView, now: Timestamp) -> MembersView {
    let granted = tables
        .current_run()
        .filter(|run| run.driver != RunDriver::EarlierClient)
        .and_then(|run| run.granted);
    let mut nodes = nodes_in_maintenance(tables, now);
    nodes.retain(|id| granted == Some(*id) || tables.node(*id).is_some_and(|node| may_be_shutting_down(node, now)));
    as_unreachable(tables, members, nodes)
}

/// Returns whether the node has announced its shutdown, or a client may have just announced its reboot. A label has no
/// time, so the node's last change stands in for it.
fn may_be_shutting_down(node: &Node, now: Timestamp) -> bool {
    let is_just_labelled =
        node.spec.labels.contains_key(REBOOT_FROM) && now.since(node.meta.updated_at) < SHUTDOWN_TIME;
    is_just_labelled || node.status.is_shutting_down()
}

fn as_unreachable(tables: &Tables, members: &MembersView, nodes: BTreeSet<NodeId>) -> MembersView {
    let mut members = members.clone();
    for id in nodes {
        if let Some(manager) = tables.node(id).and_then(|node| node.manager.as_ref())
            && let Some(health) = members.voters.get_mut(&manager.raft_id)
        {
            health.reachable = false;
        }
    }
    members
}
