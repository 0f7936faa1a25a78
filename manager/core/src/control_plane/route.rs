//! Routes each input to the component that handles it.

use shoal_proto::model::{ControlError, ControlErrorKind, NodeId};

use super::ControlPlane;
use crate::leader::Hello;
use crate::{CloseReason, Input, Output, RequestId, SessionId};

impl ControlPlane {
    pub(super) fn route_input(&mut self, input: Input) {
        if self.halted.is_some() {
            // A halted manager has no leader state, so this rejects requests, closes sessions and drops all other
            // inputs.
            return match request_id(&input) {
                Some(id) => self.reject_without_leader(id),
                None => self.route_session_input(input),
            };
        }
        match input {
            Input::Tick => {
                self.raft.tick();
                if let Some(leader_state) = &mut self.leader {
                    leader_state.tick();
                }
            }
            Input::WallClock { at } => {
                self.clock_ahead = at.0.saturating_sub(self.now.0);
                if let Some(leader_state) = &mut self.leader {
                    leader_state.wall_clock_set(self.clock_ahead);
                }
            }
            Input::RaftMessage { message, snapshot } => match self.raft.step(&message, snapshot) {
                Some(Ok(from)) => {
                    self.last_contact.insert(from, self.now);
                }
                Some(Err(error)) => self.halt(&error),
                None => {}
            },
            Input::Persisted { number } => self.raft.persisted(number),
            Input::SnapshotSaved { index, bytes } => self.snapshot_saved(index, bytes),
            Input::PeerUnreachable { raft_id } => {
                // Mark it unreachable at once, so that no other member is removed on the assumption that this one is
                // up.
                self.last_contact.remove(&raft_id);
                self.raft.unreachable(raft_id);
            }
            Input::SnapshotSent { raft_id, outcome } => self.raft.snapshot_sent(raft_id, outcome),
            Input::Bootstrap { id, swarm } => self.bootstrap(id, *swarm),
            Input::TransferLeadership => self.transfer(),
            Input::CertificateRole { node, role } => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.certificate_role(node, role);
                }
            }
            Input::DriverAnswered { id, answer } => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.on_driver_response(id, answer, &self.tables, self.config.node);
                }
            }
            Input::FloatingCommandEnded { started, result } => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.on_floating_command_end(started, result);
                }
            }
            Input::PublishingEnded { started, result } => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.on_publishing_end(started, result);
                }
            }
            Input::DomainsLookedUp(answers) => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.on_domains(answers);
                }
            }
            Input::MemberAddress(member) => {
                if let Some(leader_state) = &mut self.leader {
                    leader_state.member_address(member);
                }
            }
            input @ (Input::Request { .. }
            | Input::ClientRequest { .. }
            | Input::AdmitNode { .. }
            | Input::JoinMember { .. }
            | Input::LeaveMember { .. }) => self.route_request(input),
            input => self.route_session_input(input),
        }
        if let Some(leader_state) = &mut self.leader {
            leader_state.prepare_if_large();
        }
    }

    /// Passes a request to the leader. On any other manager, this rejects the request.
    fn route_request(&mut self, input: Input) {
        let members = self.members();
        let Some(leader_state) = &mut self.leader else {
            if let Some(id) = request_id(&input) {
                self.reject_without_leader(id);
            }
            return;
        };
        let output = match input {
            Input::Request { id, request } => leader_state.request(id, request, None, &self.tables, &members),
            Input::ClientRequest { id, request, actor } => {
                leader_state.request(id, request, Some(actor), &self.tables, &members)
            }
            Input::AdmitNode {
                id,
                node,
                role,
                availability,
            } => {
                leader_state.admit_node(id, node, role, availability, &self.tables);
                None
            }
            Input::JoinMember {
                id,
                node,
                address,
                format_version,
            } => leader_state.join(id, node, address, format_version),
            Input::LeaveMember { id, node } => leader_state.leave(id, node),
            _ => None,
        };
        self.outputs.extend(output);
    }

    /// Passes an input from a worker's session to the leader. On any other manager, this closes the session.
    fn route_session_input(&mut self, input: Input) {
        let Some(leader_state) = &mut self.leader else {
            let Some((node, session)) = session_of(&input) else {
                return;
            };
            if !matches!(input, Input::SessionClosed { .. }) {
                self.outputs.push(Output::CloseSession {
                    node,
                    session,
                    reason: CloseReason::NotLeader,
                });
            }
            return;
        };
        let output = match input {
            Input::SessionOpened {
                node,
                session,
                description,
                observed_address,
                data_path_address,
            } => leader_state.session_opened(Hello {
                node,
                session,
                description,
                observed_address,
                data_path_address,
            }),
            Input::Heartbeat { node, session } => leader_state.heartbeat(node, session),
            Input::Departure {
                node,
                session,
                departure,
            } => leader_state.departure(node, session, departure),
            Input::Renew { node, session, number } => leader_state.renew(node, session, number),
            Input::Reports { node, session, reports } => leader_state.reports(node, session, reports),
            Input::Applied {
                node,
                session,
                revision,
                open_requests,
            } => leader_state.applied(node, session, revision, open_requests),
            Input::PathFaults { node, session, faults } => leader_state.path_faults(node, session, faults),
            Input::Shortage {
                node,
                session,
                shortage,
            } => leader_state.shortage(node, session, shortage),
            Input::VolumesReleased { node, session, volumes } => leader_state.volumes_released(node, session, volumes),
            Input::DataJobReports { node, session, reports } => leader_state.data_job_reports(node, session, reports),
            Input::MoveReports { node, session, reports } => leader_state.move_reports(node, session, reports),
            Input::Clock {
                node,
                session,
                ahead_ms,
            } => leader_state.clock(node, session, ahead_ms),
            Input::Attachments {
                node,
                session,
                requests,
            } => leader_state.set_attachments(node, session, requests),
            Input::Verified {
                node,
                session,
                verification,
            } => leader_state.verified(node, session, verification),
            Input::Images { node, session, report } => leader_state.images(node, session, report),
            Input::Load { node, session, report } => leader_state.load(node, session, report),
            Input::Health { node, session, report } => leader_state.health(node, session, *report),
            Input::LocalVolumes { node, session, report } => leader_state.local_volumes(node, session, report),
            Input::SessionClosed { node, session } => {
                leader_state.session_closed(node, session);
                None
            }
            _ => None,
        };
        self.outputs.extend(output);
    }

    fn transfer(&mut self) {
        let Some(target) = self.members().transfer_target() else {
            return;
        };
        let Some(leader_state) = &mut self.leader else { return };
        // Raft refuses proposals during a transfer, and this node's own departure may be among the pending writes.
        if leader_state.propose(&mut self.raft).is_err() {
            self.step_down();
            return;
        }
        self.raft.transfer_to(target);
    }

    fn reject_without_leader(&mut self, id: RequestId) {
        let outcome = Err(match self.halted() {
            Some(reason) => ControlError::new(ControlErrorKind::Unavailable, reason),
            None => ControlError::no_leader(),
        });
        self.outputs.push(Output::Reply {
            id,
            outcome,
            index: self.tables.index(),
        });
    }
}

fn request_id(input: &Input) -> Option<RequestId> {
    match input {
        Input::Request { id, .. }
        | Input::ClientRequest { id, .. }
        | Input::AdmitNode { id, .. }
        | Input::JoinMember { id, .. }
        | Input::LeaveMember { id, .. } => Some(*id),
        _ => None,
    }
}

fn session_of(input: &Input) -> Option<(NodeId, SessionId)> {
    match input {
        Input::SessionOpened { node, session, .. }
        | Input::Heartbeat { node, session }
        | Input::Departure { node, session, .. }
        | Input::Renew { node, session, .. }
        | Input::Reports { node, session, .. }
        | Input::Applied { node, session, .. }
        | Input::PathFaults { node, session, .. }
        | Input::Shortage { node, session, .. }
        | Input::VolumesReleased { node, session, .. }
        | Input::MoveReports { node, session, .. }
        | Input::DataJobReports { node, session, .. }
        | Input::Clock { node, session, .. }
        | Input::Attachments { node, session, .. }
        | Input::Verified { node, session, .. }
        | Input::Images { node, session, .. }
        | Input::LocalVolumes { node, session, .. }
        | Input::Load { node, session, .. }
        | Input::Health { node, session, .. }
        | Input::SessionClosed { node, session } => Some((*node, *session)),
        _ => None,
    }
}
