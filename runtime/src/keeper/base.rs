//! The facilities that all parts of the keeper use: facts about the host, the poller, the timers, the state directory
//! and the client connections. The event loop lends them to a part for the duration of one call.

use std::os::fd::OwnedFd;

use crate::failure::Failure;
use crate::keeper::clients::{Clients, ReplyTo};
use crate::keeper::host::HostInfo;
use crate::keeper::poll::Poller;
use crate::keeper::record::Records;
use crate::keeper::timers::Timers;
use crate::state::Event;
use crate::sys::SingleThread;
use crate::wire::Response;

#[derive(Debug)]
pub(super) struct Base {
    pub(super) single: SingleThread,
    pub(super) host: HostInfo,
    pub(super) poller: Poller,
    pub(super) timers: Timers,
    pub(super) records: Records,
    /// The exclusive lock on the state directory.
    pub(super) lock: OwnedFd,
    pub(super) clients: Clients,
}

impl Base {
    /// Answers a request. Nothing happens if its client has disconnected.
    pub(super) fn send_response(&mut self, reply: ReplyTo, response: &Response, descriptors: Vec<OwnedFd>) {
        self.clients
            .send_response(&mut self.poller, reply, response, descriptors);
    }

    pub(super) fn send_done(&mut self, reply: ReplyTo) {
        self.send_response(reply, &Response::Done, Vec::new());
    }

    pub(super) fn send_failure(&mut self, reply: ReplyTo, failure: Failure) {
        self.send_response(reply, &Response::Failed(failure), Vec::new());
    }

    pub(super) fn send_result(&mut self, reply: ReplyTo, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.send_done(reply),
            Err(failure) => self.send_failure(reply, failure),
        }
    }

    /// Sends an event to all clients.
    pub(super) fn broadcast(&mut self, event: &Event) {
        self.clients.broadcast(&mut self.poller, event);
    }
}
