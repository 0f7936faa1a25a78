//! Distinguishes a route whose errors come and go from one that fails anew while its record is still open.
//!
//! Errors that return normally belong to the recorded incident, so that a route which flaps gives one message. They are
//! a new incident if the site now logs another known error.

use std::collections::BTreeSet;

use shoal_proto::model::{LoggedError, ProblemEnd, Timestamp};

use crate::limits::ROUTE_DOWN_DELAY;

/// What has happened to a problem since its record was written.
#[derive(Debug, Default)]
pub(super) struct Recurrence {
    /// The errors that the site logged before the problem first cleared. Its message stands for them.
    announced_errors: BTreeSet<LoggedError>,
    /// When the problem last cleared, if it has returned.
    interruption: Option<ProblemEnd>,
    /// The last error that the site has logged since that return.
    later_error: Option<LoggedError>,
    /// When it began to log that one.
    later_error_since: Timestamp,
}

impl Recurrence {
    /// Notes that the recorded problem has returned after it had cleared at `end`.
    pub(super) fn add_return(&mut self, end: ProblemEnd) {
        self.interruption = Some(end);
        self.later_error = None;
    }

    pub(super) fn add_error(&mut self, error: LoggedError, now: Timestamp) {
        if self.interruption.is_none() {
            self.announced_errors.insert(error);
        } else if self.later_error != Some(error) {
            self.later_error = Some(error);
            self.later_error_since = now;
        }
    }

    /// Returns whether the later error has outlasted a restart, with which a user may have tried to repair the site.
    /// The swarm's alert delay does not shorten that time.
    pub(super) fn is_steady(&self, now: Timestamp) -> bool {
        now.since(self.later_error_since) >= ROUTE_DOWN_DELAY
    }

    /// Returns the end of the recorded incident, if the present errors are another one.
    pub(super) fn end_of_earlier_incident(&self) -> Option<ProblemEnd> {
        let error = self.later_error?;
        if self.announced_errors.contains(&error) {
            return None;
        }
        self.interruption
    }

    /// Starts over for the record of the new incident.
    pub(super) fn renew(&mut self) {
        *self = Self {
            announced_errors: self.later_error.into_iter().collect(),
            ..Self::default()
        };
    }
}
