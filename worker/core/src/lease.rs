//! The lease under which this host runs at-most-one tasks, which must never run on two hosts at once.
//!
//! The lease is counted from when a renewal was requested, not from when it was granted. Tasks get the stop signal
//! shortly before it expires, so that most exit cleanly. The keeper (the container supervisor) kills the rest, even if
//! this process is dead or hung.

use std::collections::VecDeque;

use shoal_proto::model::{LEASE, Timestamp};

use crate::CoreLimits;

/// The lease's expiry and the renewals in flight.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    /// Zero if no lease has been granted since this process started.
    until: Timestamp,
    /// The number and the time of each recent request for a renewal, oldest first.
    requests: VecDeque<(u64, Timestamp)>,
    /// The number of the last request.
    number: u64,
}

impl Lease {
    /// Returns whether a leased task may start or keep running.
    pub(crate) fn is_valid(&self, now: Timestamp, limits: &CoreLimits) -> bool {
        now + limits.lease_stop < self.until
    }

    /// Returns whether leased tasks must stop. Before the first grant, tasks from the previous process run until the
    /// keeper kills them.
    pub(crate) fn is_expired(&self, now: Timestamp, limits: &CoreLimits) -> bool {
        self.until > Timestamp::default() && !self.is_valid(now, limits)
    }

    /// Starts a renewal if one is due, and returns its number.
    pub(crate) fn request_renewal(&mut self, now: Timestamp, limits: &CoreLimits) -> Option<u64> {
        if self
            .requests
            .back()
            .is_some_and(|(_, at)| now < *at + limits.lease_renewal)
        {
            return None;
        }
        self.number += 1;
        self.requests.push_back((self.number, now));
        // Forget the requests that are so old that a grant for them would already have expired.
        while self.requests.front().is_some_and(|(_, at)| now >= *at + LEASE) {
            self.requests.pop_front();
        }
        Some(self.number)
    }

    /// Records a granted renewal. Returns the new expiry if it extends the lease.
    pub(crate) fn renewed(&mut self, number: u64) -> Option<Timestamp> {
        let (_, at) = self.requests.iter().find(|(requested, _)| *requested == number)?;
        let until = *at + LEASE;
        if until <= self.until {
            return None;
        }
        self.until = until;
        Some(until)
    }

    /// Makes the next renewal due immediately. Called when a session starts.
    pub(crate) fn reset_session(&mut self) {
        self.requests.clear();
    }

    /// Returns when the next renewal is due or leased tasks must stop.
    pub(crate) fn wake(&self, now: Timestamp, limits: &CoreLimits) -> Option<Timestamp> {
        let next_renewal = self.requests.back().map(|(_, at)| *at + limits.lease_renewal);
        let stop_margin_nanos = i64::try_from(limits.lease_stop.as_nanos()).unwrap_or(0);
        let stop_at = Timestamp(self.until.0.saturating_sub(stop_margin_nanos));
        let deadlines = [next_renewal, Some(stop_at)];
        deadlines.into_iter().flatten().filter(|at| *at > now).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn counts_from_the_request() {
        let limits = CoreLimits::default();
        let second = Duration::from_secs(1);
        let at = |seconds: u32| Timestamp(1) + second * seconds;
        let mut lease = Lease::default();
        assert!(
            !lease.is_valid(at(0), &limits) && !lease.is_expired(at(0), &limits),
            "no lease has been granted yet"
        );
        assert_eq!(lease.request_renewal(at(0), &limits), Some(1));
        assert_eq!(lease.request_renewal(at(1), &limits), None);
        assert_eq!(lease.request_renewal(at(2), &limits), Some(2));
        // The grants arrive late and out of order.
        assert_eq!(lease.renewed(2), Some(at(12)));
        assert_eq!(lease.renewed(1), None);
        assert_eq!(lease.renewed(7), None);
        assert!(lease.is_valid(at(9), &limits) && !lease.is_expired(at(9), &limits));
        assert!(lease.is_expired(at(10), &limits), "tasks must get time to exit cleanly");
    }
}
