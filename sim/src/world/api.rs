//! Routes requests to the leader and responses back. Any manager accepts a request. A follower forwards it to the
//! leader, and a request is forwarded at most once.

use shoal_manager_core::{Answer, Input, RequestId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ControlError, ControlErrorKind};

use super::World;
use crate::event::{Event, Outcome, Reply, RequestBody, RoutedRequest};
use crate::host::{PendingRequest, Requester, host_at};
use crate::limits::RESPONSE_TIMEOUT;
use crate::network::HostId;
use crate::scenario::Scenario;

impl<S: Scenario> World<S> {
    /// Sends a request to a manager. The sender does not learn whether it arrived.
    pub(crate) fn submit_request(&mut self, requester: Requester, to: HostId, body: RequestBody) {
        let after = match requester {
            // Clients are outside the cluster's network, so partitions do not affect them.
            Requester::Client { .. } => Some(self.rng.micros(100..2_000)),
            Requester::Node { host, .. } => {
                let connects = self.network.connects(host, to);
                connects.then(|| self.network.delay(&mut self.rng, host, to))
            }
        };
        if let Some(after) = after {
            let routed = Box::new(RoutedRequest {
                requester,
                via: None,
                body,
            });
            self.queue.schedule(
                after,
                Event::Request {
                    at: to,
                    request: routed,
                },
            );
        }
    }

    /// Handles a request that has arrived at a manager.
    pub(crate) fn on_request_arrived(&mut self, at: HostId, routed: RoutedRequest) {
        let now = self.queue.now();
        let host_state = &mut self.hosts[at.0];
        let RoutedRequest { requester, via, body } = routed;
        let running = if host_state.up {
            host_state.manager.as_mut()
        } else {
            None
        };
        let Some(process) = running else {
            return self.send_response(
                at,
                via,
                requester,
                Err(unavailable("no manager is running on this host")),
            );
        };
        if !process.is_leader() {
            let leader = process.leader_elsewhere().and_then(|address| host_at(&address));
            let was_forwarded = via.is_some();
            let forward_to = if was_forwarded { None } else { leader };
            let Some(leader) = forward_to else {
                return self.send_response(at, via, requester, Err(unavailable("there is no leader")));
            };
            if self.network.connects(at, leader) {
                let after = self.network.delay(&mut self.rng, at, leader);
                let routed = Box::new(RoutedRequest {
                    requester,
                    via: Some(at),
                    body,
                });
                self.queue.schedule(
                    after,
                    Event::Request {
                        at: leader,
                        request: routed,
                    },
                );
            }
            return;
        }
        let id = RequestId(process.requests);
        let input = match body {
            RequestBody::Control(request) => Input::Request { id, request },
            RequestBody::Admit {
                node,
                role,
                availability,
            } => Input::AdmitNode {
                id,
                node,
                role,
                availability,
            },
            RequestBody::Join { node, address } => Input::JoinMember {
                id,
                node,
                address,
                format_version: FormatVersion::CURRENT,
            },
            // A renewal is answered from the store at once, and the control plane only learns of it.
            RequestBody::Renew { node } => {
                let Some(role) = process.plane.tables().certificate_role(node) else {
                    let not_found = ControlError::new(ControlErrorKind::NotFound, "the node is not part of the swarm");
                    return self.send_response(at, via, requester, Err(not_found));
                };
                self.feed_manager(at, Input::CertificateRole { node, role });
                return self.send_response(at, via, requester, Ok(Reply::Certificate(role)));
            }
        };
        process.requests += 1;
        // Forget the requests whose senders gave up long ago.
        process
            .pending
            .retain(|_, pending_request| now.since(pending_request.since) < RESPONSE_TIMEOUT * 4);
        process.pending.insert(
            id,
            PendingRequest {
                requester,
                via,
                since: now,
            },
        );
        self.feed_manager(at, input);
    }

    /// Sends the control plane's reply to the requester.
    pub(crate) fn reply(&mut self, host: HostId, id: RequestId, outcome: Result<Answer, ControlError>, index: u64) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let Some(pending_request) = process.pending.remove(&id) else {
            // The requester has stopped waiting. The scenario checks that no request is answered twice.
            return self.scenario.on_unexpected_reply(host, id, process.requests);
        };
        if let Requester::Client { client, attempt } = pending_request.requester
            && let Ok(answer) = &outcome
        {
            self.scenario.on_plane_reply(client, attempt, answer, index);
        }
        self.send_response(
            host,
            pending_request.via,
            pending_request.requester,
            outcome.map(|answer| Reply::Plane { answer, index }),
        );
    }

    /// Sends a response back, through the manager that forwarded the request if there was one.
    pub(crate) fn send_response(&mut self, from: HostId, via: Option<HostId>, requester: Requester, outcome: Outcome) {
        let mut after = self.rng.micros(50..500);
        let mut at = from;
        if let Some(forwarder) = via {
            if !self.network.connects(from, forwarder) || !self.hosts[forwarder.0].up {
                return;
            }
            after += self.network.delay(&mut self.rng, from, forwarder);
            at = forwarder;
        }
        if let Requester::Node { host, .. } = requester {
            if !self.network.connects(at, host) {
                return;
            }
            after += self.network.delay(&mut self.rng, at, host);
        }
        self.queue.schedule(after, Event::Response { requester, outcome });
    }

    pub(crate) fn on_response_arrived(&mut self, requester: Requester, outcome: Outcome) {
        match requester {
            Requester::Client { client, attempt } => S::on_client_response(self, client, attempt, outcome),
            Requester::Node { host, attempt } => {
                if self.hosts[host.0].up && self.hosts[host.0].attempt == attempt {
                    self.on_node_response(host, outcome);
                }
            }
        }
    }

    /// Fails all requests that are pending on a stopping manager, as if their connections were closed.
    pub(crate) fn fail_pending_requests(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let pending = std::mem::take(&mut process.pending);
        for pending_request in pending.into_values() {
            self.send_response(
                host,
                pending_request.via,
                pending_request.requester,
                Err(unavailable("the connection was closed")),
            );
        }
    }
}

/// Creates an error for a request that can be retried.
pub(crate) fn unavailable(text: &str) -> ControlError {
    ControlError::new(ControlErrorKind::Unavailable, text)
}
