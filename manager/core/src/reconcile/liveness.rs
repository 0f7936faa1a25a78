//! Marks nodes as down, and orphans the tasks of nodes that have been down for a long time.

use std::time::Duration;

use shoal_proto::model::{Cluster, NodeId, NodeState, TaskState, Timestamp};

use super::plan::{Plan, Step};
use crate::limits::{HEARTBEAT_MIN, HEARTBEATS_MISSED, ORPHAN_AFTER};
use crate::store::Tables;

/// Returns how long a node may go without a heartbeat.
#[must_use]
pub fn heartbeat_timeout(cluster: Option<&Cluster>) -> Duration {
    let default = shoal_proto::model::ClusterSpec::default().heartbeat_period;
    let period = cluster.map_or(default, |cluster| cluster.spec.heartbeat_period);
    // Zero in the settings means the default.
    let period = if period.is_zero() { default } else { period };
    period.max(HEARTBEAT_MIN) * HEARTBEATS_MISSED
}

/// Plans the liveness changes for all nodes. `is_overdue` reports whether a node's heartbeat has timed out.
#[must_use]
pub fn decide(tables: &Tables, is_overdue: impl Fn(NodeId) -> bool, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    for node in tables.nodes() {
        if node.status.state != NodeState::Down && is_overdue(node.id) {
            plan.push(Step::SetNodeState { node: node.id, state: NodeState::Down, message: "heartbeat failure" });
        }
        if node.status.state == NodeState::Down && now.since(node.status.since) >= ORPHAN_AFTER {
            if !node.attachments.is_empty() {
                plan.push(Step::ReleaseAttachments { node: node.id });
            }
            let is_active = |state: TaskState| state >= TaskState::Assigned && !state.is_terminal();
            for task in tables.node_tasks(node.id).filter(|task| is_active(task.status.state)) {
                plan.push(Step::SetObserved {
                    task: task.id,
                    state: TaskState::Orphaned,
                    message: "node has been down for a day",
                });
            }
        }
    }
    plan
}
