//! Drives the clients: sends their requests, delivers the responses, and records what they requested.

use std::time::Duration;

use super::FaultTest;
use super::client::Next;
use crate::event::{Event, Outcome, RequestBody};
use crate::host::Requester;
use crate::limits::RESPONSE_TIMEOUT;
use crate::network::HostId;
use crate::world::World;

impl World<FaultTest> {
    /// Starts the clients.
    pub(super) fn start_clients(&mut self) {
        for number in 0..self.scenario.clients.len() {
            let nodes: Vec<_> = self.hosts.iter().map(|host| host.node).collect();
            let client = &mut self.scenario.clients[number];
            client.learn_nodes(nodes.into_iter());
            let first = client.rng.millis(1..1_000);
            let attempt = client.attempt;
            self.queue.schedule(
                first,
                Event::Client {
                    client: number,
                    attempt,
                },
            );
        }
    }

    /// Handles the end of a pause or a request timeout.
    pub(super) fn on_client_timer(&mut self, number: usize, attempt: u64) {
        let client = &mut self.scenario.clients[number];
        if client.attempt != attempt {
            return;
        }
        if client.waiting {
            client.waiting = false;
            self.fault_rates.stats.timeouts += 1;
            let next = client.on_timeout();
            return self.schedule_client(number, next);
        }
        self.send_request(number);
    }

    fn send_request(&mut self, number: usize) {
        let managers = self.known_managers();
        let client = &mut self.scenario.clients[number];
        let Some(work) = client.begin() else { return };
        self.scenario.checks.request_log.issued(work);
        let Some(request) = client.request() else { return };
        client.attempt += 1;
        client.waiting = true;
        let attempt = client.attempt;
        let to = client.rng.one_of(&managers).copied().unwrap_or(HostId(0));
        self.fault_rates.stats.requests += 1;
        self.trace.record(self.queue.now(), "client", number as u64, || {
            format!("{number} requests from {to:?}: {}", crate::text::request(&request))
        });
        self.queue.schedule(
            RESPONSE_TIMEOUT,
            Event::Client {
                client: number,
                attempt,
            },
        );
        self.submit_request(
            Requester::Client {
                client: number,
                attempt,
            },
            to,
            RequestBody::Control(request),
        );
    }

    /// Returns the hosts that clients may contact: those with a Raft ID.
    pub(super) fn known_managers(&self) -> Vec<HostId> {
        self.hosts
            .iter()
            .filter(|host| host.raft_id.is_some())
            .map(|host| host.id)
            .collect()
    }

    pub(super) fn deliver_to_client(&mut self, number: usize, attempt: u64, outcome: Outcome) {
        let client = &mut self.scenario.clients[number];
        if client.attempt != attempt || !client.waiting {
            return;
        }
        client.waiting = false;
        self.trace.record(self.queue.now(), "response", number as u64, || {
            let text = match &outcome {
                Ok(_) => "ok".to_owned(),
                Err(error) => format!("{:?}: {}", error.kind, error.message),
            };
            format!("{number} {text}")
        });
        let next = client.on_response(outcome);
        self.schedule_client(number, next);
    }

    fn schedule_client(&mut self, number: usize, next: Next) {
        let client = &mut self.scenario.clients[number];
        let pause = match next {
            Next::Now => Duration::from_micros(10),
            Next::Pause => client.rng.millis(50..500),
            Next::Finished => {
                self.fault_rates.stats.operations += 1;
                client.rng.millis(20..1_500)
            }
        };
        let attempt = client.attempt;
        self.queue.schedule(
            pause,
            Event::Client {
                client: number,
                attempt,
            },
        );
    }
}
