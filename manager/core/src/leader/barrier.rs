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
                RouteSpec::labels(&existing.spec.labels)
                    .ne(RouteSpec::labels(&next.labels))
                    .then_some((*service, Self::Routes))
            }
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
        let warning = |done, risk| {
            lagging
                .as_ref()
                .map(|names| format!("the service is {done}, but {names} did not confirm it yet: {risk}"))
        };
        let reply = match self.change {
            AwaitedChange::Removal => {
                let warning = warning("removed", "connections there may still be routed to its tasks");
                ControlReply::ServiceRemoved {
                    warnings: Vec::from_iter(warning),
                }
            }
            AwaitedChange::Pause => lagging.map_or(ControlReply::Done, |names| ControlReply::Lagging {
                warning: format!("{names} did not confirm the change yet, and may serve the host as before"),
            }),
            AwaitedChange::Routes => warning("updated", "the old routes may still be in effect there")
                .map_or(ControlReply::Done, |warning| ControlReply::Lagging { warning }),
            AwaitedChange::Ports => warning("updated", "the old ports may still be in effect there")
                .map_or(ControlReply::Done, |warning| ControlReply::Lagging { warning }),
        };
        Output::Reply {
            id: self.id,
            outcome: Ok(Answer::Control(reply)),
            index,
        }
    }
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
