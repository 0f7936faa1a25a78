//! The invariant checkers. They run after every step, at a cost proportional to what the step changed.
//!
//! - [`terms`]: there is one leader per term.
//! - [`history`]: all managers see the same history of the store.
//! - [`allocations`]: slots, addresses and ports are unique.
//! - [`task_invariants`] and [`service`]: restarts, updates and jobs behave as promised.
//! - [`request_log`]: the history matches what clients requested.
//! - [`linearizability`]: the history matches what clients observed.
//! - [`secrets`]: workers hold only the secrets of their own tasks.
//!
//! Once faults have stopped, [`convergence`] and [`steady_state`] report what has not converged, and [`stalls`] reports
//! waits that never end.

mod allocations;
mod constraints;
pub(crate) mod convergence;
mod history;
pub(crate) mod linearizability;
mod request_log;
pub(crate) mod secrets;
mod service;
mod stalls;
mod steady_state;
mod task_invariants;
mod terms;

use std::fmt;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Output, RequestId};
use shoal_proto::model::Timestamp;

use crate::fault_test::client::{AcknowledgedWrite, SharedObject};
use crate::network::HostId;
use history::History;
use linearizability::{OpHistory, OpResult};
use request_log::RequestLog;
use stalls::Stalls;
use terms::Terms;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    /// What was observed instead.
    pub found: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "violated: {}: {}", self.invariant, self.found)
    }
}

/// All checkers of a world, and the first violation.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) history: History,
    pub(crate) request_log: RequestLog,
    pub(crate) op_history: OpHistory,
    stalls: Stalls,
    terms: Terms,
    violation: Option<Violation>,
}

impl Checks {
    pub(crate) fn new() -> Self {
        Self {
            history: History::default(),
            request_log: RequestLog::default(),
            op_history: OpHistory::default(),
            stalls: Stalls::default(),
            terms: Terms::default(),
            violation: None,
        }
    }

    /// Records a violation, unless there already is one.
    pub(crate) fn violate(&mut self, invariant: &'static str, found: String) {
        self.violation.get_or_insert(Violation { invariant, found });
    }

    /// Records the first violation among these check results.
    pub(crate) fn record(&mut self, outcomes: impl Iterator<Item = Result<(), Violation>>) {
        if let Some(violation) = outcomes.filter_map(Result::err).next() {
            self.violation.get_or_insert(violation);
        }
    }

    /// Returns the first violation.
    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Runs the checks that apply while no faults are injected.
    pub(crate) fn check_without_faults(&mut self, now: Timestamp) {
        let found = self.stalls.check(self.history.committed(), now);
        self.record([found].into_iter());
    }

    /// Records the result of a compare-and-swap client's request.
    pub(crate) fn on_cas_result(&mut self, object: SharedObject, result: OpResult) {
        let found = self.op_history.on_end(object, result, self.history.committed());
        self.record([found].into_iter());
    }

    /// Runs the final checks, when no request is in flight.
    pub(crate) fn finish(&mut self) {
        let found = self.op_history.check(self.history.committed());
        self.record([found].into_iter());
    }

    /// Checks the store that a control plane has started with.
    pub(crate) fn restarted(&mut self, host: HostId, tables: &Tables) {
        if let Err(violation) = self.history.restarted(host, tables) {
            self.violation.get_or_insert(violation);
        }
    }

    /// Checks an output of a control plane.
    pub(crate) fn output(&mut self, host: HostId, raft_id: u64, output: &Output) {
        let found = match output {
            Output::Send { message, .. } => self.terms.sent(raft_id, message),
            Output::Changed(changes) => self.history.changed(host, changes, &self.request_log),
            _ => return,
        };
        if let Err(violation) = found {
            self.violation.get_or_insert(violation);
        }
    }

    /// Records that a write was acknowledged, after which it must never be lost.
    pub(crate) fn on_write_acknowledged(&mut self, write: &AcknowledgedWrite, index: u64) {
        if let Err(violation) = self.history.check_acknowledged(write, index) {
            self.violation.get_or_insert(violation);
        }
    }

    /// Checks a reply that nobody is waiting for. Its requester may have given up, but the request must have existed.
    pub(crate) fn check_unexpected_reply(&mut self, host: HostId, id: RequestId, requests: u64) {
        if id.0 >= requests {
            self.violate("every reply answers a request", format!("{host:?} answered {id:?}"));
        }
    }
}
