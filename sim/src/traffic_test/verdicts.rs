//! Statistical tests of canary releases, from the first request to the verdict.
//!
//! Each proxy splits its requests between two sides, the stable version and the canary, and reports the outcomes. The
//! leader's [`Judge`] then decides whether to promote the canary or to roll it back.

use std::time::Duration;

use shoal_manager_core::traffic::judge::{Judge, Verdict};
use shoal_proto::model::{RequestFault, RequestOutcome, Share, Side, TrafficSplit};

use crate::rng::SimRng;

const RUNS: u64 = 1000;
const REPORT_PERIOD: Duration = Duration::from_millis(250);

/// One value for each version.
#[derive(Debug, Clone, Copy)]
struct BySide {
    stable: u64,
    canary: u64,
}

impl BySide {
    fn of(self, side: Side) -> u64 {
        match side {
            Side::Stable => self.stable,
            Side::Canary => self.canary,
        }
    }
}

const fn stable_vs_canary(stable: u64, canary: u64) -> BySide {
    BySide { stable, canary }
}

const fn both_sides(value: u64) -> BySide {
    stable_vs_canary(value, value)
}

/// The load on a service, and how its two versions behave under it.
#[derive(Debug, Clone, Copy)]
struct Traffic {
    canary_percent: u32,
    requests_per_second: u32,
    proxies: usize,
    /// How many of a million requests begin a burst of failures.
    bursts_per_million: BySide,
    /// The number of consecutive requests that a burst fails.
    burst_length: u32,
    /// How the requests of a burst fail.
    fault: RequestFault,
    /// A burst fails the next requests of both versions, as an outage of their database does.
    is_shared: bool,
    latency_millis: BySide,
}

/// Both versions behave alike, and fail one request in a thousand.
const EQUAL: Traffic = Traffic {
    canary_percent: 10,
    requests_per_second: 200,
    proxies: 1,
    bursts_per_million: both_sides(1000),
    burst_length: 1,
    fault: RequestFault::Error,
    is_shared: false,
    latency_millis: both_sides(20),
};

/// The verdict on one canary, and how many requests it had received and failed by then.
struct Run {
    verdict: Verdict,
    requests: u64,
    errors: u64,
}

struct Proxy {
    split: TrafficSplit,
    next_report_at: Duration,
}

impl Traffic {
    /// Returns this traffic, and variants with a larger canary share, more proxies and more load.
    fn setups(self) -> [Self; 4] {
        [
            self,
            Self {
                canary_percent: 20,
                ..self
            },
            Self { proxies: 3, ..self },
            Self {
                requests_per_second: 2000,
                proxies: 3,
                ..self
            },
        ]
    }

    /// Sends requests until the judge has decided, for at most a simulated hour.
    fn run(self, seed: u64) -> Run {
        let mut rng = SimRng::new(seed);
        let basis_points = self.canary_percent * 100;
        let share = Share(basis_points);
        let mut judge = Judge::new(share);
        let mut proxies: Vec<_> = (0..self.proxies)
            .map(|_| Proxy {
                split: TrafficSplit::default(),
                next_report_at: rng.millis(0..250),
            })
            .collect();
        let mut run = Run {
            verdict: Verdict::Wait,
            requests: 0,
            errors: 0,
        };
        // The requests that each side's current burst has yet to fail. Shared bursts use only the stable side's count.
        let mut stable_errors_left = 0_u32;
        let mut canary_errors_left = 0_u32;
        let mut now = Duration::ZERO;
        while matches!(run.verdict, Verdict::Wait | Verdict::TooLittleTraffic) && now.as_secs() < 3600 {
            now += Duration::from_secs(1) / self.requests_per_second;
            let proxy = &mut proxies[rng.index(self.proxies)];
            let chosen = proxy.split.choose(share, rng.bits(), now);
            let side = chosen.unwrap_or(Side::Stable);
            let errors_left = if self.is_shared || side == Side::Stable {
                &mut stable_errors_left
            } else {
                &mut canary_errors_left
            };
            let outcome = self.serve(side, errors_left, &mut rng);
            if side == Side::Canary {
                run.requests += 1;
                run.errors += u64::from(outcome == RequestOutcome::Failure(self.fault));
            }
            // A request for which the split chose no side is not counted.
            let must_report_now = match chosen {
                Some(side) => proxy.split.record(side, outcome, now),
                None => false,
            };
            if must_report_now || now >= proxy.next_report_at {
                proxy.next_report_at = now + REPORT_PERIOD;
                judge.add(&proxy.split.take_counts(), now);
                run.verdict = judge.verdict(now);
            }
        }
        run
    }

    /// Simulates one request to a side. `errors_left` counts the requests that the current burst has yet to fail.
    fn serve(self, side: Side, errors_left: &mut u32, rng: &mut SimRng) -> RequestOutcome {
        let begins_burst = rng.bits() % 1_000_000 < self.bursts_per_million.of(side);
        let is_slow = rng.bits().is_multiple_of(50);
        if begins_burst {
            *errors_left = self.burst_length;
        }
        if *errors_left > 0 {
            *errors_left -= 1;
            return RequestOutcome::Failure(self.fault);
        }
        let slowdown = if is_slow { 30 } else { 1 };
        RequestOutcome::Success(Duration::from_millis(self.latency_millis.of(side) * slowdown))
    }
}

#[test]
fn one_percent_more_errors_is_found_within_1500_requests() {
    let base = Traffic {
        bursts_per_million: stable_vs_canary(1000, 11_000),
        ..EQUAL
    };
    for traffic in base.setups() {
        let needed = |run: Run| {
            if run.verdict == Verdict::RollBack("had more errors") {
                run.requests
            } else {
                u64::MAX
            }
        };
        let mut requests: Vec<u64> = (0..RUNS).map(|seed| needed(traffic.run(seed))).collect();
        requests.sort();
        let missed = requests.iter().filter(|count| **count == u64::MAX).count();
        let median = requests[requests.len() / 2];
        let percentile_95 = requests[requests.len() * 95 / 100];
        println!("{traffic:?}: median {median}, 95% {percentile_95}, missed {missed}");
        assert!(percentile_95 <= 1500);
    }
}

#[test]
fn equal_versions_are_promoted_even_with_errors_in_bursts() {
    let in_bursts = Traffic {
        burst_length: 10,
        ..EQUAL
    };
    let outages = Traffic {
        is_shared: true,
        burst_length: 100,
        bursts_per_million: both_sides(300),
        ..EQUAL
    };
    for traffic in [EQUAL, in_bursts, outages].into_iter().flat_map(Traffic::setups) {
        let alarms = (0..RUNS)
            .filter(|seed| traffic.run(*seed).verdict != Verdict::Promote)
            .count();
        println!("{traffic:?}: {alarms} false alarms");
        assert!(alarms < 10);
    }
}

/// At this rate, the pause after an error cuts most reports short, which must not bias the test.
#[test]
fn equal_versions_are_promoted_under_heavy_load() {
    let traffic = Traffic {
        requests_per_second: 20_000,
        ..EQUAL
    };
    let alarms = (0..100)
        .filter(|seed| traffic.run(*seed).verdict != Verdict::Promote)
        .count();
    assert!(alarms <= 2, "{alarms}");
}

#[test]
fn a_version_that_always_fails_gets_at_most_20_requests() {
    let broken = Traffic {
        bursts_per_million: stable_vs_canary(1000, 1_000_000),
        ..EQUAL
    };
    let under_heavy_load = Traffic {
        canary_percent: 50,
        proxies: 20,
        requests_per_second: 50_000,
        ..broken
    };
    for traffic in broken.setups().into_iter().chain([under_heavy_load]) {
        for run in (0..100).map(|seed| traffic.run(seed)) {
            assert!(
                matches!(run.verdict, Verdict::RollBack(_)) && run.errors <= 20,
                "{traffic:?}: {}",
                run.errors
            );
        }
    }
}

#[test]
fn a_version_that_mostly_fails_is_not_taken_for_one_burst() {
    let base = Traffic {
        bursts_per_million: stable_vs_canary(1000, 700_000),
        ..EQUAL
    };
    for traffic in base.setups() {
        for run in (0..100).map(|seed| traffic.run(seed)) {
            assert!(
                matches!(run.verdict, Verdict::RollBack(_)) && run.requests <= 500,
                "{traffic:?}: {}",
                run.requests
            );
        }
    }
}

#[test]
fn a_version_with_more_4xx_responses_or_hung_requests_is_rolled_back() {
    let cases = [
        (
            RequestFault::ClientError,
            stable_vs_canary(10_000, 1_000_000),
            "refused every request",
        ),
        (
            RequestFault::ClientError,
            stable_vs_canary(10_000, 200_000),
            "had more 4xx responses",
        ),
        (
            RequestFault::ClientError,
            stable_vs_canary(100_000, 600_000),
            "had more 4xx responses",
        ),
        (
            RequestFault::Stall,
            stable_vs_canary(1000, 1_000_000),
            "left every request hanging",
        ),
        (
            RequestFault::Stall,
            stable_vs_canary(1000, 300_000),
            "left more requests hanging",
        ),
    ];
    for (fault, bursts_per_million, reason) in cases {
        let base = Traffic {
            fault,
            bursts_per_million,
            ..EQUAL
        };
        for traffic in base.setups() {
            for seed in 0..20 {
                assert_eq!(traffic.run(seed).verdict, Verdict::RollBack(reason), "{traffic:?}");
            }
        }
    }
}

#[test]
fn crawlers_long_polls_and_a_few_stale_pages_do_not_fail_a_version() {
    let cases = [
        (RequestFault::ClientError, both_sides(200_000)),
        (RequestFault::ClientError, stable_vs_canary(0, 5000)),
        (RequestFault::Stall, both_sides(50_000)),
    ];
    for (fault, bursts_per_million) in cases {
        let traffic = Traffic {
            fault,
            bursts_per_million,
            proxies: 3,
            ..EQUAL
        };
        let alarms = (0..100)
            .filter(|seed| traffic.run(*seed).verdict != Verdict::Promote)
            .count();
        assert!(alarms <= 2, "{traffic:?}: {alarms}");
    }
}

#[test]
fn only_a_difference_in_latency_that_matters_is_rolled_back() {
    let cases = [
        (stable_vs_canary(20, 80), Verdict::RollBack("was slower")),
        (stable_vs_canary(20, 22), Verdict::Promote),
        (stable_vs_canary(1, 2), Verdict::Promote),
    ];
    for (latency_millis, expected) in cases {
        let base = Traffic {
            latency_millis,
            bursts_per_million: both_sides(0),
            ..EQUAL
        };
        for traffic in base.setups() {
            for seed in 0..20 {
                assert_eq!(traffic.run(seed).verdict, expected, "{traffic:?}");
            }
        }
    }
}

#[test]
fn there_is_no_verdict_without_enough_successes() {
    let seed = 1;
    let sparse = Traffic {
        requests_per_second: 1,
        ..EQUAL
    };
    assert_eq!(sparse.run(seed).verdict, Verdict::TooLittleTraffic);
    let both_broken = Traffic {
        bursts_per_million: both_sides(1_000_000),
        ..EQUAL
    };
    assert_eq!(both_broken.run(seed).verdict, Verdict::TooLittleTraffic);
}
