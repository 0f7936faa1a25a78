//! Connects the controller of floating addresses to the leader. It stores the chosen holders, and asks the shell to run
//! the administrator's command and to update the address records in DNS.

use shoal_proto::model::{NodeId, Timestamp};

use super::LeaderState;
use crate::Output;
use crate::dispatch::Dispatcher;
use crate::floating::controller::Contact;
use crate::reconcile::execute_all;
use crate::store::Tables;

impl Contact for Dispatcher {
    fn is_suspect(&self, node: NodeId) -> bool {
        Dispatcher::is_suspect(self, node)
    }

    fn is_current(&self, node: NodeId) -> bool {
        Dispatcher::is_current(self, node)
    }
}

impl LeaderState {
    /// Chooses holders, and updates the facts of the command and the address records, if anything has changed.
    pub(super) fn advance_floating(&mut self) {
        if !std::mem::take(&mut self.floating.is_due) {
            return;
        }
        let steps = self
            .floating
            .plan(self.pending_state.tables(), &self.dispatcher, self.now);
        execute_all(&mut self.pending_state, &mut self.random, steps);
        // Nothing may be published before the holders are committed. That takes the log entry being built, or the one
        // before it if there are no pending writes.
        let index = if self.pending_state.is_clean() {
            self.pending_state.index() - 1
        } else {
            self.pending_state.index()
        };
        let status = self
            .floating
            .review(self.pending_state.tables(), &self.dispatcher, index, self.now);
        self.problems.on_floating(status);
    }

    pub(crate) fn poll_floating_command(&mut self, tables: &Tables) -> Option<Output> {
        let command = self.floating.command.poll(tables.index(), self.now)?;
        Some(Output::RunFloatingCommand {
            started: self.now,
            command,
        })
    }

    pub(crate) fn poll_address_records(&mut self, tables: &Tables) -> Option<Output> {
        let records = self.floating.records.poll(tables.index(), self.now)?;
        Some(Output::PublishAddresses {
            started: self.now,
            records,
        })
    }

    pub(crate) fn on_publishing_end(&mut self, started: Timestamp, result: Result<(), String>) {
        self.floating.records.on_end(started, result, self.now);
        self.floating.is_due = true;
    }

    pub(crate) fn on_floating_command_end(&mut self, started: Timestamp, result: Result<(), String>) {
        self.floating.command.on_end(started, result, self.now);
        self.floating.is_due = true;
    }
}
