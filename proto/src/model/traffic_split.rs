//! How one proxy divides requests between a canary and the stable version, and counts the results. It does no I/O, so
//! that the simulator runs it too. From the counts, the leader gives the *verdict*: to promote or to roll back.
//!
//! A *fault* is an error, a client error or a *stall*, which is a long wait for the response.
//!
//! Until the canary's first success, its requests are *probes*, which are sent sparingly. A canary is *suspect* when it
//! has just had an error or a stall, and has these at more than twice the stable version's rate. It is then paused.
//!
//! A *burst* is a run of faults of one kind that closely follow each other, on either version. Whether a request is
//! counted, and whether a fault begins a burst, depends only on earlier requests. If the versions are equally good, a
//! burst therefore begins on the canary with a probability equal to its share.

use std::time::Duration;

use super::{CanaryCounts, FaultCounts, RequestCounts, RequestFault, Share};

/// How long the canary gets no request after a probe, or after it has become suspect. The pause bounds the errors at
/// any request rate, and gives the leader's verdict time to arrive.
const PAUSE: Duration = Duration::from_millis(400);

/// The most probes that may be open at once. A canary that has never succeeded may hang on every request.
const PROBES_MAX: u32 = 4;

/// A version's burst ends with this many requests in a row that do not have the fault.
const BURST_GAP: u32 = 5;

/// The longest burst, in requests to the canary. A fault after that many requests begins a new burst.
pub const BURST_REQUESTS_MAX: u64 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    Stable,
    Canary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// With the time until the response's headers.
    Success(Duration),
    Failure(RequestFault),
    /// The client left at once, or the host could not be reached.
    Unknown,
}

/// One proxy's state for one canary. Times are measured from any fixed point.
#[derive(Debug, Default)]
pub struct TrafficSplit {
    total: CanaryCounts,
    unreported: CanaryCounts,
    paused_until: Duration,
    open_probes: u32,
    /// The latest burst of each kind of fault, indexed by [`RequestFault`].
    bursts: [Burst; 3],
}

#[derive(Debug, Default)]
struct Burst {
    /// For each [`Side`], how many more requests without the fault it needs. The burst has ended when both are zero.
    gaps: [u32; 2],
    /// The number of requests that the canary had got when the burst began.
    start: u64,
}

impl Burst {
    /// Records a fault, and returns its counts: one fault, and one burst if the fault begins a new burst.
    fn add_fault(&mut self, side: Side, canary_requests: u64) -> FaultCounts {
        let is_new = self.gaps == [0; 2] || canary_requests >= self.start + BURST_REQUESTS_MAX;
        if is_new {
            self.start = canary_requests;
        }
        self.gaps[side as usize] = BURST_GAP;
        FaultCounts {
            count: 1,
            bursts: is_new.into(),
        }
    }
}

impl TrafficSplit {
    /// Chooses the version for a request at random. Returns `None` while the canary is paused or has too many open
    /// probes. The request then goes to the stable version, and must not be recorded.
    pub fn choose(&mut self, share: Share, random: u64, now: Duration) -> Option<Side> {
        let is_probing = self.total.canary.successes() == 0;
        if now < self.paused_until || (is_probing && self.open_probes >= PROBES_MAX) {
            return None;
        }
        if random % u64::from(Share::ALL.0) >= u64::from(share.0) {
            return Some(Side::Stable);
        }
        if is_probing {
            self.open_probes += 1;
            self.paused_until = now + PAUSE;
        }
        Some(Side::Canary)
    }

    /// Records the outcome of a request. Returns whether the canary is suspect, in which case the leader should get the
    /// counts at once.
    pub fn record(&mut self, side: Side, outcome: RequestOutcome, now: Duration) -> bool {
        let counts = self.count(side, outcome);
        let mut change = CanaryCounts::default();
        match side {
            Side::Stable => change.stable = counts,
            Side::Canary => {
                change.canary = counts;
                self.open_probes = self.open_probes.saturating_sub(1);
            }
        }
        let is_first_success = self.total.canary.successes() == 0 && change.canary.successes() > 0;
        if is_first_success {
            // Probing is over, so end the pause that followed the last probe.
            self.paused_until = now;
        }
        self.total.add(&change);
        self.unreported.add(&change);
        let factor = 2.0;
        let margin = 0.0;
        let is_worse = |fault| change.canary.faults(fault).count > 0 && self.total.has_more(fault, factor, margin);
        let is_suspect = is_worse(RequestFault::Error) || is_worse(RequestFault::Stall);
        if is_suspect {
            self.paused_until = now + PAUSE;
        }
        is_suspect
    }

    /// Updates the bursts, and returns the counts that this one outcome adds.
    fn count(&mut self, side: Side, outcome: RequestOutcome) -> RequestCounts {
        let mut counts = RequestCounts::default();
        match outcome {
            RequestOutcome::Unknown => return counts,
            RequestOutcome::Success(time) => counts.micros = time.as_micros().try_into().unwrap_or(u64::MAX),
            RequestOutcome::Failure(fault) => {
                let fault_counts = self.bursts[fault as usize].add_fault(side, self.total.canary.requests);
                match fault {
                    RequestFault::Error => {
                        counts.errors = 1;
                        counts.bursts = fault_counts.bursts;
                    }
                    RequestFault::ClientError => counts.client_errors = fault_counts,
                    // The request is still open, so it is counted as a request only when it ends.
                    RequestFault::Stall => {
                        return RequestCounts {
                            stalls: fault_counts,
                            ..counts
                        };
                    }
                }
            }
        }
        // The request brings the burst of every fault that it did not have closer to its end.
        for fault in RequestFault::ALL {
            if outcome == RequestOutcome::Failure(fault) {
                continue;
            }
            let gap = &mut self.bursts[fault as usize].gaps[side as usize];
            *gap = gap.saturating_sub(1);
        }
        RequestCounts { requests: 1, ..counts }
    }

    /// Returns the counts since the last call.
    pub fn take_counts(&mut self) -> CanaryCounts {
        std::mem::take(&mut self.unreported)
    }
}
