//! Handles requests to the leader from the control API, the CA and other managers.

use shoal_proto::model::{Actor, Availability, ControlError, ControlErrorKind, ControlRequest, NodeId, Role};

use super::barrier::AwaitedChange;
use super::read_index::PendingRead;
use super::{LeaderState, PendingReply};
use crate::control::{self, is_read};
use crate::limits::REQUESTS_PENDING;
use crate::lookup::find_service;
use crate::reconcile::liveness::heartbeat_timeout;
use crate::reconcile::membership::MembersView;
use crate::store::{Author, Tables, new_node};
use crate::{Answer, Output, RequestId, access};

impl LeaderState {
    /// Handles a control API request. `tables` is the committed state. Returns the reply if it can be sent at once.
    /// Otherwise the reply follows after a commit, a quorum check, a dry run or a verification.
    pub(crate) fn request(
        &mut self,
        id: RequestId,
        mut request: ControlRequest,
        actor: Option<Actor>,
        tables: &Tables,
        members: &MembersView,
    ) -> Option<Output> {
        let index = tables.index();
        if let Some(rejection) = self.reject_if_overloaded(id, index) {
            return Some(rejection);
        }
        self.throttle.on_request(self.now);
        if is_read(&request) {
            self.read_index.queue_reply(id, PendingRead::Read(request, actor));
            return None;
        }
        // The rights are `None` if nothing restricts the caller, as for an administrator.
        let rights = match access::authorize(self.pending_state.tables(), actor.as_ref(), &mut request) {
            Ok(rights) => rights.cloned(),
            Err(error) => return Some(error_reply(id, error, index)),
        };
        if let Some(started) = self.start_dry_run(id, &request, rights.as_ref(), members) {
            return match started {
                Ok(()) => None,
                Err(error) => Some(error_reply(id, error, index)),
            };
        }
        match &request {
            // A release is written below, in a new log entry. A service's spec must not change twice in one entry,
            // because its version is the entry's index.
            ControlRequest::Release { .. } => self.prepare_command(),
            ControlRequest::FindKeptImage { digest, .. } => {
                return Some(Output::Reply {
                    id,
                    outcome: self.distribution.find_kept(*digest),
                    index,
                });
            }
            ControlRequest::ListLocalImages => {
                let outcome = Ok(self.distribution.list_local(tables));
                return Some(Output::Reply { id, outcome, index });
            }
            ControlRequest::VerifyNetworks => {
                self.verify(id, None);
                return None;
            }
            ControlRequest::ListEndpoints { reference } => match find_service(tables, reference) {
                Ok(service) => {
                    self.verify(id, Some(service.id));
                    return None;
                }
                Err(error) => return Some(error_reply(id, error, index)),
            },
            _ => {}
        }
        let author = actor.map(|actor| Author {
            name: actor.name,
            is_admin: rights.is_none(),
        });
        self.apply_write_request(id, request, author, members, index)
    }

    /// Applies an authorized write to the pending state, and queues its reply. Returns a reply only if the write is
    /// refused. `index` is that of the committed store.
    fn apply_write_request(
        &mut self,
        id: RequestId,
        request: ControlRequest,
        author: Option<Author>,
        members: &MembersView,
        index: u64,
    ) -> Option<Output> {
        // If the write changes the data path of every node, its reply also waits for the nodes: see `barrier`. Find
        // that out first, because it depends on the service as it was before the write.
        let awaited = AwaitedChange::for_request(&request, self.pending_state.tables());
        self.pending_state.author = author;
        let written = control::write(
            &mut self.pending_state,
            &mut self.random,
            members,
            &self.cache.volumes,
            self.problems.probe_reports(),
            request,
        );
        self.pending_state.author = None;
        match written {
            Ok(reply) => {
                let has_changes = !self.pending_state.is_clean();
                if has_changes && let Some((service, change)) = awaited {
                    self.reply_when_committed(id, PendingReply::AfterBarrier { service, change });
                    return None;
                }
                self.reply(id, Answer::Control(reply), index);
                None
            }
            Err(error) => Some(error_reply(id, error, index)),
        }
    }

    /// Creates the record of a node that the CA admits.
    pub(crate) fn admit_node(
        &mut self,
        id: RequestId,
        node: NodeId,
        role: Role,
        availability: Availability,
        tables: &Tables,
    ) {
        let index = tables.index();
        if let Some(known) = self.pending_state.tables().node(node) {
            let answer = Answer::Admitted {
                node,
                role: known.spec.role,
            };
            return self.reply(id, answer, index);
        }
        self.heartbeats
            .expect(node, heartbeat_timeout(tables.cluster().map(AsRef::as_ref)));
        self.pending_state.put(new_node(node, role, availability, self.now));
        self.reply(id, Answer::Admitted { node, role }, index);
    }

    /// Records the role in a node's new certificate.
    pub(crate) fn certificate_role(&mut self, node: NodeId, role: Role) {
        self.pending_state.change(node, |node| node.role = role);
    }

    /// Replies once the pending writes are committed. If there are none, waits for a quorum to confirm leadership: see
    /// [`super::read_index`].
    fn reply(&mut self, id: RequestId, answer: Answer, index: u64) {
        let last_write_index = if self.pending_state.is_clean() {
            self.pending_state.index() - 1
        } else {
            self.pending_state.index()
        };
        // `index` is that of the committed store. Even a clean pending state may be ahead of it, because of uncommitted
        // entries from this leader or from previous ones.
        if last_write_index <= index {
            self.read_index.queue_reply(id, PendingRead::Ready(answer));
        } else {
            self.reply_at(last_write_index, id, PendingReply::Ready(answer));
        }
    }

    pub(super) fn reject_if_overloaded(&self, id: RequestId, index: u64) -> Option<Output> {
        if self.pending_count() < REQUESTS_PENDING {
            return None;
        }
        let text = "the leader has too many requests in progress: try again in a moment";
        Some(error_reply(
            id,
            ControlError::new(ControlErrorKind::Unavailable, text),
            index,
        ))
    }
}

fn error_reply(id: RequestId, error: ControlError, index: u64) -> Output {
    Output::Reply {
        id,
        outcome: Err(error),
        index,
    }
}
