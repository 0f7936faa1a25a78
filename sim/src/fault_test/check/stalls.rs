//! Detects work that could be done but is not. The full resync recovers from a missed wake-up half a minute later, so
//! nothing else would notice one.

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
    let on_it = || {
        committed
            .tasks
            .values()
            .filter(|other| other.node == Some(node.id) && occupies(other))
    };
    let has_port = |other: &Task| {
        let mut held = other.host_ports.iter().map(|port| (port.protocol, port.published_port));
        held.any(|held| {
            task.host_ports
                .iter()
                .any(|port| held == (port.protocol, port.published_port))
        })
    };
    let own = on_it()
        .filter(|other| other.service == task.service && is_active(other))
        .count() as u64;
    let count = |resources: &GenericResources, kind: &str| resources.get(kind).map_or(0, GenericAmount::count);
    let has_generic = |(kind, needed): (&String, &u64)| {
        on_it().map(|other| count(&other.generic, kind)).sum::<u64>() + needed <= count(&node.description.generic, kind)
    };
    let max_replicas = task.spec.placement.max_replicas;
    (max_replicas == 0 || own < max_replicas)
        && !on_it().any(|other| has_port(other))
        && task.spec.resources.generic.iter().all(has_generic)
}

/// Longer than an election, and shorter than the full resync period.
const STALL_TIMEOUT: Duration = Duration::from_secs(FULL_PASS_PERIOD.as_secs() / 4);
