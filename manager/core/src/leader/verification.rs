//! Verifies every node's kernel network state against the desired state, on an API request.
//!
//! Each worker reads back its kernel state and compares it. This module collects all results and checks that each
//! worker compared against the assignments that it was sent. The results also carry per-task traffic counters, which
//! serve requests for one service's endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    ControlReply, HostState, HostVerification, Node, NodeId, NodeState, ServiceId, TaskId, TaskTraffic, Timestamp,
    Verification,
};

use super::LeaderState;
use crate::dispatch::is_placed;
use crate::limits::{DIFFERENCE_CHARS_MAX, DIFFERENCES_MAX, VERIFICATION_MAX};
use crate::store::Tables;
use crate::{Answer, Output, RequestId, SessionId};

/// A verification in progress.
#[derive(Debug)]
pub(super) struct PendingVerification {
    pub(super) id: RequestId,
    /// Identifies the request to the workers. Later requests have higher numbers.
    number: u64,
    deadline: Timestamp,
    /// The service whose endpoints were requested, or `None` to verify all nodes.
    service: Option<ServiceId>,
    /// The result of each node that has answered.
    found: BTreeMap<NodeId, HostState>,
    traffic: BTreeMap<TaskId, TaskTraffic>,
}

impl LeaderState {
    /// Starts a verification of all nodes, or a query for a service's endpoints.
    pub(super) fn verify(&mut self, id: RequestId, service: Option<ServiceId>) {
        let hosts = service.map(|service| hosts_of(self.pending_state.tables(), service));
        let number = self
            .dispatcher
            .verify(|node| hosts.as_ref().is_none_or(|hosts| hosts.contains(&node)));
        let deadline = self.now + VERIFICATION_MAX;
        let found = BTreeMap::new();
        let traffic = BTreeMap::new();
        self.verifications.push(PendingVerification {
            id,
            number,
            deadline,
            service,
            found,
            traffic,
        });
    }

    /// Handles a worker's verification result.
    pub(crate) fn verified(&mut self, node: NodeId, session: SessionId, verification: Verification) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            let state = self.host_state(node, &verification);
            let tables = self.pending_state.tables();
            for waiting in &mut self.verifications {
                // A result satisfies its own request and all earlier ones.
                if waiting.number > verification.number {
                    continue;
                }
                waiting.found.insert(node, state.clone());
                // A worker may report only its own tasks.
                let is_requested = |task: &TaskId| {
                    tables
                        .task(*task)
                        .is_some_and(|task| task.node == Some(node) && Some(task.service) == waiting.service)
                };
                let counted = verification.traffic.iter().filter(|(task, _)| is_requested(task));
                waiting.traffic.extend(counted.map(|(task, traffic)| (*task, *traffic)));
            }
        }
        rejection
    }

    fn host_state(&self, node: NodeId, verification: &Verification) -> HostState {
        let Verification {
            revision,
            digest,
            outcome,
            ..
        } = verification;
        let mut differences: Vec<String> = match outcome {
            Ok(differences) => differences
                .iter()
                .take(DIFFERENCES_MAX)
                .map(|line| printable(line))
                .collect(),
            Err(reason) => {
                return HostState::Failed {
                    reason: printable(reason),
                };
            }
        };
        // Compare digests only at the same revision; a newer one may still be in transit.
        if let Some((sent, expected)) = self.dispatcher.sent_digest(node)
            && sent == *revision
            && expected != *digest
        {
            differences.push("its endpoints differ from those it was sent".to_owned());
        }
        HostState::Compared { differences }
    }

    /// Replies for the verifications that every node has answered or that have timed out.
    pub(crate) fn poll_verifications(&mut self, tables: &Tables) -> Vec<Output> {
        let mut outputs = Vec::new();
        for waiting in std::mem::take(&mut self.verifications) {
            if waiting.is_complete(tables) || self.now >= waiting.deadline {
                let host = |node: &Arc<Node>| waiting.host(node.id, node.status.state, &node.description.hostname);
                let reply = match waiting.service {
                    None => ControlReply::NetworksVerified(tables.nodes().map(host).collect()),
                    Some(service) => {
                        ControlReply::Endpoints(self.dispatcher.endpoints(service, tables, &waiting.traffic))
                    }
                };
                outputs.push(Output::Reply {
                    id: waiting.id,
                    outcome: Ok(Answer::Control(reply)),
                    index: tables.index(),
                });
            } else {
                self.verifications.push(waiting);
            }
        }
        outputs
    }
}

impl PendingVerification {
    /// Returns whether every node that was asked and is able to answer has done so.
    fn is_complete(&self, tables: &Tables) -> bool {
        let hosts = self.service.map(|service| hosts_of(tables, service));
        let is_selected = |node: &NodeId| hosts.as_ref().is_none_or(|hosts| hosts.contains(node));
        let may_answer = |state| matches!(state, NodeState::Ready | NodeState::Unknown);
        let mut expected = tables
            .nodes()
            .filter(|node| may_answer(node.status.state) && is_selected(&node.id));
        expected.all(|node| self.found.contains_key(&node.id))
    }

    fn host(&self, node: NodeId, state: NodeState, hostname: &str) -> HostVerification {
        let no_result = if state == NodeState::Down {
            HostState::Down
        } else {
            HostState::TimedOut
        };
        let state = self.found.get(&node).cloned().unwrap_or(no_result);
        HostVerification {
            node,
            hostname: hostname.to_owned(),
            state,
        }
    }
}

/// Returns the nodes that have tasks of a service.
fn hosts_of(tables: &Tables, service: ServiceId) -> BTreeSet<NodeId> {
    tables
        .service_tasks(service)
        .filter(|task| is_placed(task))
        .filter_map(|task| task.node)
        .collect()
}

/// Removes control characters from a worker's text and truncates it, so that it is safe to store and to print.
fn printable(line: &str) -> String {
    line.chars()
        .filter(|char| !char.is_control())
        .take(DIFFERENCE_CHARS_MAX)
        .collect()
}
