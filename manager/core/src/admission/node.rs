//! Validation of node updates and removal.

use shoal_proto::model::{ControlError, ControlErrorKind, Node, NodeSpec, NodeState, Role, Task, Timestamp};
use shoal_syntax::label::PUBLIC_ADDRESS;

use super::Problems;
use crate::floating::stated_addresses;
use crate::limits::NODE_NAME_LENGTH;
use crate::predicates::confirm_stopped;
use crate::reconcile::membership::MembersView;
use crate::store::Tables;

/// Validates a new spec for the node, including that a demotion keeps the Raft quorum.
pub(crate) fn check_node_update(node: &Node, spec: &NodeSpec, members: &MembersView) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    problems.check_size("node", spec, "shorten its labels");
    problems.add_if(spec.name.len() > NODE_NAME_LENGTH, || {
        format!(
            "name must be {NODE_NAME_LENGTH} characters or fewer: this one has {}",
            spec.name.len()
        )
    });
    // An earlier release stored any value, so the label is checked only when it changes.
    if spec.labels.get(PUBLIC_ADDRESS) != node.spec.labels.get(PUBLIC_ADDRESS) {
        problems.add_error(stated_addresses(&spec.labels));
    }
    problems.into_result()?;
    let demoted = node.spec.role == Role::Manager && spec.role == Role::Worker;
    if !demoted {
        return Ok(());
    }
    let Some(manager) = &node.manager else { return Ok(()) };
    members.can_remove(manager.raft_id).map_err(|error| {
        let remedy = "first promote another node or bring the other managers back online";
        ControlError::new(ControlErrorKind::FailedPrecondition, format!("{error}; {remedy}"))
    })
}

/// Checks that the node may be removed.
pub(crate) fn check_node_removal(node: &Node, force: bool) -> Result<(), ControlError> {
    let reject = |text: String| Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    let id = node.id;
    if node.spec.role == Role::Manager && node.manager.is_some() {
        return reject(format!(
            "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before \
             removal"
        ));
    }
    if node.manager.is_some() {
        return reject(format!(
            "node {id} is still leaving the raft cluster; try again in a moment"
        ));
    }
    if matches!(node.status.state, NodeState::Ready | NodeState::Disconnected) && !force {
        return reject(format!(
            "node {id} is not down and can't be removed: let it leave the swarm first, or use force"
        ));
    }
    Ok(())
}

/// Rejects the removal of a node that may still be running an at-most-one task. Without the node, nothing would wait
/// for that task to stop.
pub(crate) fn check_at_most_one_tasks(tables: &Tables, node: &Node, now: Timestamp) -> Result<(), ControlError> {
    for task in tables.node_tasks(node.id).filter(|task| task.is_leased()) {
        if let Err(until) = confirm_stopped(tables, task, now) {
            return Err(still_running_error(node, task, until, now));
        }
    }
    Ok(())
}

/// Describes a task that may still be running. `until` is the end of its lease, or `None` if the task may run until its
/// worker reports otherwise.
fn still_running_error(node: &Node, task: &Task, until: Option<Timestamp>, now: Timestamp) -> ControlError {
    let remedy = match until {
        Some(until) => format!(
            "its lease expires in {} s; try again then",
            until.since(now).as_secs() + 1
        ),
        None => "drain the node, or stop its host and wait until it is down".to_owned(),
    };
    let text = format!(
        "node {} may still be running task {} of at-most-one service {}: {remedy}",
        node.id, task.id, task.service_name
    );
    ControlError::new(ControlErrorKind::FailedPrecondition, text)
}
