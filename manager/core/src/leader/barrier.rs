//! Delays the reply to a committed request until every node has applied its effect.
//!
//! Barriers are checked on every iteration, after assignments have been sent. The reply names any node that did not
//! acknowledge in time.

use shoal_proto::model::{ControlReply, ControlRequest, NodeId, Rollback, RouteSpec, ServiceId, Timestamp};

use super::LeaderState;
use crate::dispatch::hosts_key;
use crate::limits::BARRIER_MAX;
use crate::lookup::find_service;
use crate::names::node_names;
use crate::store::Tables;
use crate::{Answer, Output, RequestId};

/// A reply that waits for the nodes' acknowledgements.
#[derive(Debug)]
pub(super) struct Barrier {
    id: RequestId,
    /// The service whose change the nodes must acknowledge, or `hosts_key()` for a change of a routed host.
    service: ServiceId,
    change: AwaitedChange,
    deadline: Timestamp,
}

/// The change that nodes must apply. An update that replaces tasks has no barrier; it waits for the nodes when it
/// completes.
#[derive(Debug, Clone, Copy)]
pub(super) enum AwaitedChange {
    Removal,
    Ports,
    Routes,
    Pause,
}

impl AwaitedChange {
    /// Returns the service and the data-path change, if the request causes one on every node.
    pub(super) fn for_request(request: &ControlRequest, tables: &Tables) -> Option<(ServiceId, Self)> {
        match request {
            ControlRequest::RemoveService { reference } => {
                Some((find_service(tables, reference).ok()?.id, Self::Removal))
            }
            ControlRequest::UpdateService {
                service,
                spec,
                rollback,
                ..
            } => {
                let existing = tables.service(*service)?;
                let next = if *rollback == Rollback::No {
                    spec
                } else {
                    existing.previous_spec.as_ref()?
                };
                if existing.spec.endpoint != next.endpoint {
                    return Some((*service, Self::Ports));
                }
                let routes_differ = RouteSpec::labels(&existing.spec.labels).ne(RouteSpec::labels(&next.labels));
                if routes_differ {
                    Some((*service, Self::Routes))
                } else {
                    None
                }
            }
            // Certificates and pauses belong to hosts, not to a service. Nodes acknowledge them under `hosts_key()`.
            ControlRequest::PutCertificate { certificate } if certificate.order.is_some() => {
                Some((hosts_key(), Self::Routes))
            }
            ControlRequest::PauseHost { .. } => Some((hosts_key(), Self::Pause)),
            _ => None,
        }
    }
}

impl Barrier {
    pub(super) fn new(id: RequestId, service: ServiceId, change: AwaitedChange, now: Timestamp) -> Self {
        Self {
            id,
            service,
            change,
            deadline: now + BARRIER_MAX,
        }
    }

    /// Builds the reply. `lagging` names the nodes that did not acknowledge.
    pub(super) fn into_reply(self, index: u64, lagging: Option<String>) -> Output {
        let reply = match (self.change, lagging) {
            (AwaitedChange::Removal, None) => ControlReply::ServiceRemoved { warnings: Vec::new() },
            (AwaitedChange::Pause | AwaitedChange::Routes | AwaitedChange::Ports, None) => ControlReply::Done,
            (AwaitedChange::Removal, Some(names)) => ControlReply::ServiceRemoved {
                warnings: vec![lag_warning(
                    "removed",
                    &names,
                    "connections there may still be routed to its tasks",
                )],
            },
            (AwaitedChange::Pause, Some(names)) => ControlReply::Lagging {
                warning: format!("{names} did not confirm the change yet, and may serve the host as before"),
            },
            (AwaitedChange::Routes, Some(names)) => ControlReply::Lagging {
                warning: lag_warning("updated", &names, "the old routes may still be in effect there"),
            },
            (AwaitedChange::Ports, Some(names)) => ControlReply::Lagging {
                warning: lag_warning("updated", &names, "the old ports may still be in effect there"),
            },
        };
        Output::Reply {
            id: self.id,
            outcome: Ok(Answer::Control(reply)),
            index,
        }
    }
}

fn lag_warning(done: &str, node_names: &str, risk: &str) -> String {
    format!("the service is {done}, but {node_names} did not confirm it yet: {risk}")
}

impl LeaderState {
    /// Replies for the barriers that every node has acknowledged or that have timed out.
    pub(crate) fn poll_barriers(&mut self, tables: &Tables) -> Vec<Output> {
        let mut outputs = Vec::new();
        for barrier in std::mem::take(&mut self.barriers) {
            let mut lagging = self.dispatcher.lagging(barrier.service, tables).peekable();
            if lagging.peek().is_none() {
                outputs.push(barrier.into_reply(tables.index(), None));
            } else if self.now >= barrier.deadline {
                let lagging: Vec<NodeId> = lagging.collect();
                outputs.push(barrier.into_reply(tables.index(), Some(node_names(tables, &lagging))));
            } else {
                self.barriers.push(barrier);
            }
        }
        outputs
    }
}
