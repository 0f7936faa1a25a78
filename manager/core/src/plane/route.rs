//! Where each input goes.

use shoal_proto::model::{ControlError, ControlErrorKind, NodeId};

use super::ControlPlane;
use crate::leader::Hello;
use crate::{CloseReason, Input, Output, RequestId, SessionId};

impl ControlPlane {
    pub(super) fn take(&mut self, input: Input) {
        if self.halted.is_some() {
            return match request_id(&input) {
                Some(id) => self.refuse(id),
                None => self.take_session(input),
            };
        }
        match input {
            Input::Tick => {
                self.replica.tick();
                if let Some(reign) = &mut self.reign {
                    reign.tick();
                }
            }
            Input::WallClock { at } => {
                self.clock_ahead = at.0.saturating_sub(self.now.0);
                if let Some(reign) = &mut self.reign {
                    reign.wall_clock_set(self.clock_ahead);
                }
            }
            Input::RaftMessage { message, snapshot } => match self.replica.step(&message, snapshot) {
                Some(Ok(from)) => {
                    self.heard.insert(from, self.now);
                }
                Some(Err(error)) => self.halt(&error),
                None => {}
            },
            Input::Persisted { number } => self.replica.persisted(number),
            Input::SnapshotSaved { index, bytes } => self.snapshot_saved(index, bytes),
            Input::PeerUnreachable { raft_id } => {
                // Known at once, so that no other member is let go meanwhile.
                self.heard.remove(&raft_id);
                self.replica.unreachable(raft_id);
            }
            Input::SnapshotSent { raft_id, outcome } => self.replica.snapshot_sent(raft_id, outcome),
            Input::Bootstrap { id, swarm } => self.bootstrap(id, *swarm),
            Input::TransferLeadership => self.transfer(),
            Input::CertificateRole { node, role } => {
                if let Some(reign) = &mut self.reign {
                    reign.certificate_role(node, role);
                }
            }
            Input::DriverAnswered { id, answer } => {
                if let Some(reign) = &mut self.reign {
                    reign.driver_answered((id, answer), &self.tables, self.config.node);
                }
            }
            Input::MemberAddress(member) => {
                if let Some(reign) = &mut self.reign {
                    reign.member_address(member);
                }
            }
            input @ (Input::Request { .. }
            | Input::AdmitNode { .. }
            | Input::JoinMember { .. }
            | Input::LeaveMember { .. }) => self.take_request(input),
            input => self.take_session(input),
        }
        if let Some(reign) = &mut self.reign {
            reign.close_if_large();
        }
    }

    fn take_request(&mut self, input: Input) {
        let members = self.members();
        let Some(reign) = &mut self.reign else {
            if let Some(id) = request_id(&input) {
                self.refuse(id);
            }
            return;
        };
        let output = match input {
            Input::Request { id, request } => reign.request((id, request), &self.tables, &members),
            Input::AdmitNode { id, node, role, availability } => {
                reign.admit_node(id, (node, role, availability), &self.tables);
                None
            }
            Input::JoinMember { id, node, address, format_version } => reign.join(id, node, address, format_version),
            Input::LeaveMember { id, node } => reign.leave(id, node),
            _ => None,
        };
        self.outputs.extend(output);
    }

    fn take_session(&mut self, input: Input) {
        let Some(reign) = &mut self.reign else {
            let Some((node, session)) = session_of(&input) else { return };
            if !matches!(input, Input::SessionClosed { .. }) {
                self.outputs.push(Output::CloseSession { node, session, reason: CloseReason::NotLeader });
            }
            return;
        };
        let output = match input {
            Input::SessionOpened { node, session, description, observed_address, data_path_address } => {
                reign.session_opened(Hello { node, session, description, observed_address, data_path_address })
            }
            Input::Heartbeat { node, session } => reign.heartbeat(node, session),
            Input::Renew { node, session, number } => reign.renew(node, session, number),
            Input::Reports { node, session, reports } => reign.reports(node, session, reports),
            Input::Applied { node, session, revision } => reign.applied(node, session, revision),
            Input::PathFaults { node, session, faults } => reign.path_faults(node, session, faults),
            Input::Shortage { node, session, shortage } => reign.shortage(node, session, shortage),
            Input::VolumesReleased { node, session, volumes } => reign.volumes_released(node, session, volumes),
            Input::Clock { node, session, ahead_ms } => reign.clock(node, session, ahead_ms),
            Input::Guests { node, session, wishes } => reign.guests(node, session, wishes),
            Input::Verified { node, session, verification } => reign.verified(node, session, verification),
            Input::SessionClosed { node, session } => {
                reign.session_closed(node, session);
                None
            }
            _ => None,
        };
        self.outputs.extend(output);
    }

    fn transfer(&mut self) {
        if self.reign.is_some()
            && let Some(successor) = self.members().successor()
        {
            self.replica.transfer_to(successor);
        }
    }

    fn refuse(&mut self, id: RequestId) {
        let text = "The swarm does not have a leader. It's possible that too few managers are online. Make sure more \
                    than half of the managers are online.";
        let outcome = Err(ControlError::new(ControlErrorKind::Unavailable, self.halted().unwrap_or(text)));
        self.outputs.push(Output::Reply { id, outcome, index: self.tables.index() });
    }
}

fn request_id(input: &Input) -> Option<RequestId> {
    match input {
        Input::Request { id, .. }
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
        | Input::Renew { node, session, .. }
        | Input::Reports { node, session, .. }
        | Input::Applied { node, session, .. }
        | Input::PathFaults { node, session, .. }
        | Input::Shortage { node, session, .. }
        | Input::VolumesReleased { node, session, .. }
        | Input::Clock { node, session, .. }
        | Input::Guests { node, session, .. }
        | Input::Verified { node, session, .. }
        | Input::SessionClosed { node, session } => Some((*node, *session)),
        _ => None,
    }
}
