//! Adds and removes Raft members one at a time, each in the same entry as the change to the node's record.
//!
//! Each change first calls `propose` to send all earlier writes to the log. It then changes the node's record and calls
//! `propose_membership`, so that the entry holds nothing else.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlError, ControlErrorKind, ManagerStatus, NodeId, Role};

use super::{LeaderState, LeadershipLost, PendingReply};
use crate::raft::{MembershipChange, RaftNode};
use crate::reconcile::membership::{self, MembersView, MembershipStep};
use crate::versions::check_new_manager;
use crate::{Answer, Member, Output, RequestId};

/// A queued request to join or leave Raft.
#[derive(Debug)]
pub(super) struct PendingConfChange {
    pub(super) id: RequestId,
    node: NodeId,
    kind: ConfChangeKind,
}

#[derive(Debug)]
enum ConfChangeKind {
    Join {
        address: String,
        format_version: FormatVersion,
    },
    Leave,
}

impl LeaderState {
    /// Queues a manager's request to join Raft.
    pub(crate) fn join(
        &mut self,
        id: RequestId,
        node: NodeId,
        address: String,
        format_version: FormatVersion,
    ) -> Option<Output> {
        self.queue_conf_change(PendingConfChange {
            id,
            node,
            kind: ConfChangeKind::Join {
                address,
                format_version,
            },
        })
    }

    /// Queues a request to remove a manager from Raft.
    pub(crate) fn leave(&mut self, id: RequestId, node: NodeId) -> Option<Output> {
        self.queue_conf_change(PendingConfChange {
            id,
            node,
            kind: ConfChangeKind::Leave,
        })
    }

    /// Updates a manager's address. It is ignored if the node is no longer a member, or has rejoined with a different
    /// Raft ID.
    pub(crate) fn member_address(&mut self, member: Member) {
        let Member { raft_id, node, address } = member;
        let known = self
            .pending_state
            .tables()
            .node(node)
            .and_then(|node| node.manager.as_ref());
        if known.is_some_and(|known| known.raft_id == raft_id && known.address != address) {
            self.pending_state
                .change(node, |node| node.manager = Some(ManagerStatus { raft_id, address }));
        }
    }

    fn queue_conf_change(&mut self, change: PendingConfChange) -> Option<Output> {
        let rejection = self.reject_if_overloaded(change.id, self.pending_state.tables().index());
        if rejection.is_none() {
            self.conf_changes.push_back(change);
        }
        rejection
    }

    /// Proposes the next membership change, if one is possible now.
    pub(super) fn step_membership(
        &mut self,
        raft_node: &mut RaftNode,
        members: &MembersView,
    ) -> Result<Vec<Output>, LeadershipLost> {
        let mut outputs = Vec::new();
        while raft_node.accepts_membership() {
            let Some(change) = self.conf_changes.pop_front() else {
                self.reconcile_roles(raft_node, members)?;
                break;
            };
            let id = change.id;
            let node = change.node;
            let granted = match change.kind {
                ConfChangeKind::Join {
                    address,
                    format_version,
                } => self.grant_join(raft_node, id, node, address, format_version)?,
                ConfChangeKind::Leave => self.grant_leave(raft_node, id, node, members)?,
            };
            if let Err(error) = granted {
                outputs.push(Output::Reply {
                    id,
                    outcome: Err(error),
                    index: self.pending_state.tables().index(),
                });
            }
        }
        Ok(outputs)
    }

    /// Adds a manager to Raft as a learner, or updates its address if it is a member already. The outer error ends the
    /// leadership, and the inner one refuses only this request.
    fn grant_join(
        &mut self,
        raft_node: &mut RaftNode,
        id: RequestId,
        node: NodeId,
        address: String,
        format_version: FormatVersion,
    ) -> Result<Result<(), ControlError>, LeadershipLost> {
        let Some(stored) = self.pending_state.tables().node(node) else {
            return Ok(Err(ControlError::new(
                ControlErrorKind::NotFound,
                format!("node {node} not found"),
            )));
        };
        if stored.spec.role != Role::Manager {
            let text = format!("node {node} is a worker: promote it before it joins the managers");
            return Ok(Err(ControlError::new(ControlErrorKind::FailedPrecondition, text)));
        }
        if let Err(error) = check_new_manager(self.pending_state.tables(), stored, format_version) {
            return Ok(Err(error));
        }
        if let Some(manager) = stored.manager.clone() {
            // The node is a member already, so only its address can change.
            let raft_id = manager.raft_id;
            self.pending_state
                .change(node, |node| node.manager = Some(ManagerStatus { address, ..manager }));
            self.reply_when_committed(id, PendingReply::Joined { raft_id });
            // If the address is unchanged there is nothing to propose, so reply once the previous entry is applied.
            if self.pending_state.is_clean() {
                let previous_index = self.pending_state.index() - 1;
                let replies = self.pending.remove(&self.pending_state.index()).unwrap_or_default();
                self.pending.entry(previous_index).or_default().extend(replies);
            }
            self.propose(raft_node)?;
            return Ok(Ok(()));
        }
        let raft_id = self.fresh_raft_id();
        self.propose(raft_node)?;
        self.pending_state
            .change(node, |node| node.manager = Some(ManagerStatus { raft_id, address }));
        let index = self.propose_membership(raft_node, MembershipChange::AddLearner(raft_id))?;
        self.reply_at(index, id, PendingReply::Joined { raft_id });
        Ok(Ok(()))
    }

    /// Removes a manager from Raft. It succeeds if the node is not a member. The outer error ends the leadership, and
    /// the inner one refuses only this request.
    fn grant_leave(
        &mut self,
        raft_node: &mut RaftNode,
        id: RequestId,
        node: NodeId,
        members: &MembersView,
    ) -> Result<Result<(), ControlError>, LeadershipLost> {
        let manager = self
            .pending_state
            .tables()
            .node(node)
            .and_then(|node| node.manager.clone());
        let Some(manager) = manager else {
            let previous_index = self.pending_state.index() - 1;
            self.reply_at(previous_index, id, PendingReply::Ready(Answer::Left));
            return Ok(Ok(()));
        };
        if let Err(error) = members.can_remove(manager.raft_id) {
            let text = format!("{error}; promote another node, or bring the other managers back, first");
            return Ok(Err(ControlError::new(ControlErrorKind::FailedPrecondition, text)));
        }
        if manager.raft_id == members.own {
            // The leader cannot remove itself, so it transfers leadership. The request goes back into the queue, where
            // `LeaderState::end` finds it and tells the caller to retry at the next leader.
            self.conf_changes.push_front(PendingConfChange {
                id,
                node,
                kind: ConfChangeKind::Leave,
            });
            if let Some(target) = members.transfer_target() {
                raft_node.transfer_to(target);
            }
            return Err(LeadershipLost);
        }
        let index = self.remove_member(raft_node, manager.raft_id, Some(node))?;
        self.reply_at(index, id, PendingReply::Ready(Answer::Left));
        Ok(Ok(()))
    }

    /// Takes the next step that makes the Raft membership match the nodes' desired roles.
    fn reconcile_roles(&mut self, raft_node: &mut RaftNode, members: &MembersView) -> Result<(), LeadershipLost> {
        match membership::decide(self.pending_state.tables(), members) {
            None => Ok(()),
            Some(MembershipStep::Promote(raft_id)) => {
                self.propose(raft_node)?;
                self.propose_membership(raft_node, MembershipChange::AddVoter(raft_id))
                    .map(drop)
            }
            Some(MembershipStep::Remove { raft_id, node }) => self.remove_member(raft_node, raft_id, node).map(drop),
            // Send the pending replies, including the one for this demotion, before leadership moves.
            Some(MembershipStep::Transfer(_)) if !self.pending.is_empty() => Ok(()),
            Some(MembershipStep::Transfer(raft_id)) => {
                raft_node.transfer_to(raft_id);
                Ok(())
            }
        }
    }

    /// Proposes the removal of a member, and returns the index of that entry. `node` is `None` if the member's node has
    /// been removed from the store.
    fn remove_member(
        &mut self,
        raft_node: &mut RaftNode,
        raft_id: u64,
        node: Option<NodeId>,
    ) -> Result<u64, LeadershipLost> {
        self.propose(raft_node)?;
        if let Some(node) = node {
            self.pending_state.change(node, |node| node.manager = None);
        }
        self.propose_membership(raft_node, MembershipChange::Remove(raft_id))
    }

    /// Returns a random Raft ID, so that none is reused even after its node has been removed.
    fn fresh_raft_id(&mut self) -> u64 {
        let taken: Vec<u64> = self
            .pending_state
            .tables()
            .members()
            .iter()
            .map(|member| member.raft_id)
            .collect();
        loop {
            let id = self.random.next() >> 1;
            if id != 0 && !taken.contains(&id) {
                return id;
            }
        }
    }
}
