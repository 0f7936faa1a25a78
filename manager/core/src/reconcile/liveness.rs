//! Decides the state of nodes whose heartbeats have timed out, and orphans the tasks of nodes that have been down for
//! a long time.
//!
//! Such a node is down, unless there is evidence that only its daemon is away: it announced a restart, or a peer finds
//! that its kernel still answers. It is then `Disconnected` and keeps its tasks, until the node grace period ends or
//! its kernel stops answering. The state and its start are in the store, so the next leader continues the same period.

use std::time::Duration;

use shoal_proto::model::{Cluster, Departure, NODE_GRACE_PERIOD, NodeId, NodeState, NodeStatus, TaskState, Timestamp};
use shoal_syntax::label;

use crate::limits::{HEARTBEAT_MIN, HEARTBEATS_MISSED, NODE_GRACE_DEFAULT, ORPHAN_AFTER};
use crate::plan::{Plan, Step};
use crate::store::Tables;

/// What the leader knows about a node from its heartbeats and its peers' probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// Its heartbeats have not timed out. In all other cases they have.
    Alive,
    /// The probes say nothing about it.
    Silent,
    /// Since its last heartbeat, its kernel has answered probes that its daemon did not.
    DaemonAway,
    /// Its kernel does not answer either.
    HostGone,
}

/// Returns how long a node may go without a heartbeat.
#[must_use]
pub fn heartbeat_timeout(cluster: Option<&Cluster>) -> Duration {
    let default = shoal_proto::model::ClusterSpec::default().heartbeat_period;
    let period = cluster.map_or(default, |cluster| cluster.spec.heartbeat_period);
    // Zero in the settings means the default.
    let period = if period.is_zero() { default } else { period };
    period.max(HEARTBEAT_MIN) * HEARTBEATS_MISSED
}

/// Returns the swarm's node grace period. An older release may have stored an invalid label, which means the default.
pub(crate) fn grace_period(tables: &Tables) -> Duration {
    tables
        .cluster()
        .and_then(|cluster| label::duration(&cluster.spec.labels, NODE_GRACE_PERIOD).ok()?)
        .unwrap_or(NODE_GRACE_DEFAULT)
}

/// Plans the liveness changes for all nodes.
#[must_use]
pub fn decide(tables: &Tables, contact: impl Fn(NodeId) -> Contact, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let grace = grace_period(tables);
    for node in tables.nodes() {
        if let Some((state, message)) = next_state(&node.status, contact(node.id), grace, now) {
            plan.push(Step::SetNodeState {
                node: node.id,
                state,
                message,
            });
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

/// Returns the node's new state and its reason, or `None` if nothing changes.
fn next_state(
    status: &NodeStatus,
    contact: Contact,
    grace: Duration,
    now: Timestamp,
) -> Option<(NodeState, &'static str)> {
    let only_daemon_is_away = match contact {
        Contact::Alive => return None,
        Contact::Silent => status.departure == Some(Departure::Restart),
        Contact::DaemonAway => true,
        Contact::HostGone => false,
    };
    match status.state {
        NodeState::Ready if only_daemon_is_away && !grace.is_zero() => Some((
            NodeState::Disconnected,
            "daemon is away; its tasks are kept for the node grace period",
        )),
        NodeState::Disconnected if contact != Contact::HostGone => {
            if now.since(status.since) >= grace {
                Some((NodeState::Down, "daemon did not return within the node grace period"))
            } else {
                None
            }
        }
        // The node was marked down when it announced its shutdown. Its silence now shows that the shutdown is over.
        NodeState::Down if status.is_shutting_down() => Some((NodeState::Down, "host was shut down")),
        NodeState::Down => None,
        NodeState::Ready | NodeState::Unknown | NodeState::Disconnected => Some((NodeState::Down, "heartbeat failure")),
    }
}
