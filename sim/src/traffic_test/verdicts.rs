//! The proxies' split and the leader's judge, from the first request to the verdict.

use std::time::Duration;

use shoal_manager_core::traffic::judge::{Judge, Verdict};
use shoal_proto::model::{RequestFault, RequestOutcome, Share, Side, TrafficSplit};

use crate::rng::SimRng;

const RUNS: u64 = 1000;
const REPORT_PERIOD: Duration = Duration::from_millis(250);

/// Pairs are by [`Side`].
#[derive(Debug, Clone, Copy)]
struct Traffic {
    percent: u32,
    per_second: u32,
    proxies: usize,
    /// Bursts per million requests.
    bursts: [u64; 2],
    burst_length: u32,
    /// A request that stalls never ends.
    fault: RequestFault,
    /// A burst fails the next requests of both versions, as an outage of their database does.
    is_shared: bool,
    millis: [u64; 2],
}

const EQUAL: Traffic = Traffic {
    percent: 10,
    per_second: 200,
    proxies: 1,
    bursts: [1000; 2],
    burst_length: 1,
    fault: RequestFault::Error,
    is_shared: false,
    millis: [20; 2],
};

/// The requests and errors are the canary's.
struct Run {
    verdict: Verdict,
    requests: u64,
    errors: u64,
}

impl Traffic {
    fn setups(self) -> [Self; 4] {
        [
            self,
            Self { percent: 20, ..self },
            Self { proxies: 3, ..self },
            Self {
                per_second: 2000,
                proxies: 3,
                ..self
            },
        ]
    }

    fn run(self, seed: u64) -> Run {
        let mut rng = SimRng::new(seed);
        let share = Share(self.percent * 100);
        let mut judge = Judge::new(share);
        let mut proxies: Vec<_> = (0..self.proxies)
            .map(|_| (TrafficSplit::default(), rng.millis(0..250)))
            .collect();
        let mut run = Run {
            verdict: Verdict::Wait,
            requests: 0,
            errors: 0,
        };
        let mut errors_left = [0_u32; 2];
        let mut now = Duration::ZERO;
        while matches!(run.verdict, Verdict::Wait | Verdict::TooLittleTraffic) && now.as_secs() < 3600 {
            now += Duration::from_secs(1) / self.per_second;
            let (split, report_at) = &mut proxies[rng.index(self.proxies)];
            let chosen = split.choose(share, rng.bits(), now);
            let side = chosen.unwrap_or(Side::Stable);
            let left = &mut errors_left[if self.is_shared { 0 } else { side as usize }];
            if rng.bits() % 1_000_000 < self.bursts[side as usize] {
                *left = self.burst_length;
            }
            // One request in 50 is 30 times as slow.
            let millis = self.millis[side as usize] * if rng.bits().is_multiple_of(50) { 30 } else { 1 };
            let outcome = if *left > 0 {
                RequestOutcome::Failure(self.fault)
            } else {
                RequestOutcome::Success(Duration::from_millis(millis))
            };
            *left = left.saturating_sub(1);
            if side == Side::Canary {
                run.requests += 1;
                run.errors += u64::from(outcome == RequestOutcome::Failure(self.fault));
            }
            if (chosen.is_some() && split.record(side, outcome, now)) || now >= *report_at {
                *report_at = now + REPORT_PERIOD;
                judge.add(&split.take_counts(), now);
                run.verdict = judge.verdict(now);
            }
        }
        run
    }
}

#[test]
fn one_percent_more_errors_is_found_within_1500_requests() {
    for traffic in (Traffic {
        bursts: [1000, 11_000],
        ..EQUAL
    })
    .setups()
    {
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
        println!(
            "{traffic:?}: median {}, 95% {}, missed {missed}",
            requests[500], requests[950]
        );
        assert!(requests[950] <= 1500);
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
        bursts: [300; 2],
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
        per_second: 20_000,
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
        bursts: [1000, 1_000_000],
        ..EQUAL
    };
    for traffic in broken.setups().into_iter().chain([Traffic {
        percent: 50,
        proxies: 20,
        per_second: 50_000,
        ..broken
    }]) {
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
    for traffic in (Traffic {
        bursts: [1000, 700_000],
        ..EQUAL
    })
    .setups()
    {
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
    for (fault, bursts, reason) in [
        (RequestFault::ClientError, [10_000, 1_000_000], "refused every request"),
        (RequestFault::ClientError, [10_000, 200_000], "had more 4xx responses"),
        (RequestFault::ClientError, [100_000, 600_000], "had more 4xx responses"),
        (RequestFault::Stall, [1000, 1_000_000], "left every request hanging"),
        (RequestFault::Stall, [1000, 300_000], "left more requests hanging"),
    ] {
        for traffic in (Traffic { fault, bursts, ..EQUAL }).setups() {
            (0..20).for_each(|seed| assert_eq!(traffic.run(seed).verdict, Verdict::RollBack(reason), "{traffic:?}"));
        }
    }
}

#[test]
fn crawlers_long_polls_and_a_few_stale_pages_do_not_fail_a_version() {
    for (fault, bursts) in [
        (RequestFault::ClientError, [200_000; 2]),
        (RequestFault::ClientError, [0, 5000]),
        (RequestFault::Stall, [50_000; 2]),
    ] {
        let traffic = Traffic {
            fault,
            bursts,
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
    for (millis, expected) in [
        ([20, 80], Verdict::RollBack("was slower")),
        ([20, 22], Verdict::Promote),
        ([1, 2], Verdict::Promote),
    ] {
        for traffic in (Traffic {
            millis,
            bursts: [0; 2],
            ..EQUAL
        })
        .setups()
        {
            (0..20).for_each(|seed| assert_eq!(traffic.run(seed).verdict, expected, "{traffic:?}"));
        }
    }
}

#[test]
fn there_is_no_verdict_without_enough_successes() {
    assert_eq!(
        Traffic { per_second: 1, ..EQUAL }.run(1).verdict,
        Verdict::TooLittleTraffic
    );
    assert_eq!(
        Traffic {
            bursts: [1_000_000; 2],
            ..EQUAL
        }
        .run(1)
        .verdict,
        Verdict::TooLittleTraffic
    );
}
