//! Checks writes against client requests: an object is written only by requested operations, in their order.
//!
//! Operations are numbered, and each writes its number into a label of the object. The stored number must never exceed
//! the last one requested, and may decrease only in a rollback.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{NodeId, Service, UpdateState};

use super::Violation;
use crate::fault_test::client::{Intent, Work, written_by};

/// The operations that clients have requested so far.
#[derive(Debug, Default)]
pub(crate) struct RequestLog {
    /// The number of the last operation on each service, by name.
    services: BTreeMap<String, u64>,
    removals: BTreeSet<String>,
    /// The number of the last operation on each node.
    nodes: BTreeMap<NodeId, u64>,
}

impl RequestLog {
    /// Records that a client has started an operation.
    pub(crate) fn issued(&mut self, work: &Work) {
        match &work.intent {
            Intent::Create { name, .. } | Intent::Change { name, .. } => {
                self.services.insert(name.clone(), work.operation);
            }
            Intent::Remove { name } => {
                self.removals.insert(name.clone());
            }
            // These hold no state that a client could lose.
            Intent::Network { .. } | Intent::SecretOrConfig { .. } => {}
            Intent::Node { node, .. } => {
                self.nodes.insert(*node, work.operation);
            }
        }
    }

    /// Checks the creation, update or removal of a service.
    pub(crate) fn service(&self, before: Option<&Service>, after: Option<&Service>) -> Result<(), Violation> {
        let written = |service: &Service| written_by(&service.spec.labels);
        let found = match (before, after) {
            (Some(before), None) if !self.removals.contains(&before.spec.name) => {
                format!("service {} was removed without a request", before.spec.name)
            }
            (before, Some(after)) => {
                let old = before.map_or(0, written);
                let new = written(after);
                let requested = self.services.get(&after.spec.name).copied().unwrap_or(0);
                if new <= requested && (new >= old || is_rolled_back(after)) {
                    return Ok(());
                }
                format!(
                    "service {} went from operation {old} to {new} of {requested}",
                    after.spec.name
                )
            }
            _ => return Ok(()),
        };
        Err(Violation {
            invariant: "no committed change is lost",
            found,
        })
    }

    /// Checks a change of a node's labels, given the operation numbers in them before and after.
    pub(crate) fn node(&self, node: NodeId, old: u64, new: u64) -> Result<(), Violation> {
        let requested = self.nodes.get(&node).copied().unwrap_or(0);
        if new <= requested && new >= old {
            return Ok(());
        }
        let found = format!("node {node} went from operation {old} to {new} of {requested}");
        Err(Violation {
            invariant: "no committed change is lost",
            found,
        })
    }
}

/// Returns whether the service has been rolled back to an earlier spec. A job has no update status that shows this.
pub(crate) fn is_rolled_back(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    service.previous_spec_version > Some(service.spec_version)
        || matches!(
            state,
            Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted)
        )
}
