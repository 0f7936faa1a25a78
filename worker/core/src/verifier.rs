//! Runs the verifications that the leader requests, one at a time and only when the data path is fully applied.

use std::collections::BTreeMap;

use shoal_proto::model::{AssignmentSet, Revision, TaskId, TaskTraffic, Verification};

use crate::{Action, Failure};

/// The requested verification and the one in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Verifier {
    /// The latest request in this session, until it is started.
    requested: Option<u64>,
    in_progress: Option<u64>,
}

impl Verifier {
    /// Records a request. It supersedes an earlier one that has not started.
    pub(crate) fn request(&mut self, number: u64) {
        self.requested = Some(number);
    }

    /// Drops all requests when a session starts or ends.
    pub(crate) fn reset_session(&mut self) {
        *self = Self::default();
    }

    /// Starts the requested verification, if any. Call this only when the data path is settled.
    pub(crate) fn step(&mut self) -> Option<Action> {
        if self.in_progress.is_some() {
            return None;
        }
        self.in_progress = self.requested.take();
        self.in_progress.map(|number| Action::Verify { number })
    }

    /// Returns the report for a finished verification, if the leader is still waiting for it.
    pub(crate) fn done(
        &mut self,
        number: u64,
        (outcome, traffic): (Result<Vec<String>, Failure>, BTreeMap<TaskId, TaskTraffic>),
        (revision, set): (Revision, &AssignmentSet),
    ) -> Option<Action> {
        self.in_progress.take_if(|waited| *waited == number)?;
        let outcome = outcome.map_err(|failure| failure.message);
        let digest = set.endpoint_digest();
        Some(Action::ReportVerification(Verification { number, revision, digest, outcome, traffic }))
    }
}
