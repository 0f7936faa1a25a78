//! Detects tasks on which the leader could act but does not, which means that a reconciler has missed a wake-up. No
//! other check would notice that, because the leader's periodic full resync does the work half a minute later.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::limits::FULL_PASS_PERIOD;
use shoal_manager_core::store::{is_active, occupies};
use shoal_proto::model::{
    Availability, GenericAmount, GenericResources, Node, NodeState, Task, TaskId, TaskState, Timestamp,
};

use super::Violation;
use super::allocations::CommittedState;
use super::constraints::satisfies_all;

/// The tasks that need action, and since when.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<TaskId, Timestamp>);

impl Stalls {
    /// Checks for stalled tasks. It runs only while no faults are injected.
    pub(crate) fn check(&mut self, committed: &CommittedState, now: Timestamp) -> Result<(), Violation> {
        let known = std::mem::take(&mut self.0);
        for task in committed.tasks.values() {
            let Some(reason) = stall(committed, task) else { continue };
            let since = known.get(&task.id).copied().unwrap_or(now);
            self.0.insert(task.id, since);
            if now.since(since) > STALL_TIMEOUT {
                let found = format!("task {} of {} {reason} since {since:?}", task.id, task.service_name);
                return Err(Violation {
                    invariant: "no task is stalled",
                    found,
                });
            }
        }
        Ok(())
    }
}

/// Describes why the task needs immediate action, if it does.
fn stall(committed: &CommittedState, task: &Task) -> Option<&'static str> {
    if task.status.state.is_terminal() && task.desired == TaskState::Running {
        return Some("has exited but is still desired running");
    }
    if task.status.state != TaskState::Pending || task.desired > TaskState::Complete {
        return None;
    }
    let mut nodes = committed
        .nodes
        .values()
        .filter(|node| task.node.is_none_or(|id| id == node.id));
    nodes
        .any(|node| node_fits(committed, node, task))
        .then_some("is pending although a node fits")
}

fn node_fits(committed: &CommittedState, node: &Node, task: &Task) -> bool {
    if node.spec.availability != Availability::Active
        || node.status.state != NodeState::Ready
        || !satisfies_all(&task.spec.placement.constraints, node)
    {
        return false;
    }
    let occupants: Vec<&Task> = committed
        .tasks
        .values()
        .map(AsRef::as_ref)
        .filter(|other: &&Task| other.node == Some(node.id) && occupies(other))
        .collect();
    let replicas = occupants
        .iter()
        .filter(|other| other.service == task.service && is_active(other))
        .count() as u64;
    let max_replicas = task.spec.placement.max_replicas;
    let is_at_replica_limit = max_replicas > 0 && replicas >= max_replicas;
    if is_at_replica_limit || occupants.iter().any(|other| share_host_port(task, other)) {
        return false;
    }
    task.spec.resources.generic.iter().all(|(kind, needed)| {
        let held: u64 = occupants.iter().map(|other| amount_of(&other.generic, kind)).sum();
        held + needed <= amount_of(&node.description.generic, kind)
    })
}

fn share_host_port(task: &Task, other: &Task) -> bool {
    task.host_ports.iter().any(|port| {
        let mut held_ports = other.host_ports.iter();
        held_ports.any(|held| held.protocol == port.protocol && held.published_port == port.published_port)
    })
}

fn amount_of(resources: &GenericResources, kind: &str) -> u64 {
    resources.get(kind).map_or(0, GenericAmount::count)
}

/// Longer than an election, and shorter than the full resync period.
const STALL_TIMEOUT: Duration = Duration::from_secs(FULL_PASS_PERIOD.as_secs() / 4);
