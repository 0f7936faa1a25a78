//! Runs three managers for an hour under releases, requests, backups and restarts, and fails unless their use of memory,
//! descriptors, threads, mounts and disk levels off. `tests/soak.sh` runs it.
//!
//! A restart would hide a leak, so only the third daemon restarts, and no keeper or proxy does.

mod series;
mod usage;
mod workload;

use std::time::{Duration, Instant};

use shoal_cluster_tests::{HttpPoller, hold_for};

use usage::Usage;
use workload::Workload;

/// The shortest time from the start of one round to that of the next.
const ROUND: Duration = Duration::from_secs(15);

/// The pause before a sample, in which the daemons finish the round's background work.
const SETTLE: Duration = Duration::from_secs(3);

/// Requests per second. This rate fills the access log that each proxy keeps in memory during the warm-up.
const ROUTE_RATE: u32 = 90;
const PUBLISHED_PORT_RATE: u32 = 6;

#[test]
#[ignore = "takes an hour; tests/soak.sh runs it"]
fn resource_use_levels_off() {
    let minutes = std::env::var("SHOAL_SOAK_MINUTES").map_or(60, |text| text.parse().unwrap());
    let mut workload = Workload::start();
    let pollers = [(80, ROUTE_RATE), (8080, PUBLISHED_PORT_RATE)].map(|(port, rate)| {
        let addresses = workload.swarm.hosts.iter().map(|host| host.port(port)).collect();
        HttpPoller::start(workload.swarm.external_namespace(), addresses, rate)
    });
    let mut usage = Usage::default();
    let started = Instant::now();
    let mut round = 0;
    while started.elapsed() < Duration::from_mins(minutes) {
        let round_started = Instant::now();
        round += 1;
        workload.run_round(round);
        hold_for(ROUND.saturating_sub(round_started.elapsed()).max(SETTLE), || {});
        workload.scrape_metrics();
        usage.sample(&workload.swarm);
        println!("round {round} ended after {} s", started.elapsed().as_secs());
    }
    let results: Vec<_> = pollers.into_iter().flat_map(HttpPoller::finish).collect();
    let failed: Vec<_> = results.iter().filter(|result| result.response.is_err()).collect();
    println!(
        "{usage}\n{} requests, of which {} failed: {:?}",
        results.len(),
        failed.len(),
        failed.first()
    );
    workload.assert_done(round, minutes);
    // Other tests check that no request fails. This shows only that the load was real.
    assert!(
        failed.len() * 1000 < results.len(),
        "more than one request in a thousand failed"
    );
    let violations = usage.violations();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
