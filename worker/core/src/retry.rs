//! Exponential backoff for failed steps.

use shoal_proto::model::Timestamp;

use crate::CoreLimits;

/// The failure count of the next step. It is reset on success.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Retry {
    failures: u32,
    not_before: Timestamp,
}

impl Retry {
    /// Records a failure and doubles the delay, up to the limit.
    pub(crate) fn failed(&mut self, now: Timestamp, limits: &CoreLimits) {
        self.not_before = now + limits.retry_backoff().delay(self.failures);
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns whether a startup step has used up its retries.
    pub(crate) fn is_exhausted(&self, limits: &CoreLimits) -> bool {
        self.failures > limits.retries
    }

    /// Returns the time of the next attempt if it is still in the future.
    pub(crate) fn wait(&self, now: Timestamp) -> Option<Timestamp> {
        (self.failures > 0 && now < self.not_before).then_some(self.not_before)
    }

    /// Resets the backoff.
    pub(crate) fn succeeded(&mut self) {
        *self = Self::default();
    }
}
