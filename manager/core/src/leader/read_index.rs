//! Confirms leadership with a quorum before serving reads or renewing leases (Raft ReadIndex).
//!
//! A leader that was partitioned or suspended may have been replaced without knowing it. Everything that relies on its
//! leadership therefore waits for a quorum: reads, which must reflect every earlier reply; no-op writes, which are
//! never logged; and lease renewals, because a new leader may consider the lease expired. One quorum check serves all
//! requests that arrived before it.

use shoal_proto::model::{Actor, ControlReply, ControlRequest, NodeId};

use super::LeaderState;
use crate::control::Reader;
use crate::limits::READ_INDEX_RETRY_TICKS;
use crate::raft::RaftNode;
use crate::reconcile::membership::MembersView;
use crate::store::Tables;
use crate::{Answer, Output, RequestId, SessionId, access};

/// The requests waiting for a quorum check, and the check in flight.
#[derive(Debug, Default)]
pub(super) struct ReadIndex {
    waiting: Waiting,
    in_flight: Option<QuorumCheck>,
    /// The number of the latest quorum check. Raft returns it with the confirmation.
    last_number: u64,
}

#[derive(Debug, Default)]
struct Waiting {
    replies: Vec<(RequestId, PendingRead)>,
    renewals: Vec<Renewal>,
}

/// A reply that needs no log entry.
#[derive(Debug)]
pub(super) enum PendingRead {
    /// A read to evaluate once leadership is confirmed.
    Read(ControlRequest, Option<Actor>),
    /// The answer to a write that changed nothing.
    Ready(Answer),
}

/// A worker's request to renew its lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct Renewal {
    pub(super) node: NodeId,
    pub(super) session: SessionId,
    pub(super) number: u64,
}

/// One round of asking the quorum to confirm leadership.
#[derive(Debug)]
struct QuorumCheck {
    number: u64,
    ticks: u32,
    waiting: Waiting,
}

impl ReadIndex {
    pub(super) fn queue_reply(&mut self, id: RequestId, pending: PendingRead) {
        self.waiting.replies.push((id, pending));
    }

    pub(super) fn queue_renewal(&mut self, renewal: Renewal) {
        self.waiting.renewals.push(renewal);
    }

    /// Returns the IDs of all waiting requests.
    pub(super) fn requests(&self) -> impl Iterator<Item = RequestId> {
        let in_flight = self.in_flight.iter().flat_map(|check| &check.waiting.replies);
        in_flight.chain(&self.waiting.replies).map(|(id, _)| *id)
    }

    /// Handles a tick. A check that got no response is retried, together with the requests that have arrived since.
    pub(super) fn tick(&mut self) {
        if let Some(check) = &mut self.in_flight {
            check.ticks += 1;
        }
        if let Some(lost) = self.in_flight.take_if(|check| check.ticks >= READ_INDEX_RETRY_TICKS) {
            self.waiting.replies.extend(lost.waiting.replies);
            self.waiting.renewals.extend(lost.waiting.renewals);
        }
    }

    /// Starts one quorum check for all waiting requests, unless one is in flight.
    pub(super) fn start_check(&mut self, raft_node: &mut RaftNode) {
        let has_waiting = !self.waiting.replies.is_empty() || !self.waiting.renewals.is_empty();
        if self.in_flight.is_none() && has_waiting {
            self.last_number += 1;
            let waiting = std::mem::take(&mut self.waiting);
            self.in_flight = Some(QuorumCheck {
                number: self.last_number,
                ticks: 0,
                waiting,
            });
            raft_node.read_index(self.last_number);
        }
    }
}

impl LeaderState {
    /// Completes a quorum check, which proves that this manager was the leader at or after its start. `tables` is the
    /// committed state.
    pub(crate) fn on_leadership_confirmed(
        &mut self,
        check: u64,
        tables: &Tables,
        members: &MembersView,
    ) -> Vec<Output> {
        let Some(confirmed) = self
            .read_index
            .in_flight
            .take_if(|pending_check| pending_check.number == check)
        else {
            return Vec::new();
        };
        let Waiting { replies, renewals } = confirmed.waiting;
        let reader = Reader {
            tables,
            members,
            moves: &self.cache.moves,
            volumes: &self.cache.volumes,
            data_jobs: &self.backups.reports,
            traffic: &self.traffic,
            now: self.now,
        };
        let mut outputs = Vec::with_capacity(replies.len());
        for (id, pending) in replies {
            let outcome = match pending {
                // Problems and floating addresses are answered by their controllers, which `Reader` cannot see.
                PendingRead::Read(ControlRequest::ListProblems { since }, actor) => self
                    .problems
                    .list(tables, actor.as_ref(), since, self.now)
                    .map(Answer::Control),
                PendingRead::Read(mut request @ ControlRequest::GetFloating, actor) => {
                    let status = Box::new(self.floating.status(tables, &self.dispatcher));
                    access::authorize(tables, actor.as_ref(), &mut request)
                        .map(|_| Answer::Control(ControlReply::Floating(status)))
                }
                PendingRead::Read(mut request, actor) => access::authorize(tables, actor.as_ref(), &mut request)
                    .and_then(|rights| {
                        let reply = reader.read(&request)?;
                        Ok(Answer::Control(access::filter(tables, rights, reply)))
                    }),
                PendingRead::Ready(answer) => Ok(answer),
            };
            outputs.push(Output::Reply {
                id,
                outcome,
                index: tables.index(),
            });
        }
        outputs.extend(renewals.into_iter().filter_map(|renewal| self.grant_renewal(renewal)));
        outputs
    }
}
