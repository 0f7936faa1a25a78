//! Requests whose effect is committed, and whose answer waits until every host shows it.
//!
//! Asked after the hosts were told, at every turn; a host that does not acknowledge in time is named in the answer.

use shoal_proto::model::{ControlReply, ControlRequest, NodeId, Rollback, ServiceId, Timestamp};

use super::Reign;
use crate::control::find_service;
use crate::deciders::condition::node_names;
use crate::limits::BARRIER_MAX;
use crate::store::Tables;
use crate::{Answer, Output, RequestId};

/// An answer that waits for the hosts.
#[derive(Debug)]
pub(super) struct Barrier {
    id: RequestId,
    service: ServiceId,
    change: Awaited,
    deadline: Timestamp,
}

/// What hosts are to show. An update that replaces tasks waits for them at its own end.
#[derive(Debug, Clone, Copy)]
pub(super) enum Awaited {
    Removal,
    Ports,
}

impl Awaited {
    /// What a request changes in every host's kernel, and of which service.
    pub(super) fn of(request: &ControlRequest, tables: &Tables) -> Option<(ServiceId, Self)> {
        match request {
            ControlRequest::RemoveService { reference } => {
                Some((find_service(tables, reference).ok()?.id, Self::Removal))
            }
            ControlRequest::UpdateService { service, spec, rollback, .. } => {
                let present = tables.service(*service)?;
                let next = if *rollback == Rollback::No { spec } else { present.previous_spec.as_ref()? };
                (present.spec.endpoint != next.endpoint).then_some((*service, Self::Ports))
            }
            _ => None,
        }
    }
}

impl Barrier {
    pub(super) fn new(id: RequestId, service: ServiceId, change: Awaited, now: Timestamp) -> Self {
        Self { id, service, change, deadline: now + BARRIER_MAX }
    }

    /// `lagging` names the hosts that were not waited for.
    pub(super) fn answer(self, index: u64, lagging: Option<String>) -> Output {
        let warning =
            |done, risk| lagging.map(|names| format!("the service is {done}, but {names} did not say so yet: {risk}"));
        let reply = match self.change {
            Awaited::Removal => {
                let warning = warning("removed", "connections there may still be led to its tasks");
                ControlReply::ServiceRemoved { warnings: Vec::from_iter(warning) }
            }
            Awaited::Ports => warning("updated", "its ports may still be as before there")
                .map_or(ControlReply::Done, |warning| ControlReply::Lagging { warning }),
        };
        Output::Reply { id: self.id, outcome: Ok(Answer::Control(reply)), index }
    }
}

impl Reign {
    /// Answers those that every host shows, and those that have waited for long enough.
    pub(crate) fn barriers(&mut self, tables: &Tables) -> Vec<Output> {
        let mut outputs = Vec::new();
        for barrier in std::mem::take(&mut self.barriers) {
            let mut lagging = self.dispatcher.lagging(barrier.service, tables).peekable();
            if lagging.peek().is_none() {
                outputs.push(barrier.answer(tables.index(), None));
            } else if self.now >= barrier.deadline {
                let lagging: Vec<NodeId> = lagging.collect();
                outputs.push(barrier.answer(tables.index(), Some(node_names(tables, &lagging))));
            } else {
                self.barriers.push(barrier);
            }
        }
        outputs
    }
}
