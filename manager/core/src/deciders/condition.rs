//! Questions about tasks and nodes that several deciders ask.

use std::sync::Arc;

use shoal_proto::model::{
    Availability, Mount, MountKind, Node, NodeId, NodeState, PublishMode, Service, ServiceMode, Task, TaskSpec,
    TaskState, Timestamp,
};

use super::constraint::{all_hold, name_of};
use super::scheduler::is_of_host;
use crate::limits::{REFUSED_TASKS_MAX, RESTART_DELAY, STOP_GRACE};
use crate::store::Tables;

/// Whether the task is wanted: it runs, or will.
pub(crate) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Complete
}

/// Whether the task ended by itself, well or not.
pub(crate) fn ended_by_itself(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// Whether nothing is heard of the node, or it is no more.
pub(crate) fn is_gone(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_none_or(|node| node.status.state == NodeState::Down)
}

/// Nodes by the names that people know them by.
pub(crate) fn node_names(tables: &Tables, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node_name(tables, *node)).collect::<Vec<_>>().join(", ")
}

/// A node by the name that people know it by.
pub(crate) fn node_name(tables: &Tables, node: NodeId) -> String {
    tables.node(node).map_or_else(|| node.to_string(), |node| name_of(node))
}

/// Whether tasks may not stay on the node.
pub(super) fn is_unfit(tables: &Tables, node: NodeId) -> bool {
    is_gone(tables, node) || tables.node(node).is_some_and(|node| node.spec.availability == Availability::Drain)
}

/// Whether the task's node is one that it may not stay on.
pub(super) fn lost_its_node(tables: &Tables, task: &Task) -> bool {
    task.node.is_some_and(|node| is_unfit(tables, node))
}

/// Whether the task holds nothing any more: it ended, never had a node, or its node is gone.
pub(super) fn is_stopped(tables: &Tables, task: &Task) -> bool {
    task.status.state.is_terminal()
        || task.status.state < TaskState::Assigned
        || task.node.is_some_and(|node| is_gone(tables, node))
}

/// Whether the task has been asked to stop and has not exited yet.
pub(super) fn is_stopping(tables: &Tables, task: &Task) -> bool {
    !is_live(task) && !is_stopped(tables, task)
}

/// Whether the task can surely not run any more, by the word of its worker or the end of its lease. `Err`: it may, at most until
/// then; `None`: until its worker says so.
pub(crate) fn surely_ended(tables: &Tables, task: &Task, now: Timestamp) -> Result<(), Option<Timestamp>> {
    if task.status.state.is_terminal() || task.status.state < TaskState::Assigned {
        return Ok(());
    }
    // No node is removed while such a task may run there.
    let Some(node) = task.node.and_then(|node| tables.node(node)) else { return Ok(()) };
    match node.status.state {
        NodeState::Down if !task.is_at_most_one() || now >= node.status.leased_until => Ok(()),
        NodeState::Down => Err(Some(node.status.leased_until)),
        _ => Err(None),
    }
}

/// What is wanted of a new task at first. Where one may run at most, it only gets ready: `restart` looks whether another can
/// run still.
pub(super) fn first_wish(service: &Service, desired: TaskState) -> TaskState {
    if service.spec.is_at_most_one() { desired.min(TaskState::Ready) } else { desired }
}

/// Whether a global service wants a task there.
pub(crate) fn is_eligible(service: &Service, node: &Node) -> bool {
    node.status.state != NodeState::Down && would_be_eligible(service, node)
}

/// The same, were the node heard of.
pub(super) fn would_be_eligible(service: &Service, node: &Node) -> bool {
    node.spec.availability != Availability::Drain && all_hold(&service.spec.task.placement.constraints, node)
}

/// Whether the node gets tasks, and is heard of.
pub(crate) fn takes_tasks(node: &Node) -> bool {
    node.spec.availability == Availability::Active && node.status.state != NodeState::Down
}

/// Whether two specs make the same task.
pub(super) fn same_spec(one: &Arc<TaskSpec>, other: &Arc<TaskSpec>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

/// Whether the task is as its service wants tasks now, so that an update has nothing to do there.
pub(crate) fn is_current(tables: &Tables, service: &Service, task: &Task) -> bool {
    is_current_by(|spec| **spec == service.spec.task, (tables, service), task)
}

/// The same, where `is_wished` says whether a spec equals the service's: sooner than to compare it for each task.
pub(super) fn is_current_by(
    is_wished: impl Fn(&Arc<TaskSpec>) -> bool,
    (tables, service): (&Tables, &Service),
    task: &Task,
) -> bool {
    if task.is_at_most_one() != service.spec.is_at_most_one() {
        // It runs under a lease, or does not, to its end.
        return false;
    }
    if task.spec_version == service.spec_version {
        return true;
    }
    let wished = &service.spec.task;
    let host_ports = service.spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
    if !host_ports.eq(task.host_ports.iter()) {
        return false;
    }
    // The routing mesh finds its tasks by address: a service that is published now needs new ones.
    let ingress = tables.ingress().map(|network| network.id);
    let is_on_ingress = task.attachments.iter().any(|held| Some(held.network) == ingress);
    if needs_ingress(service) && !is_on_ingress && task.status.state != TaskState::New {
        return false;
    }
    if is_wished(&task.spec) {
        return true;
    }
    let mut adjusted = (*task.spec).clone();
    let up = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    if up && task.desired <= TaskState::Running {
        adjusted.container.pull_credentials.clone_from(&wished.container.pull_credentials);
    }
    // Where it may run matters only if it may no longer run where it is.
    let node = task.node.and_then(|node| tables.node(node));
    if node.is_some_and(|node| all_hold(&wished.placement.constraints, node)) {
        adjusted.placement.clone_from(&wished.placement);
    }
    // Who sends back what an inspection showed has said the defaults.
    if adjusted.restart.delay.is_none() && wished.restart.delay == Some(RESTART_DELAY) {
        adjusted.restart.delay = wished.restart.delay;
    }
    if adjusted.container.stop_grace_period.is_none() && wished.container.stop_grace_period == Some(STOP_GRACE) {
        adjusted.container.stop_grace_period = wished.container.stop_grace_period;
    }
    adjusted == *wished
}

/// Whether so many tasks of a service find no node or no address that no more are made.
pub(crate) fn is_stuck(tables: &Tables, service: &Service) -> bool {
    let is_refused =
        |task: &Task| task.service == service.id && !task.status.error.is_empty() && is_current(tables, service, task);
    let mut refused = tables.fresh_tasks().chain(tables.free_tasks()).filter(|task| is_refused(task));
    let is_large = tables.service_tasks(service.id).nth(REFUSED_TASKS_MAX - 1).is_some();
    is_large && refused.nth(REFUSED_TASKS_MAX - 1).is_some()
}

/// Whether the service is answered on every host.
#[must_use]
pub(crate) fn needs_ingress(service: &Service) -> bool {
    service.spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress)
}

/// Whether two tasks may run in one slot for a while.
pub(super) fn may_double(service: &Service, spec: &TaskSpec) -> bool {
    let is_replicated = matches!(service.spec.mode, ServiceMode::Replicated { .. });
    is_replicated && !service.spec.is_at_most_one() && !spec.container.mounts.iter().any(is_shared)
}

/// Whether tasks on two hosts would write the same data: the volume is of no host.
fn is_shared(mount: &Mount) -> bool {
    mount.is_cluster() || (matches!(mount.kind, MountKind::Volume { .. }) && !mount.read_only && !is_of_host(mount))
}
