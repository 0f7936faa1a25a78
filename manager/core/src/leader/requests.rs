//! Requests to a leader: of the doors, the certificate authority, and other managers.

use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, ControlRequest, Meta, Node, NodeDescription, NodeId, NodeSpec,
    NodeState, NodeStatus, Role,
};

use super::barrier::Awaited;
use super::majority::Owed;
use super::{PendingAnswer, Reign};
use crate::control::{self, is_read};
use crate::deciders::liveness::grace;
use crate::deciders::membership::MembersView;
use crate::limits::REQUESTS_PENDING;
use crate::store::Tables;
use crate::{Answer, Output, RequestId};

impl Reign {
    /// A door asks. `tables` are the committed ones.
    pub(crate) fn request(
        &mut self,
        (id, request): (RequestId, ControlRequest),
        tables: &Tables,
        members: &MembersView,
    ) -> Option<Output> {
        let index = tables.index();
        if let Some(refusal) = self.refuse_overload(id, index) {
            return Some(refusal);
        }
        self.pace.asked(self.now);
        if is_read(&request) {
            self.majority.answer(id, Owed::Read(request));
            return None;
        }
        if let Some(begun) = self.look_ahead(id, &request, members) {
            return begun.err().map(|refusal| Output::Reply { id, outcome: Err(refusal), index });
        }
        match &request {
            ControlRequest::VerifyNetworks => {
                self.verify(id, None);
                return None;
            }
            ControlRequest::ListEndpoints { reference } => match control::find_service(tables, reference) {
                Ok(service) => {
                    self.verify(id, Some(service.id));
                    return None;
                }
                Err(error) => return Some(Output::Reply { id, outcome: Err(error), index }),
            },
            _ => {}
        }
        let awaited = Awaited::of(&request, self.draft.tables());
        match control::write(&mut self.draft, &mut self.random, members, request) {
            Ok(reply) => {
                if let Some((service, change)) = awaited.filter(|_| !self.draft.is_clean()) {
                    self.answer_when_committed(id, PendingAnswer::Shown { service, change });
                    return None;
                }
                self.reply(id, Answer::Control(reply), index);
                None
            }
            Err(error) => Some(Output::Reply { id, outcome: Err(error), index }),
        }
    }

    /// The certificate authority admits a node.
    pub(crate) fn admit_node(
        &mut self,
        id: RequestId,
        (node, role, availability): (NodeId, Role, Availability),
        tables: &Tables,
    ) {
        let index = tables.index();
        if let Some(known) = self.draft.tables().node(node) {
            let answer = Answer::Admitted { node, role: known.spec.role };
            return self.reply(id, answer, index);
        }
        self.silences.expect(node, grace(tables.cluster().map(AsRef::as_ref)));
        self.draft.put_node(new_node(node, role, availability, self.now));
        self.reply(id, Answer::Admitted { node, role }, index);
    }

    /// The node's certificate says so now.
    pub(crate) fn certificate_role(&mut self, node: NodeId, role: Role) {
        self.draft.change_node(node, |node| node.role = role);
    }

    /// Once what the draft holds is committed. When nothing is under way there, this manager must lead still: see
    /// [`super::majority`].
    fn reply(&mut self, id: RequestId, answer: Answer, index: u64) {
        let at = if self.draft.is_clean() { self.draft.index() - 1 } else { self.draft.index() };
        // Entries of former leaders, too, may be in the draft and not committed yet.
        if at <= index {
            self.majority.answer(id, Owed::Ready(answer));
        } else {
            self.answer_at(at, id, PendingAnswer::Ready(answer));
        }
    }

    pub(super) fn refuse_overload(&self, id: RequestId, index: u64) -> Option<Output> {
        let overloaded = self.pending_count() >= REQUESTS_PENDING;
        overloaded.then(|| {
            let text = "the leader has too many requests under way: try again in a moment";
            Output::Reply { id, outcome: Err(ControlError::new(ControlErrorKind::Unavailable, text)), index }
        })
    }
}

/// A node that was admitted and not heard of yet.
pub(crate) fn new_node(id: NodeId, role: Role, availability: Availability, now: shoal_proto::model::Timestamp) -> Node {
    Node {
        id,
        meta: Meta { created_at: now, ..Meta::default() },
        spec: NodeSpec { role, availability, ..NodeSpec::default() },
        role,
        description: NodeDescription::default(),
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            address: String::new(),
            since: now,
            leased_until: shoal_proto::model::Timestamp::default(),
            shortage: Default::default(),
        },
        manager: None,
        data_path_address: String::new(),
        ingress_address: None,
        guests: Default::default(),
    }
}
