//! Measures the throughput and latency of one host's embedded DNS server.

use super::RunLength;
use super::compare::median;
use super::limits::{CONCURRENT_QUERIES, DNS_CLIENTS, PAIRS, PAIRS_SHORT, QUERIES_PER_SECOND, RUN_SECONDS};
use super::load::{BackgroundProcess, ClientOutput};
use super::table::Figures;
use super::testbed::{NETWORK, TASKS_HOST, Testbed};

/// The name to query. Every container can resolve it.
const NAME: &str = "client";

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    let constraint = format!("node.hostname==host{}", TASKS_HOST + 1);
    testbed.create(
        "asker",
        NETWORK,
        &["--replicas", &DNS_CLIENTS.to_string(), "--constraint", &constraint],
        &["wait"],
    );
    testbed.swarm.wait_running(0, "asker", DNS_CLIENTS, &[]);
    let containers: Vec<String> = (0..DNS_CLIENTS)
        .map(|number| testbed.container(TASKS_HOST, "asker", number))
        .collect();
    let rounds = if length == RunLength::Full { PAIRS } else { PAIRS_SHORT };
    let peak_rates = (0..rounds).map(|_| query_from_all(testbed, &containers, 0).0);
    figures.add_without_baseline(
        format!("DNS, {DNS_CLIENTS} containers on one host, {CONCURRENT_QUERIES} concurrent queries each"),
        "1/s",
        median(peak_rates),
        "at least 20000",
    );
    let each = QUERIES_PER_SECOND / u32::try_from(DNS_CLIENTS).unwrap_or(1);
    let p99 = (0..rounds).map(|_| query_from_all(testbed, &containers, each).1);
    figures.add_without_baseline(
        format!("p99 DNS latency at {QUERIES_PER_SECOND}/s, slowest container"),
        "ms",
        median(p99),
        "at most 2",
    );
    testbed.remove("asker");
}

/// Sends queries from all containers concurrently, at `query_rate` per second each (0 means unlimited). Returns the
/// total rate and the highest p99 latency in ms.
fn query_from_all(testbed: &Testbed, containers: &[String], query_rate: u32) -> (f64, f64) {
    let seconds = RUN_SECONDS + 1;
    let name = format!("{NAME}.{NETWORK}");
    let args = [
        "resolve",
        &CONCURRENT_QUERIES.to_string(),
        &query_rate.to_string(),
        &seconds.to_string(),
        "127.0.0.11",
        &name,
    ];
    let start = |(number, container): (usize, &String)| {
        let output = testbed.directory().join(format!("asker-{number}.txt"));
        BackgroundProcess::start(&mut testbed.exec_in(TASKS_HOST, container, &args), output)
    };
    let running: Vec<BackgroundProcess> = containers.iter().enumerate().map(start).collect();
    let outputs: Vec<ClientOutput> = running.into_iter().map(BackgroundProcess::finish).collect();
    for one in &outputs {
        assert!(
            one.value("wrong") + one.value("lost") < 1.0,
            "not every query was answered:\n{}",
            one.text()
        );
    }
    let rate = outputs.iter().map(|one| one.rate("done")).sum();
    (
        rate,
        outputs
            .iter()
            .map(|one| one.value("query_p99_us") / 1e3)
            .fold(0.0, f64::max),
    )
}
