//! How one proxy divides requests between a canary and the stable version, and counts the results. It does no I/O, so
//! that the simulator runs it too. The leader gives the verdict.
//!
//! Whether a request is counted, and whether an error begins a burst, depends only on earlier requests. With equal versions,
//! a burst therefore begins on the canary with a probability equal to its share.

use std::time::Duration;

use super::{CanaryCounts, FaultCounts, RequestCounts, RequestFault, Share};

/// How long a suspect canary gets no request. It bounds the errors at any request rate, and lets the verdict arrive.
const PAUSE: Duration = Duration::from_millis(400);

/// The open requests of a canary that has never succeeded, and may hang.
const PROBES_MAX: u32 = 4;

/// A version's burst ends with this many requests in a row that do not have the fault.
const BURST_GAP: u32 = 5;

/// Errors that go on for this many requests of the canary count again.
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

/// Times are measured from any fixed point.
#[derive(Debug, Default)]
pub struct TrafficSplit {
    total: CanaryCounts,
    unreported: CanaryCounts,
    paused_until: Duration,
    open_probes: u32,
    /// By [`RequestFault`].
    bursts: [Burst; 3],
}

#[derive(Debug, Default)]
struct Burst {
    /// By side, the good requests that would end it.
    gaps: [u32; 2],
    /// The canary's requests when it began.
    start: u64,
}

impl Burst {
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
    /// Draws lots. `None` means that the request goes to the stable version, and must not be recorded.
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

    /// Returns whether the leader should get the counts at once.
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
        if self.total.canary.successes() == 0 && change.canary.successes() > 0 {
            self.paused_until = now;
        }
        self.total.add(&change);
        self.unreported.add(&change);
        let is_worse = |fault| change.canary.faults(fault).count > 0 && self.total.has_more(fault, 2.0, 0.0);
        let is_suspect = is_worse(RequestFault::Error) || is_worse(RequestFault::Stall);
        if is_suspect {
            self.paused_until = now + PAUSE;
        }
        is_suspect
    }

    fn count(&mut self, side: Side, outcome: RequestOutcome) -> RequestCounts {
        let mut counts = RequestCounts::default();
        match outcome {
            RequestOutcome::Unknown => return counts,
            RequestOutcome::Success(time) => counts.micros = time.as_micros().try_into().unwrap_or(u64::MAX),
            RequestOutcome::Failure(fault) => {
                let new = self.bursts[fault as usize].add_fault(side, self.total.canary.requests);
                match fault {
                    RequestFault::Error => {
                        counts = RequestCounts {
                            errors: 1,
                            bursts: new.bursts,
                            ..counts
                        }
                    }
                    RequestFault::ClientError => counts.client_errors = new,
                    // The request is still open.
                    RequestFault::Stall => return RequestCounts { stalls: new, ..counts },
                }
            }
        }
        for fault in RequestFault::ALL
            .into_iter()
            .filter(|fault| outcome != RequestOutcome::Failure(*fault))
        {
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
