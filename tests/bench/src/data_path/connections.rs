//! Measures new connections per second, each exchanging one byte, against direct connections and against HAProxy. Also
//! measures connect latency at half of the peak rate.

use super::RunLength;
use super::compare::{interleaved, summarize_pairs};
use super::haproxy::Proxy;
use super::limits::{CONCURRENCY, PAIRS, PAIRS_SHORT, RUN_SECONDS, STEADY_CONCURRENCY, STEADY_SECONDS, STEADY_TRIES};
use super::load::{ClientOutput, run_client};
use super::path::{Route, Side, Target};
use super::table::{Figure, Figures};
use super::testbed::{Port, Testbed};

/// Number of tasks in the service.
const TASKS: usize = 2;

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    let pairs = if length == RunLength::Full { PAIRS } else { PAIRS_SHORT };
    for route in Route::ALL {
        // Use fresh tasks, so that they have no TIME_WAIT sockets from earlier runs.
        let target = Target::new(testbed, "pair", TASKS, 8110);
        let measurement = Measurement {
            testbed,
            target: &target,
            pairs,
        };
        let peak_rate = measurement.rate(route, figures);
        measurement.connect_latency(route, peak_rate / 2.0, figures);
        if !route.uses_vip() {
            measurement.compare_with_haproxy(route, figures);
        }
    }
}

struct Measurement<'a> {
    testbed: &'a Testbed,
    target: &'a Target<'a>,
    pairs: usize,
}

impl Measurement<'_> {
    /// Compares the connection rates and returns Shoal's.
    fn rate(&self, route: Route, figures: &mut Figures) -> f64 {
        let run = |side| self.closed_loop(route, side);
        let compared = interleaved(self.pairs, || run(Side::Direct), || run(Side::Shoal));
        figures.add(Figure {
            name: format!("new connections, {}", route.name()),
            unit: "1/s",
            baseline: Some(compared.baseline),
            shoal: compared.shoal,
            ratio: Some(compared.ratio),
            target: if route.uses_vip() {
                "at least 0.9"
            } else {
                "at least 0.7"
            },
        });
        compared.shoal
    }

    fn closed_loop(&self, route: Route, side: Side) -> f64 {
        let args = [
            "connections",
            &CONCURRENCY.to_string(),
            "0",
            &RUN_SECONDS.to_string(),
            "0",
        ];
        let output = run_client(&mut self.target.client(route, side, port(side), &args), RUN_SECONDS);
        assert_balanced(&output, &format!("{route:?} {side:?}"));
        output.rate("done_in_time")
    }

    /// Compares the 99th percentile of connect latency at a fixed rate.
    fn connect_latency(&self, route: Route, rate: f64, figures: &mut Figures) {
        let compared = summarize_pairs(&(0..self.pairs).map(|_| self.steady(route, rate)).collect::<Vec<_>>());
        figures.add(Figure {
            name: format!("p99 connect latency at {rate:.0}/s, {}", route.name()),
            unit: "us",
            baseline: Some(compared.baseline),
            shoal: compared.shoal,
            ratio: Some(compared.ratio),
            target: "at most 1.2",
        });
    }

    /// Returns the direct and the Shoal p99 latency from one run that alternates between both. Repeats a run that was
    /// too short of CPU to approach the rate, because its result is meaningless.
    fn steady(&self, route: Route, rate: f64) -> (f64, f64) {
        let rate_text = format!("{rate:.0}");
        let args = [
            "connections",
            &STEADY_CONCURRENCY.to_string(),
            &rate_text,
            &STEADY_SECONDS.to_string(),
            "0",
        ];
        for _ in 0..STEADY_TRIES {
            let mut client = self.target.client(route, Side::Shoal, Port::Byte, &args);
            client
                .arg("beside")
                .args(self.target.addresses(route, Side::Direct, Port::ByteDirect));
            let output = run_client(&mut client, STEADY_SECONDS);
            assert!(
                output.failed() < 1.0,
                "{route:?} at {rate:.0}/s: connections failed:\n{}",
                output.text()
            );
            if output.rate("done_in_time") > rate * 0.9 {
                return (output.value("connect_beside_p99_us"), output.value("connect_p99_us"));
            }
        }
        panic!("{route:?} did not reach {rate:.0} connections per second, half of its peak rate");
    }

    /// Compares a published port with HAProxy running on the same host and proxying to the servers on the tasks' host.
    fn compare_with_haproxy(&self, route: Route, figures: &mut Figures) {
        let proxy = Proxy::start(self.testbed, self.target, route);
        let through_proxy = || {
            let args = [
                "connections",
                &CONCURRENCY.to_string(),
                "0",
                &RUN_SECONDS.to_string(),
                "0",
                &proxy.address,
            ];
            let output = run_client(&mut self.testbed.external_client(&args), RUN_SECONDS);
            assert_balanced(&output, "HAProxy");
            output.rate("done_in_time")
        };
        let compared = interleaved(self.pairs, through_proxy, || self.closed_loop(route, Side::Shoal));
        figures.add(Figure {
            name: format!("new connections vs. HAProxy 2.6, {}", route.name()),
            unit: "1/s",
            baseline: Some(compared.baseline),
            shoal: compared.shoal,
            ratio: Some(compared.ratio),
            target: "at least 1.5",
        });
    }
}

fn port(side: Side) -> Port {
    if side == Side::Direct {
        Port::ByteDirect
    } else {
        Port::Byte
    }
}

/// Asserts that all connections succeeded and were spread over both tasks. Round-robin and random balancing both give
/// each task about half; a quarter or less cannot be chance.
fn assert_balanced(output: &ClientOutput, label: &str) {
    assert!(output.failed() < 1.0, "{label}: connections failed:\n{}", output.text());
    let answers: Vec<(&str, f64)> = output.values_with_prefix("answers_").collect();
    let done = output.value("done");
    assert_eq!(answers.len(), TASKS, "{label}: not every task responded: {answers:?}");
    assert!(
        answers.iter().all(|(_, count)| *count > done / 4.0),
        "{label}: uneven distribution: {answers:?}"
    );
}
