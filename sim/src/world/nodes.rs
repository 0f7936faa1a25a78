//! A node's membership in the swarm (bootstrap, admission, promotion and demotion), and the crashes and restarts of its
//! daemon.

use std::time::Duration;

use shoal_manager_core::{Answer, Input, NewSwarm, RequestId};
use shoal_proto::model::{Availability, ClusterId, ControlErrorKind, Id, JoinTokens, Role, RootCa, Sensitive};

use super::World;
use crate::event::{DaemonEvent, Event, Outcome, Reply, RequestBody};
use crate::host::{PendingRequest, Requester, SwarmInfo, host_at};
use crate::limits::NODE_RETRY;
use crate::network::HostId;
use crate::scenario::Scenario;

impl<S: Scenario> World<S> {
    /// Bootstraps the swarm on the first host and schedules the other hosts' admission requests.
    pub(crate) fn bootstrap_swarm(&mut self) {
        let first = HostId(0);
        let swarm = self.new_swarm();
        // A random Raft ID of 63 bits. It is odd, so that it is never 0, which Raft reserves.
        self.hosts[first.0].raft_id = Some(self.rng.bits() >> 1 | 1);
        self.start_manager(first);
        let now = self.queue.now();
        // Register the bootstrap as the node's pending request, so that its answer reaches `on_node_response`.
        if let Some(process) = &mut self.hosts[first.0].manager {
            let requester = Requester::Node {
                host: first,
                attempt: 0,
            };
            process.requests = 1;
            process.pending.insert(
                RequestId(0),
                PendingRequest {
                    requester,
                    via: None,
                    since: now,
                },
            );
        }
        self.feed_manager(
            first,
            Input::Bootstrap {
                id: RequestId(0),
                swarm: Box::new(swarm),
            },
        );
        for host in 1..self.hosts.len() {
            let later = Duration::from_millis(1_000) + self.rng.millis(0..1_500);
            self.hosts[host].managers = vec![self.hosts[0].address()];
            self.schedule_daemon_event(later, HostId(host), DaemonEvent::Node);
        }
    }

    fn new_swarm(&mut self) -> NewSwarm {
        let first = &self.hosts[0];
        let spec = S::settings(&mut self.rng);
        let secret = |text: &str| Sensitive(text.to_owned());
        NewSwarm {
            cluster: ClusterId::from_random(self.rng.wide_bits()),
            spec,
            root_ca: RootCa {
                certificate_pem: "certificate".to_owned(),
                key_pem: secret("key"),
                ..RootCa::default()
            },
            join_tokens: JoinTokens {
                worker: secret("worker"),
                manager: secret("manager"),
            },
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            description: first.description.clone(),
            availability: Availability::Active,
            manager_address: first.address(),
            data_path_address: first.ip().to_string(),
        }
    }

    /// Sends the request for whatever the node still needs: admission, a certificate for its new role, or Raft
    /// membership.
    pub(crate) fn reconcile_node(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        let role = if host.0 < self.initial_managers {
            Role::Manager
        } else {
            Role::Worker
        };
        let body = match host_state.certificate {
            None => RequestBody::Admit {
                node: host_state.node,
                role,
                availability: Availability::Active,
            },
            Some(certificate) if host_state.desired_role.is_some_and(|wanted| wanted != certificate) => {
                RequestBody::Renew { node: host_state.node }
            }
            Some(Role::Manager) if host_state.raft_id.is_none() => RequestBody::Join {
                node: host_state.node,
                address: host_state.address(),
            },
            Some(_) => return,
        };
        host_state.attempt += 1;
        let requester = Requester::Node {
            host,
            attempt: host_state.attempt,
        };
        let managers: Vec<HostId> = host_state
            .managers
            .iter()
            .filter_map(|address| host_at(address))
            .collect();
        if let Some(to) = self.rng.one_of(&managers).copied() {
            self.submit_request(requester, to, body);
        }
        let pause = NODE_RETRY + self.rng.millis(0..200);
        self.schedule_daemon_event(pause, host, DaemonEvent::Node);
    }

    /// Handles the node's desired role and the list of managers, as sent by the leader.
    pub(crate) fn on_swarm_info(&mut self, host: HostId, swarm_info: SwarmInfo) {
        let host_state = &mut self.hosts[host.0];
        host_state.managers = swarm_info.managers;
        let changed = host_state.desired_role != Some(swarm_info.role);
        host_state.desired_role = Some(swarm_info.role);
        if changed {
            self.schedule_daemon_event(Duration::from_millis(1), host, DaemonEvent::Node);
        }
    }

    /// Handles the response to the bootstrap, or to a request from [`Self::reconcile_node`].
    pub(crate) fn on_node_response(&mut self, host: HostId, outcome: Outcome) {
        let held_role = self.hosts[host.0].certificate;
        let answer = match outcome {
            Ok(Reply::Certificate(role)) => {
                self.hosts[host.0].certificate = Some(role);
                if role == Role::Worker && self.hosts[host.0].manager.is_some() {
                    self.on_demoted(host);
                }
                if held_role != Some(role) {
                    // Presenting the new certificate takes a new session.
                    self.end_session(host, None);
                }
                return self.schedule_daemon_event(Duration::from_millis(1), host, DaemonEvent::Node);
            }
            Ok(Reply::Plane { answer, .. }) => answer,
            Err(error) => {
                if !matches!(
                    error.kind,
                    ControlErrorKind::Unavailable | ControlErrorKind::FailedPrecondition
                ) {
                    let text = format!("{host:?}: {:?}: {}", error.kind, error.message);
                    self.scenario
                        .violate("a node's requests for its assigned role are not rejected", text);
                }
                return;
            }
        };
        match answer {
            Answer::Bootstrapped { .. } => {
                let host_state = &mut self.hosts[host.0];
                host_state.certificate = Some(Role::Manager);
                host_state.managers = vec![host_state.address()];
                self.start_agent(host);
            }
            Answer::Admitted { role, .. } if self.hosts[host.0].certificate.is_none() => {
                self.hosts[host.0].certificate = Some(role);
                self.start_agent(host);
                self.schedule_daemon_event(Duration::from_millis(1), host, DaemonEvent::Node);
            }
            Answer::Joined { raft_id, members } if held_role == Some(Role::Manager) => {
                let host_state = &mut self.hosts[host.0];
                if host_state.raft_id.is_none() {
                    host_state.raft_id = Some(raft_id);
                    self.start_manager(host);
                    if let Some(process) = &mut self.hosts[host.0].manager {
                        for member in members.iter() {
                            process.address_book.learn(member.clone());
                        }
                        process.members = members;
                    }
                }
            }
            _ => {}
        }
    }

    /// Stops the manager of a demoted node and wipes its Raft log.
    pub(crate) fn on_demoted(&mut self, host: HostId) {
        self.fault_rates.stats.demotions += 1;
        self.trace
            .record(self.queue.now(), "demoted", host.0 as u64, || format!("{host:?}"));
        self.fail_pending_requests(host);
        // The node's worker keeps running, and the other workers learn that their streams have closed.
        let agents_too = false;
        let silently = false;
        self.break_streams(host, agents_too, silently);
        let host_state = &mut self.hosts[host.0];
        host_state.manager = None;
        host_state.raft_id = None;
        host_state.disk.wipe();
        self.scenario.on_plane_stop(host);
        self.schedule_daemon_event(NODE_RETRY, host, DaemonEvent::Node);
    }

    /// Crashes the daemon and schedules its restart.
    pub(crate) fn crash(&mut self, host: HostId) {
        let loses_power = self.rng.chance(self.fault_rates.power_loss);
        self.kill_daemon(host, loses_power);
        let downtime = if self.rng.chance(700) {
            self.rng.millis(10..2_000)
        } else {
            self.rng.millis(2_000..12_000)
        };
        self.queue.schedule(downtime, Event::Boot { host });
    }

    /// Kills the daemon. With `loses_power`, the whole host goes down.
    pub(crate) fn kill_daemon(&mut self, host: HostId, loses_power: bool) {
        if !self.hosts[host.0].up {
            return;
        }
        self.fault_rates.stats.crashes += 1;
        self.trace.record(self.queue.now(), "crash", host.0 as u64, || {
            format!("{host:?}{}", if loses_power { " loses power" } else { "" })
        });
        self.fail_pending_requests(host);
        let agents_too = true;
        self.break_streams(host, agents_too, loses_power);
        self.interrupt_operations(host);
        let host_state = &mut self.hosts[host.0];
        host_state.up = false;
        host_state.generation += 1;
        host_state.attempt += 1;
        host_state.manager = None;
        host_state.agent = None;
        host_state.disk.crash(&mut self.rng);
        if loses_power {
            host_state.kernel.power_off();
            self.scenario.on_containers_changed();
        }
        self.scenario.on_plane_stop(host);
    }

    /// Interrupts the operations in progress. Each one may or may not take effect, and no result is reported.
    fn interrupt_operations(&mut self, host: HostId) {
        let Some(agent) = &mut self.hosts[host.0].agent else {
            return;
        };
        let saving = agent.saving.take();
        let operations = std::mem::take(&mut agent.operations);
        if let Some(record) = saving
            && self.rng.chance(500)
        {
            self.hosts[host.0].kernel.saved.apply(&record);
        }
        for action in operations.into_values() {
            if self.rng.chance(500) {
                self.apply_operation(host, &action);
            }
        }
    }

    /// Starts a host's daemon, unless it is running.
    pub(crate) fn boot(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        if host_state.up {
            return;
        }
        host_state.up = true;
        host_state.generation += 1;
        self.trace
            .record(self.queue.now(), "boot", host.0 as u64, || format!("{host:?}"));
        self.start_manager(host);
        if self.hosts[host.0].certificate.is_some() {
            self.start_agent(host);
        }
        self.schedule_daemon_event(Duration::from_millis(5), host, DaemonEvent::Node);
    }
}
