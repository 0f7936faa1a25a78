//! Runs the worker processes: startup, finding the leader, the session with it, and persisting worker state.
//!
//! The *agent* is the worker's process on a host. Scheduled events cannot be cancelled, so a connection's events carry
//! its `attempt` number or its session ID, and are ignored once that is no longer the current one.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_manager_core::{CloseReason, SessionId};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Departure, PathFaults, Timestamp};
use shoal_worker_core::{Action, Input};

use super::World;
use crate::event::{DaemonEvent, Event};
use crate::host::{AgentProcess, LiveSession, host_at, jitter};
use crate::limits::{AGENT_QUEUE, HEARTBEAT, REGISTER_TIMEOUT, SESSION_TIMEOUT};
use crate::network::HostId;
use crate::scenario::Scenario;
use crate::stream::{Down, Up};

impl<S: Scenario> World<S> {
    /// Starts a worker process from the state on its disk and in its kernel.
    pub(crate) fn start_agent(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        // Whatever a starting worker finds on its disk counts as synced from now on.
        host_state.kernel.saved = host_state.kernel.written.clone();
        host_state.agent = Some(AgentProcess::new(host_state.node, host_state.kernel.written.clone()));
        let delay = self.rng.millis(1..50);
        self.schedule_daemon_event(delay, host, DaemonEvent::Adopt);
    }

    /// Tells a worker that has just started what exists on its host, and then begins its search for the leader.
    pub(crate) fn adopt_existing(&mut self, host: HostId) {
        let (networks, containers) = self.hosts[host.0].kernel.adopt();
        for found in &containers {
            self.schedule_health_check(host, found.task);
        }
        self.feed_attachments(host);
        self.feed_move_records(host);
        self.feed_images(host);
        self.feed_agent(host, Input::NetworksFound(networks));
        self.feed_agent(host, Input::Adopted(containers));
        self.schedule_daemon_event(Duration::from_millis(1), host, DaemonEvent::Connect { attempt: 0 });
    }

    /// Sends a worker the current network attachments of its standalone containers.
    pub(crate) fn feed_attachments(&mut self, host: HostId) {
        let attachments = self.hosts[host.0].kernel.attachments.clone();
        self.feed_agent(host, Input::AttachmentRequests(attachments));
    }

    /// Passes an input to a worker's core and starts the resulting actions.
    pub(crate) fn feed_agent(&mut self, host: HostId, input: Input) {
        let host_state = &mut self.hosts[host.0];
        let now = host_state.clock(self.queue.now());
        let Some(agent) = &mut host_state.agent else { return };
        if agent.operations.len() > AGENT_QUEUE {
            let text = format!("{host:?}: {} operations", agent.operations.len());
            self.scenario.violate("a worker's queues are bounded", text);
        }
        let actions = agent.core.handle(now, input);
        self.scenario.on_agent_actions(&agent.core, &actions);
        // The write queue separates the state to be stored from the actions that need not wait for it to be synced.
        let (state_update, ready_actions) = agent.write_queue.submit(actions);
        host_state.kernel.written.apply(&state_update);
        self.begin_actions(host, ready_actions);
        self.begin_save(host);
    }

    fn begin_save(&mut self, host: HostId) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if let Some(record) = agent.write_queue.begin() {
            agent.saving = Some(record);
            let latency = self.fault_rates.sync_latency(host, &mut self.rng);
            self.schedule_daemon_event(latency, host, DaemonEvent::Saved);
        }
    }

    /// Completes the sync of the worker's state, and sends the reports that were waiting for it.
    pub(crate) fn on_saved(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        let Some(agent) = &mut host_state.agent else { return };
        if let Some(record) = agent.saving.take() {
            host_state.kernel.saved.apply(&record);
        }
        let reports = agent.write_queue.saved();
        self.begin_actions(host, reports);
        self.begin_save(host);
    }

    fn begin_actions(&mut self, host: HostId, actions: Vec<Action>) {
        for action in actions {
            if !matches!(action, Action::ArmTimer { .. }) {
                self.trace.record(self.queue.now(), "action", host.0 as u64, || {
                    format!("{host:?} {action}")
                });
            }
            match action {
                Action::Report { sequence, reports } => {
                    self.check_running_tasks_healthy(host, &reports);
                    self.check_running_tasks_listen(host, &reports);
                    self.report_volumes(host);
                    let session = self.hosts[host.0]
                        .agent
                        .as_mut()
                        .and_then(|agent| agent.session.as_mut());
                    if let Some(live) = session {
                        live.last_report = Some(sequence);
                        let id = live.id;
                        self.send_up(id, Up::Reports(reports));
                    }
                }
                Action::ReportPathFaults(faults) => self.send_to_leader(host, Up::PathFaults(faults)),
                Action::ReportVerification(verification) => self.send_to_leader(host, Up::Verified(verification)),
                Action::ReportAttachments(attachments) => self.send_to_leader(host, Up::Attachments(attachments)),
                Action::Applied { revision } => self.report_applied(host, Some(revision)),
                Action::RenewLease { number } => self.request_lease(host, number),
                Action::ReportImages(report) => self.send_to_leader(host, Up::Images(report)),
                Action::GrantImages(grants) => self.grant_images(host, grants),
                Action::ReportMoves(reports) => self.report_moves(host, reports),
                Action::ReportDataJobs(reports) => {
                    self.report_volumes(host);
                    self.send_to_leader(host, Up::DataJobs(reports));
                }
                Action::BeginDataJob(assignment) => self.begin_data_job(host, assignment),
                Action::CancelDataJob(id) => self.hosts[host.0].cancel_data_job(id),
                Action::AnnounceShutdown => self.announce(host, Departure::Shutdown),
                Action::HoldLease { until } => self.hold_lease(host, until),
                Action::SetFloating { .. } | Action::SkipRetention(_) => {}
                Action::Resync => self.end_session(host, None),
                Action::ArmTimer { at } => self.arm_agent_timer(host, at),
                action => self.begin_operation(host, action),
            }
        }
    }

    /// Sets the worker's timer to `at` by the host's clock. The event of an earlier timer is ignored when it fires.
    fn arm_agent_timer(&mut self, host: HostId, at: Timestamp) {
        let host_state = &mut self.hosts[host.0];
        if let Some(agent) = &mut host_state.agent {
            agent.timer = Some(at);
        }
        let due = host_state.world_time(at);
        let event = Event::Daemon {
            host,
            generation: host_state.generation,
            event: DaemonEvent::Timer { at },
        };
        self.queue.schedule_at(due, event);
    }

    fn request_lease(&mut self, host: HostId, number: u64) {
        let now = self.hosts[host.0].clock(self.queue.now());
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        agent.lease_requests.insert(number, now);
        self.send_to_leader(host, Up::Renew(number));
    }

    pub(crate) fn on_agent_timer(&mut self, host: HostId, at: Timestamp) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if agent.timer == Some(at) {
            agent.timer = None;
            self.feed_agent(host, Input::Tick);
        }
    }

    /// Tells the leader that the node is about to go away, if it has a session.
    pub(crate) fn announce(&mut self, host: HostId, departure: Departure) {
        self.send_to_leader(host, Up::Departure(departure));
    }

    /// Sends a frame if the worker has a session.
    pub(super) fn send_to_leader(&mut self, host: HostId, frame: Up) {
        if let Some(id) = self.session_of(host) {
            self.send_up(id, frame);
        }
    }

    pub(crate) fn session_of(&self, host: HostId) -> Option<SessionId> {
        self.hosts[host.0]
            .agent
            .as_ref()?
            .session
            .as_ref()
            .map(|session| session.id)
    }

    /// Tries to open a stream to the next manager.
    pub(crate) fn connect_to_manager(&mut self, host: HostId, attempt: u64) {
        let host_state = &mut self.hosts[host.0];
        let Some(agent) = &mut host_state.agent else { return };
        if agent.leader_search.attempt != attempt || agent.session.is_some() {
            return;
        }
        agent.leader_search.attempt += 1;
        let attempt = agent.leader_search.attempt;
        let address = agent.leader_search.next(&host_state.managers);
        let generation = host_state.generation;
        // This is the attempt's timeout. It has no effect if a session is open by then.
        self.schedule_daemon_event(REGISTER_TIMEOUT, host, DaemonEvent::ConnectFailed { attempt });
        let Some(manager) = address.as_deref().and_then(host_at) else {
            return;
        };
        if self.network.connects(host, manager) {
            let after = self.network.delay(&mut self.rng, host, manager);
            self.queue.schedule(
                after,
                Event::Opening {
                    agent: host,
                    generation,
                    attempt,
                    manager,
                },
            );
        }
    }

    pub(crate) fn on_connect_failed(&mut self, host: HostId, attempt: u64) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if agent.leader_search.attempt != attempt || agent.session.is_some() {
            return;
        }
        agent.leader_search.redirects = 0;
        let opening = agent.leader_search.opening.take();
        self.reconnect_after_backoff(host);
        if let Some(session) = opening {
            self.close_agent_end(session);
        }
    }

    pub(crate) fn on_redirected(&mut self, host: HostId, attempt: u64, leader: Option<String>) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if agent.leader_search.attempt != attempt || agent.session.is_some() {
            return;
        }
        self.follow_redirect(host, leader);
    }

    /// Connects to `leader` at once. If no leader was named or the redirect limit is reached, tries the next manager
    /// after a backoff.
    fn follow_redirect(&mut self, host: HostId, leader: Option<String>) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let attempt = agent.leader_search.attempt;
        if agent.leader_search.redirect(leader) {
            self.schedule_daemon_event(Duration::from_micros(10), host, DaemonEvent::Connect { attempt });
        } else {
            self.reconnect_after_backoff(host);
        }
    }

    fn reconnect_after_backoff(&mut self, host: HostId) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let pause = jitter(agent.leader_search.pauses.advance(), &mut self.rng);
        let attempt = agent.leader_search.attempt;
        self.schedule_daemon_event(pause, host, DaemonEvent::Connect { attempt });
    }

    /// Handles a frame that has arrived at a worker.
    pub(crate) fn on_agent_frame(&mut self, host: HostId, session: SessionId, frame: Down) {
        let now = self.queue.now();
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        if agent.leader_search.opening == Some(session) {
            return self.on_first_frame(host, session, frame);
        }
        let Some(live) = agent.session.as_mut().filter(|live| live.id == session) else {
            // The frame answers a connection attempt that was abandoned.
            return self.close_agent_end(session);
        };
        live.last_received = now;
        match frame {
            Down::Welcome => self
                .scenario
                .violate("a stream gets only one welcome frame", format!("{host:?}")),
            Down::Assign(diff) => self.feed_agent(host, Input::Assignments(*diff)),
            Down::SwarmInfo(swarm_info) => self.on_swarm_info(host, swarm_info),
            Down::Renewed(number) => {
                let requested_at = agent.lease_requests.remove(&number).unwrap_or_default();
                agent.lease_start = agent.lease_start.max(requested_at);
                self.feed_agent(host, Input::LeaseRenewed { number });
            }
            Down::ImagePlan(plan) => self.feed_agent(host, Input::ImagePlan(plan)),
            Down::HeartbeatReply => {
                // The reply acknowledges the last report that was sent before its heartbeat, if there was one.
                if let Some(sequence) = live.heartbeats.pop_front().flatten() {
                    self.feed_agent(host, Input::ReportsAcknowledged { sequence });
                }
            }
            Down::Closed { reason, leader } => {
                if reason == Some(CloseReason::UnknownSession) {
                    self.fault_rates.stats.unknown_sessions += 1;
                }
                self.end_session(host, leader);
            }
        }
    }

    fn on_first_frame(&mut self, host: HostId, session: SessionId, frame: Down) {
        let now = self.queue.now();
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        agent.leader_search.opening = None;
        match frame {
            Down::Welcome => {
                agent.leader_search.on_welcome();
                agent.session = Some(LiveSession::new(session, now));
                self.report_volumes(host);
                self.fault_rates.stats.sessions += 1;
                self.feed_agent(host, Input::SessionUp);
                self.feed_agent(host, Input::LeaderVersion(FormatVersion::CURRENT));
                self.schedule_daemon_event(HEARTBEAT, host, DaemonEvent::Heartbeat { session });
                self.schedule_daemon_event(SESSION_TIMEOUT, host, DaemonEvent::SessionTimeout { session });
            }
            Down::Closed { leader, .. } => self.follow_redirect(host, leader),
            _ => self
                .scenario
                .violate("the first frame is a welcome", format!("{host:?}")),
        }
    }

    /// Ends a worker's session, because the stream was closed or because the worker closes it, and reconnects.
    pub(crate) fn end_session(&mut self, host: HostId, leader: Option<String>) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let Some(live) = agent.session.take() else { return };
        self.close_agent_end(live.id);
        self.feed_agent(host, Input::SessionDown);
        self.follow_redirect(host, leader);
    }

    pub(crate) fn send_heartbeat(&mut self, host: HostId, session: SessionId) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let Some(live) = agent.session.as_mut().filter(|live| live.id == session) else {
            return;
        };
        live.heartbeats.push_back(live.last_report);
        self.send_up(session, Up::Heartbeat);
        self.report_volumes(host);
        self.report_applied(host, None);
        self.probe_peers(host);
        S::on_agent_heartbeat(self, host);
        self.schedule_daemon_event(HEARTBEAT, host, DaemonEvent::Heartbeat { session });
    }

    /// Reports to a worker which hosts fail to answer its probes. During fault injection, reachable hosts occasionally
    /// answer too late.
    fn probe_peers(&mut self, host: HostId) {
        let replies_are_late = self.scenario.is_chaos() && self.rng.chance(20);
        let mut unreachable = BTreeSet::new();
        let mut daemon_away = BTreeSet::new();
        for other in self.hosts.iter().filter(|other| other.id != host) {
            let daemon_answers = other.agent.is_some() && other.suspended_until <= self.queue.now();
            let host_answers = daemon_answers || other.kernel.answers_probes();
            if replies_are_late || !self.network.connects(host, other.id) || !host_answers {
                unreachable.insert(other.node);
            } else if !daemon_answers {
                daemon_away.insert(other.node);
            }
        }
        // Late replies also make every path seem to have a low MTU. That affects only the reported status.
        let low_mtu = if replies_are_late {
            self.hosts.iter().map(|other| other.node).collect()
        } else {
            BTreeSet::new()
        };
        self.feed_agent(
            host,
            Input::PathFaults(PathFaults {
                unreachable,
                daemon_away,
                low_mtu,
                ..PathFaults::default()
            }),
        );
    }

    pub(crate) fn check_session_timeout(&mut self, host: HostId, session: SessionId) {
        let now = self.queue.now();
        let host_state = &self.hosts[host.0];
        let live = host_state.agent.as_ref().and_then(|agent| agent.session.as_ref());
        let Some(live) = live.filter(|live| live.id == session) else {
            return;
        };
        let limit = live.last_received + SESSION_TIMEOUT;
        if now >= limit {
            return self.end_session(host, None);
        }
        let generation = host_state.generation;
        self.queue.schedule_at(
            limit,
            Event::Daemon {
                host,
                generation,
                event: DaemonEvent::SessionTimeout { session },
            },
        );
    }
}
