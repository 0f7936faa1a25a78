//! Simulates the streams between workers and managers: opens them, carries frames in both directions, and breaks them.
//!
//! Frames go "up" from the worker to the manager, and "down" the other way. Each end of a stream is closed separately.
//! The *agent* is the worker's process on a host. A stream is identified by the ID of the session that it carries.

use std::sync::Arc;

use shoal_manager_core::{CloseReason, Input, SessionId};
use shoal_proto::model::{AssignmentDiff, NodeId, Role};

use super::World;
use crate::event::{DaemonEvent, Event};
use crate::host::SwarmInfo;
use crate::limits::SESSION_TIMEOUT;
use crate::network::HostId;
use crate::scenario::Scenario;
use crate::stream::{Channel, Direction, Down, Stream, Up};

impl<S: Scenario> World<S> {
    /// Handles a worker's request to open a stream, which has arrived at a manager. The request is dropped during a
    /// partition, or if `generation` shows that it is from an earlier run of the worker's daemon. `attempt` identifies
    /// the request in the worker's search for the leader.
    pub(crate) fn on_stream_requested(&mut self, agent: HostId, generation: u64, attempt: u64, manager: HostId) {
        if !self.network.connects(agent, manager) || self.hosts[agent.0].generation != generation {
            return;
        }
        let return_delay = self.network.delay(&mut self.rng, manager, agent);
        let host_state = &self.hosts[manager.0];
        let running = if host_state.up {
            host_state.manager.as_ref()
        } else {
            None
        };
        let Some(process) = running else {
            return self.schedule_daemon_event(return_delay, agent, DaemonEvent::ConnectFailed { attempt });
        };
        if !process.is_leader() {
            let leader = process.leader_elsewhere();
            return self.schedule_daemon_event(return_delay, agent, DaemonEvent::Redirected { attempt, leader });
        }
        let session = SessionId(self.rng.bits());
        let now = self.queue.now();
        let stream = Stream {
            agent,
            node: self.hosts[agent.0].node,
            agent_generation: generation,
            manager,
            up: Channel::new(),
            down: Channel::new(),
            agent_open: true,
            manager_open: true,
            manager_last_received: now,
        };
        self.streams.insert(session, stream);
        let search = self.hosts[agent.0].agent.as_mut().map(|agent| &mut agent.leader_search);
        if let Some(search) = search.filter(|search| search.attempt == attempt) {
            search.opening = Some(session);
        }
        self.send_down(session, Down::Welcome);
        if let Some(process) = &mut self.hosts[manager.0].manager {
            let last_sent_swarm_info = None;
            process.streams.insert(session, last_sent_swarm_info);
            process.swarm_info_changed = true;
        }
        let from = &self.hosts[agent.0];
        let opened = Input::SessionOpened {
            node: from.node,
            session,
            description: Box::new(from.description.clone()),
            observed_address: from.ip(),
            data_path_address: None,
        };
        let node = from.node;
        let certificate_role = from.certificate;
        self.feed_manager(manager, opened);
        if let Some(role) = certificate_role {
            self.feed_manager(manager, Input::CertificateRole { node, role });
        }
        self.queue.schedule(SESSION_TIMEOUT, Event::KeepAlive { session });
    }

    /// Sends a frame to the manager.
    pub(crate) fn send_up(&mut self, session: SessionId, frame: Up) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        let delay = self.network.delay(&mut self.rng, stream.agent, stream.manager);
        let at = stream.up.send(self.queue.now() + delay, frame);
        self.queue.schedule_at(
            at,
            Event::Frames {
                session,
                direction: Direction::Up,
            },
        );
    }

    /// Sends a frame to the worker.
    pub(crate) fn send_down(&mut self, session: SessionId, frame: Down) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        let delay = self.network.delay(&mut self.rng, stream.manager, stream.agent);
        let at = stream.down.send(self.queue.now() + delay, frame);
        self.queue.schedule_at(
            at,
            Event::Frames {
                session,
                direction: Direction::Down,
            },
        );
    }

    /// Delivers the frames that have arrived in this direction. During a partition they stay queued.
    pub(crate) fn deliver_frames(&mut self, session: SessionId, direction: Direction) {
        loop {
            let now = self.queue.now();
            let Some(stream) = self.streams.get_mut(&session) else {
                return;
            };
            if !self.network.connects(stream.agent, stream.manager) {
                return;
            }
            match direction {
                Direction::Up => match stream.up.take(now) {
                    Some(frame) => self.deliver_up(session, frame),
                    None => break,
                },
                Direction::Down => match stream.down.take(now) {
                    Some(frame) => self.deliver_down(session, frame),
                    None => break,
                },
            }
        }
        self.remove_stream_if_closed(session);
    }

    /// Resumes the delivery of queued frames after a partition has healed.
    pub(crate) fn resume_streams(&mut self) {
        let has_queued_frames = |stream: &Stream| !stream.up.is_empty() || !stream.down.is_empty();
        let sessions: Vec<SessionId> = self
            .streams
            .iter()
            .filter(|(_, stream)| has_queued_frames(stream))
            .map(|(session, _)| *session)
            .collect();
        for session in sessions {
            for direction in [Direction::Up, Direction::Down] {
                let after = self.rng.millis(1..200);
                self.queue.schedule(after, Event::Frames { session, direction });
            }
        }
    }

    fn deliver_up(&mut self, session: SessionId, frame: Up) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        if !stream.manager_open {
            return;
        }
        let manager = stream.manager;
        let node = self.hosts[stream.agent.0].node;
        stream.manager_last_received = self.queue.now();
        self.trace.record(self.queue.now(), "up", session.0, || {
            format!("{manager:?} from {node}: {}", describe_up(&frame))
        });
        let input = match frame {
            Up::Heartbeat => {
                self.send_down(session, Down::HeartbeatReply);
                Input::Heartbeat { node, session }
            }
            Up::Renew(number) => Input::Renew { node, session, number },
            Up::Departure(departure) => Input::Departure {
                node,
                session,
                departure,
            },
            Up::Reports(reports) => Input::Reports { node, session, reports },
            Up::PathFaults(faults) => Input::PathFaults { node, session, faults },
            Up::Verified(verification) => Input::Verified {
                node,
                session,
                verification,
            },
            Up::Attachments(attachments) => Input::Attachments {
                node,
                session,
                requests: attachments,
            },
            Up::Images(report) => Input::Images { node, session, report },
            Up::DataJobs(reports) => Input::DataJobReports { node, session, reports },
            Up::Moves(reports) => Input::MoveReports { node, session, reports },
            #[cfg(test)]
            Up::Load(report) => Input::Load { node, session, report },
            Up::LocalVolumes(report) => Input::LocalVolumes { node, session, report },
            Up::Applied(revision, open_requests) => Input::Applied {
                node,
                session,
                revision,
                open_requests,
            },
            Up::Closed => {
                self.close_manager_end(session);
                Input::SessionClosed { node, session }
            }
        };
        self.feed_manager(manager, input);
    }

    fn deliver_down(&mut self, session: SessionId, frame: Down) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        let agent = stream.agent;
        if !stream.agent_open || stream.agent_generation != self.hosts[agent.0].generation {
            return;
        }
        if matches!(frame, Down::Closed { .. }) {
            stream.agent_open = false;
        }
        self.trace.record(self.queue.now(), "down", session.0, || {
            format!("{agent:?}: {}", describe_down(&frame))
        });
        self.on_agent_frame(agent, session, frame);
    }

    /// Simulates the manager's keepalive, which closes the stream if the worker's host no longer responds.
    pub(crate) fn keep_alive(&mut self, session: SessionId) {
        let Some(stream) = self.streams.get(&session) else {
            return;
        };
        if !stream.manager_open {
            return self.remove_stream_if_closed(session);
        }
        let agent = &self.hosts[stream.agent.0];
        let is_alive = agent.up && agent.generation == stream.agent_generation && stream.agent_open;
        if is_alive && self.network.connects(stream.agent, stream.manager) {
            self.queue.schedule(SESSION_TIMEOUT, Event::KeepAlive { session });
            return;
        }
        let manager = stream.manager;
        let node = agent.node;
        self.close_manager_end(session);
        self.send_down(
            session,
            Down::Closed {
                reason: None,
                leader: None,
            },
        );
        self.feed_manager(manager, Input::SessionClosed { node, session });
        self.remove_stream_if_closed(session);
    }

    /// Sends an assignment diff from the control plane to a worker.
    pub(crate) fn send_assignments(&mut self, host: HostId, node: NodeId, session: SessionId, diff: AssignmentDiff) {
        let open = self
            .streams
            .get(&session)
            .is_some_and(|stream| stream.manager_open && stream.manager == host);
        if open {
            self.send_down(session, Down::Assign(Box::new(diff)));
        } else {
            self.feed_manager(host, Input::SessionClosed { node, session });
        }
    }

    /// Sends a frame from the control plane to a worker, if their stream is open.
    pub(crate) fn send_if_open(&mut self, host: HostId, session: SessionId, frame: Down) {
        if self
            .streams
            .get(&session)
            .is_some_and(|stream| stream.manager_open && stream.manager == host)
        {
            self.send_down(session, frame);
        }
    }

    /// Closes a worker's stream at the request of the control plane.
    pub(crate) fn close_session(&mut self, host: HostId, session: SessionId, reason: CloseReason) {
        let leader = self.hosts[host.0]
            .manager
            .as_ref()
            .and_then(|process| process.leader_elsewhere());
        let leader = if reason == CloseReason::NotLeader { leader } else { None };
        if self.streams.get(&session).is_some_and(|stream| stream.manager_open) {
            self.close_manager_end(session);
            self.send_down(
                session,
                Down::Closed {
                    reason: Some(reason),
                    leader,
                },
            );
        }
    }

    /// Closes the worker's end of a stream.
    pub(crate) fn close_agent_end(&mut self, session: SessionId) {
        if let Some(stream) = self.streams.get_mut(&session).filter(|stream| stream.agent_open) {
            stream.agent_open = false;
            self.send_up(session, Up::Closed);
            self.remove_stream_if_closed(session);
        }
    }

    fn close_manager_end(&mut self, session: SessionId) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        stream.manager_open = false;
        if let Some(process) = &mut self.hosts[stream.manager.0].manager {
            process.streams.remove(&session);
        }
    }

    /// Closes the ends of the streams that a stopped manager had. With `agents_too`, the host's agent has stopped as
    /// well, and its ends are closed too. The peers are notified unless `silently` is set, as after a power loss.
    pub(crate) fn break_streams(&mut self, host: HostId, agents_too: bool, silently: bool) {
        let is_affected = |stream: &Stream| stream.manager == host || (agents_too && stream.agent == host);
        let sessions: Vec<SessionId> = self
            .streams
            .iter()
            .filter(|(_, stream)| is_affected(stream))
            .map(|(session, _)| *session)
            .collect();
        for session in sessions {
            let Some(stream) = self.streams.get_mut(&session) else {
                continue;
            };
            let closes_manager_end = stream.manager == host && stream.manager_open;
            let closes_agent_end = agents_too && stream.agent == host && stream.agent_open;
            if closes_manager_end {
                stream.manager_open = false;
            }
            if closes_agent_end {
                stream.agent_open = false;
            }
            if closes_manager_end && !silently {
                self.send_down(
                    session,
                    Down::Closed {
                        reason: None,
                        leader: None,
                    },
                );
            }
            if closes_agent_end && !silently {
                self.send_up(session, Up::Closed);
            }
            self.remove_stream_if_closed(session);
        }
    }

    /// Sends each worker the list of managers and its role, if they have changed.
    pub(crate) fn send_swarm_info(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let managers = process.addresses();
        if managers.is_empty() {
            return;
        }
        let mut to_send = Vec::new();
        for (session, last_sent) in &mut process.streams {
            let Some(stream) = self.streams.get(session) else {
                continue;
            };
            let node = stream.node;
            let role = process.plane.tables().certificate_role(node).unwrap_or(Role::Worker);
            let swarm_info = SwarmInfo {
                managers: managers.clone(),
                role,
            };
            if last_sent.as_ref() != Some(&swarm_info) {
                *last_sent = Some(swarm_info.clone());
                to_send.push((*session, swarm_info));
            }
        }
        for (session, swarm_info) in to_send {
            self.send_down(session, Down::SwarmInfo(swarm_info));
        }
    }

    pub(crate) fn remove_stream_if_closed(&mut self, session: SessionId) {
        if self.streams.get(&session).is_some_and(Stream::is_over) {
            self.streams.remove(&session);
        }
    }
}

fn describe_up(frame: &Up) -> String {
    match frame {
        Up::Heartbeat => "heartbeat".to_owned(),
        Up::Renew(number) => format!("renew {number}"),
        Up::Departure(departure) => format!("announces {departure:?}"),
        Up::Reports(reports) => {
            let descriptions = reports
                .iter()
                .map(|report| format!("{} {:?}", report.task, report.status.state));
            format!("reports {}", descriptions.collect::<Vec<_>>().join(", "))
        }
        Up::PathFaults(faults) => format!("{} unreachable", faults.unreachable.len()),
        Up::Verified(verification) => format!("verified {}", verification.number),
        Up::Attachments(attachments) => format!("{} attachments", attachments.len()),
        Up::Images(report) => format!("{report:?}"),
        #[cfg(test)]
        Up::Load(_) => "load".to_owned(),
        Up::LocalVolumes(report) => format!("{} volumes", report.volumes.len()),
        Up::DataJobs(reports) => format!("{} data jobs", reports.len()),
        Up::Moves(reports) => format!("{} moves", reports.len()),
        Up::Applied(revision, open) => format!("applied {} with open requests to {open:?}", revision.0),
        Up::Closed => "closed".to_owned(),
    }
}

fn describe_down(frame: &Down) -> String {
    match frame {
        Down::Welcome => "welcome".to_owned(),
        Down::Assign(diff) => {
            let desired_state = |task: &Option<Arc<shoal_proto::model::TaskAssignment>>| {
                task.as_ref()
                    .map_or("removed".to_owned(), |assigned| format!("{:?}", assigned.task.desired))
            };
            let descriptions = diff
                .tasks
                .iter()
                .map(|(id, task)| format!("{id} {}", desired_state(task)));
            format!(
                "assign {}->{}: {}",
                diff.base.0,
                diff.result.0,
                descriptions.collect::<Vec<_>>().join(", ")
            )
        }
        Down::SwarmInfo(swarm_info) => format!("swarm info {:?} {}", swarm_info.role, swarm_info.managers.join(" ")),
        Down::ImagePlan(plan) => format!("{plan:?}"),
        Down::HeartbeatReply => "heartbeat reply".to_owned(),
        Down::Renewed(number) => format!("renewed {number}"),
        Down::Closed { reason, leader } => format!("closed {reason:?} {leader:?}"),
    }
}
