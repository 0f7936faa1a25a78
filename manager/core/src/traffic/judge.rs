//! Compares a canary with the stable version, with a sequential test for each kind of fault and one for latency.
//!
//! Each test counts *events*. If the two versions are equally good, an event falls on the canary with a known
//! probability. The test multiplies the events' likelihood ratios of "the canary is worse" against "they are equal". By
//! Ville's inequality, the product can be read after every event without raising the rate of false alarms.
//!
//! For a fault, an event is a *burst*: a run of faults that closely follow each other, and therefore count once. For
//! latency, an event is a comparison of the two versions' mean latencies, and it falls on the slower version (a sign
//! test).

use std::time::Duration;

use shoal_proto::model::{BURST_REQUESTS_MAX, CanaryCounts, RequestCounts, RequestFault, Share};
use shoal_syntax::human::counted;

use crate::limits::{
    ALARM_RATIO, BURST_SUCCESSES, CLIENT_ERROR_MARGIN, ERROR_BATCH_TIME, FAILURES_AT_START, INCONCLUSIVE_AFTER,
    LATENCY_BATCH, LATENCY_MARGIN_MS, LATENCY_WARM_UP, PROMOTE_AFTER, PROMOTE_SUSPECT_AFTER, WORSE_FACTOR,
};

/// The alternative hypotheses: the factors by which a worse canary may raise the odds that an event falls on it.
const ODDS: [f64; 5] = [1.5, 2.0, 4.0, 10.0, 50.0];

/// What the evidence says about a canary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Wait,
    TooLittleTraffic,
    Promote,
    /// The canary is worse. The text completes "the canary ...".
    RollBack(&'static str),
}

/// The likelihood ratio of each alternative in [`ODDS`].
#[derive(Debug)]
struct SequentialTest([f64; ODDS.len()]);

impl SequentialTest {
    const NO_EVIDENCE: Self = Self([1.0; ODDS.len()]);

    /// Adds the number of events of each version. `expected` is the probability that an event falls on the canary if
    /// the versions are equal.
    fn add(&mut self, canary: f64, stable: f64, expected: f64) {
        for (ratio, odds) in self.0.iter_mut().zip(ODDS) {
            // The alternative makes an event of the canary `odds / normalizer` times as likely, and an event of the
            // stable version `1 / normalizer` times as likely, where `normalizer = 1 + expected * (odds - 1)`.
            let ln_normalizer = (expected * (odds - 1.0)).ln_1p();
            let factor = (canary * odds.ln() - (canary + stable) * ln_normalizer).exp();
            // The bounds keep the product from reaching zero or infinity, from which it could not recover.
            *ratio = (*ratio * factor).clamp(1e-9, 1e9);
        }
    }

    /// Returns the mean ratio of the alternatives. A value above 1 is evidence that the canary is worse.
    fn ratio(&self) -> f64 {
        self.0.iter().sum::<f64>() / ODDS.len() as f64
    }
}

/// The bursts that were reported at about the same time. Several proxies may have reported the same burst.
#[derive(Debug, Default)]
struct BurstBatch {
    since: Duration,
    /// The canary's bursts, summed over all reports.
    canary: f64,
    /// The stable version's bursts, summed over all reports.
    stable: f64,
    /// The highest number of canary bursts in a single report. At least this many are not duplicates.
    distinct: f64,
}

/// The test for one kind of fault.
#[derive(Debug)]
struct FaultTest {
    fault: RequestFault,
    test: SequentialTest,
    batch: Option<BurstBatch>,
    /// The canary's counts since the last burst that the test counted, or `None` if it has counted none.
    since_burst: Option<RequestCounts>,
}

impl FaultTest {
    fn new(fault: RequestFault) -> Self {
        Self {
            fault,
            test: SequentialTest::NO_EVIDENCE,
            batch: None,
            since_burst: None,
        }
    }

    fn add(&mut self, counts: &CanaryCounts, now: Duration) {
        if let Some(since) = &mut self.since_burst {
            since.add(&counts.canary);
        }
        let canary = counts.canary.faults(self.fault).bursts;
        let stable = counts.stable.faults(self.fault).bursts;
        if canary > 0 || stable > 0 {
            let batch = self.batch.get_or_insert(BurstBatch {
                since: now,
                ..BurstBatch::default()
            });
            batch.canary += canary as f64;
            batch.stable += stable as f64;
            batch.distinct = batch.distinct.max(canary as f64);
        }
    }

    /// Adds the open batch to the test once [`ERROR_BATCH_TIME`] has passed. `share` is the canary's fraction of the
    /// requests.
    fn close_batch(&mut self, share: f64, now: Duration) {
        let Some(batch) = self.batch.take_if(|batch| now >= batch.since + ERROR_BATCH_TIME) else {
            return;
        };
        // The canary's previous burst continues until enough requests have been free of the fault, or until the burst
        // has reached its greatest length.
        let is_same_burst = self.since_burst.is_some_and(|since| {
            since.requests.saturating_sub(since.faults(self.fault).count) < BURST_SUCCESSES
                && since.requests < BURST_REQUESTS_MAX
        });
        if batch.canary == 0.0 || is_same_burst {
            self.test.add(0.0, batch.stable, share);
            return;
        }
        self.since_burst = Some(RequestCounts::default());
        // Only the canary's distinct bursts count. The stable version's are reduced in the same proportion, so that
        // the comparison stays fair.
        let stable_bursts = batch.stable * batch.distinct / batch.canary;
        self.test.add(batch.distinct, stable_bursts, share);
    }

    /// Returns whether the difference is large enough to matter.
    fn is_worse(&self, total: &CanaryCounts) -> bool {
        let margin = if self.fault == RequestFault::ClientError {
            CLIENT_ERROR_MARGIN
        } else {
            0.0
        };
        total.has_more(self.fault, WORSE_FACTOR, margin)
    }

    /// Returns whether the evidence leans against the canary. For errors, any such evidence counts. Visitors cause 4xx
    /// responses and long waits on most sites, so for those the difference must also be large enough to matter.
    fn is_suspect(&self, total: &CanaryCounts) -> bool {
        self.test.ratio() > 1.0 && (self.fault == RequestFault::Error || self.is_worse(total))
    }

    /// Returns why the canary must be rolled back.
    fn alarm(&self, total: &CanaryCounts) -> Option<&'static str> {
        let (always_failed_reason, worse_reason) = match self.fault {
            RequestFault::Error => ("failed every request", "had more errors"),
            RequestFault::ClientError => ("refused every request", "had more 4xx responses"),
            RequestFault::Stall => ("left every request hanging", "left more requests hanging"),
        };
        let CanaryCounts { stable, canary } = total;
        let does_stable_work = stable.requests > 0 && stable.rate(self.fault) < 0.25;
        let failures = canary.faults(self.fault).count;
        let has_always_failed = failures >= FAILURES_AT_START && failures >= canary.requests && canary.successes() == 0;
        if has_always_failed && does_stable_work {
            return Some(always_failed_reason);
        }
        if self.test.ratio() > ALARM_RATIO && self.is_worse(total) {
            return Some(worse_reason);
        }
        None
    }
}

/// The comparison of one canary with the stable version. Times are measured from its start.
#[derive(Debug)]
pub struct Judge {
    share: Share,
    total: CanaryCounts,
    faults: [FaultTest; 3],
    latency: SequentialTest,
    /// The counts since the last comparison of latencies.
    latency_batch: CanaryCounts,
    /// The earliest time of the next comparison.
    latency_due: Duration,
}

impl Judge {
    /// Starts a comparison with a canary that should get this share of the requests.
    #[must_use]
    pub fn new(share: Share) -> Self {
        Self {
            share,
            total: CanaryCounts::default(),
            faults: RequestFault::ALL.map(FaultTest::new),
            latency: SequentialTest::NO_EVIDENCE,
            latency_batch: CanaryCounts::default(),
            latency_due: Duration::ZERO,
        }
    }

    /// Adds one proxy's report.
    pub fn add(&mut self, counts: &CanaryCounts, now: Duration) {
        self.close_fault_batches(now);
        self.total.add(counts);
        for test in &mut self.faults {
            test.add(counts, now);
        }
        if now >= LATENCY_WARM_UP {
            self.latency_batch.add(counts);
            self.close_latency_batch(now);
        }
    }

    fn close_fault_batches(&mut self, now: Duration) {
        let share = self.actual_share();
        for test in &mut self.faults {
            test.close_batch(share, now);
        }
    }

    /// Adds one event to the latency test once both versions have served enough requests, at most once per second.
    fn close_latency_batch(&mut self, now: Duration) {
        let CanaryCounts { stable, canary } = self.latency_batch;
        if now < self.latency_due || stable.successes().min(canary.successes()) < LATENCY_BATCH {
            return;
        }
        let is_slower = canary.mean_millis() > WORSE_FACTOR * stable.mean_millis() + LATENCY_MARGIN_MS;
        // Rare slow requests mostly fall on the version with the larger share. A canary with more than half of the
        // requests is therefore expected to lose more than half of the comparisons, even if it is as fast.
        let expected = self.actual_share().max(0.5);
        if is_slower {
            self.latency.add(1.0, 0.0, expected);
        } else {
            self.latency.add(0.0, 1.0, expected);
        }
        self.latency_batch = CanaryCounts::default();
        self.latency_due = now + Duration::from_secs(1);
    }

    /// Returns the fraction of requests that the canary got, which sticky sessions can make differ from the label's
    /// share. To steady the result while there are few requests, it adds 100 imagined requests that are split as the
    /// label says.
    fn actual_share(&self) -> f64 {
        let canary = self.total.canary.requests as f64;
        let stable = self.total.stable.requests as f64;
        (canary + self.share.percent()) / (canary + stable + 100.0)
    }

    /// Returns what the evidence so far allows. A suspect canary needs more requests and more time to be promoted.
    pub fn verdict(&mut self, now: Duration) -> Verdict {
        self.close_fault_batches(now);
        if let Some(fault) = self.faults.iter().find_map(|test| test.alarm(&self.total)) {
            return Verdict::RollBack(fault);
        }
        if self.latency.ratio() > ALARM_RATIO {
            return Verdict::RollBack("was slower");
        }
        let (requests, time) = if self.is_suspect() {
            PROMOTE_SUSPECT_AFTER
        } else {
            PROMOTE_AFTER
        };
        let has_enough_requests = self.total.canary.successes() >= requests;
        if has_enough_requests && now >= time {
            Verdict::Promote
        } else if !has_enough_requests && now >= INCONCLUSIVE_AFTER {
            Verdict::TooLittleTraffic
        } else {
            Verdict::Wait
        }
    }

    /// Returns whether there is any sign that the canary is worse.
    pub(super) fn is_suspect(&self) -> bool {
        self.faults.iter().any(|test| test.is_suspect(&self.total)) || self.latency.ratio() > 1.0
    }

    /// Describes the counts of both versions for the user.
    #[must_use]
    pub fn evidence(&self) -> String {
        let CanaryCounts { stable, canary } = self.total;
        let mut text = format!(
            "{} in {}, against {} in {}",
            counted(grouped(canary.errors), "error"),
            counted(grouped(canary.requests), "request"),
            grouped(stable.errors),
            grouped(stable.requests)
        );
        let other_faults = [
            (RequestFault::ClientError, "4xx response"),
            (RequestFault::Stall, "hung request"),
        ];
        for (fault, noun) in other_faults {
            if self.faults[fault as usize].is_worse(&self.total) {
                let canary_count = grouped(canary.faults(fault).count);
                let stable_count = grouped(stable.faults(fault).count);
                text += &format!(", and {} against {stable_count}", counted(canary_count, noun));
            }
        }
        if self.latency.ratio() > 1.0 {
            text += &format!(
                ", and a mean of {:.0} ms against {:.0} ms",
                canary.mean_millis(),
                stable.mean_millis()
            );
        }
        text
    }
}

/// Formats a number with commas between the thousands.
fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}
