//! Opens more consecutive connections from one source than it has ephemeral ports. Each must connect on its first SYN.

use super::RunLength;
use super::limits::{CONCURRENCY, CONSECUTIVE_CONNECTIONS};
use super::load::{ClientOutput, run_client};
use super::path::{Route, Side, Target};
use super::table::Figures;
use super::testbed::{Port, Testbed};

pub(super) fn measure(testbed: &Testbed, _length: RunLength, figures: &mut Figures) {
    for route in Route::ALL {
        // Use fresh tasks, so that they have no TIME_WAIT sockets from earlier runs.
        let target = Target::new(testbed, "row", 2, 8120);
        let args = [
            "connections",
            &CONCURRENCY.to_string(),
            "0",
            "60",
            &CONSECUTIVE_CONNECTIONS.to_string(),
        ];
        let output = run_client(&mut target.client(route, Side::Shoal, Port::Byte, &args), 60);
        report(&output, route.name(), figures);
    }
    let target = Target::new(testbed, "row", 2, 8120);
    let hosts = target.published_addresses(Port::Byte);
    let args = [
        "connections",
        &CONCURRENCY.to_string(),
        "0",
        "60",
        &CONSECUTIVE_CONNECTIONS.to_string(),
    ];
    let args: Vec<&str> = args.into_iter().chain(hosts.iter().map(String::as_str)).collect();
    report(
        &run_client(&mut testbed.external_client(&args), 60),
        "mesh, round-robin over all hosts",
        figures,
    );
}

fn report(output: &ClientOutput, route: &str, figures: &mut Figures) {
    let attempted = output.value("done") + output.failed();
    assert!(
        (attempted - f64::from(CONSECUTIVE_CONNECTIONS)).abs() < 0.5,
        "unexpected number of connection attempts: {attempted}\n{}",
        output.text()
    );
    let name = |what| format!("{CONSECUTIVE_CONNECTIONS} consecutive connections, {route}: {what}");
    figures.add_without_baseline(name("SYN retransmissions"), "", output.value("openings_repeated"), "0");
    figures.add_without_baseline(name("failed"), "", output.failed(), "0");
    figures.add_without_baseline(
        name("slowest connect"),
        "ms",
        output.value("connect_max_us") / 1e3,
        "below 1000",
    );
}
