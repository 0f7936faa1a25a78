//! Drives the compare-and-swap clients: sends their requests, and records the results for
//! [`super::check::linearizability`].

use shoal_proto::model::Timestamp;

use super::FaultTest;
use super::client::SharedObject;
use crate::event::{Event, Outcome, RequestBody};
use crate::host::Requester;
use crate::limits::{CAS_PAUSE_MILLIS, CLIENTS, RESPONSE_TIMEOUT, SHARED_NODES};
use crate::network::HostId;
use crate::world::World;

impl World<FaultTest> {
    /// Starts the compare-and-swap clients. Their client numbers follow those of the ordinary clients.
    pub(super) fn start_cas_clients(&mut self) {
        for cas_client in 0..self.scenario.cas_clients.len() {
            self.pause_cas_client(cas_client);
        }
    }

    fn pause_cas_client(&mut self, number: usize) {
        let cas_client = &mut self.scenario.cas_clients[number];
        cas_client.attempt += 1;
        let pause = cas_client.rng.millis(CAS_PAUSE_MILLIS);
        let attempt = cas_client.attempt;
        self.queue.schedule(
            pause,
            Event::Client {
                client: CLIENTS + number,
                attempt,
            },
        );
    }

    /// Handles the end of a pause or a request timeout.
    pub(super) fn on_cas_client_timer(&mut self, number: usize, attempt: u64) {
        if self.scenario.cas_clients[number].attempt != attempt {
            return;
        }
        self.scenario.cas_clients[number].give_up();
        let now = self.queue.now();
        let managers = self.known_managers();
        let nodes = self
            .hosts
            .iter()
            .take(SHARED_NODES)
            .map(|host| SharedObject::Node(host.node));
        let objects: Vec<SharedObject> = nodes.chain([SharedObject::Service("shared")]).collect();
        let cas_client = &mut self.scenario.cas_clients[number];
        cas_client.attempt += 1;
        let client = CLIENTS + number;
        let attempt = cas_client.attempt;
        let Some(request) = cas_client.next_request(&objects, now) else {
            return;
        };
        let to = cas_client.rng.one_of(&managers).copied().unwrap_or(HostId(0));
        if let Some((object, write)) = cas_client.pending_write() {
            self.scenario.checks.op_history.on_start(object, write);
        }
        self.trace_cas_client(now, client, || {
            format!("requests from {to:?}: {}", crate::text::request(&request))
        });
        self.queue.schedule(RESPONSE_TIMEOUT, Event::Client { client, attempt });
        self.submit_request(Requester::Client { client, attempt }, to, RequestBody::Control(request));
    }

    pub(super) fn deliver_to_cas_client(&mut self, number: usize, attempt: u64, outcome: Outcome) {
        let now = self.queue.now();
        let cas_client = &mut self.scenario.cas_clients[number];
        if cas_client.attempt != attempt {
            return;
        }
        let result = cas_client.on_response(outcome, now);
        self.trace_cas_client(now, CLIENTS + number, || format!("receives {result:?}"));
        if let Some((object, op_result)) = result {
            self.scenario.checks.on_cas_result(object, op_result);
        }
        self.pause_cas_client(number);
    }

    fn trace_cas_client(&mut self, now: Timestamp, client: usize, text: impl FnOnce() -> String) {
        self.trace
            .record(now, "cas-client", client as u64, || format!("{client} {}", text()));
    }
}
