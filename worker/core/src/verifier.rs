//! Schedules the verifications that the leader requests. A verification compares the kernel's network state with the
//! desired state, and repairs it. They run one at a time, and only when the desired state has been fully applied.

use crate::Action;

/// The requested verification and the one in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Verifier {
    /// The number of the latest request in this session, until it is started.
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

    /// Ends a verification. Returns whether the leader is still waiting for it.
    pub(crate) fn finish(&mut self, number: u64) -> bool {
        let is_awaited = self.in_progress == Some(number);
        if is_awaited {
            self.in_progress = None;
        }
        is_awaited
    }
}
