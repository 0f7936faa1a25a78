//! Measures the throughput of unthrottled TCP streams, as counted by the receiver.

use super::RunLength;
use super::compare::interleaved;
use super::limits::{LINK_GIGABITS, PAIRS, PAIRS_SHORT, RUN_SECONDS, STREAMS};
use super::load::run_client;
use super::path::{Route, Side, Target};
use super::table::{Figure, Figures};
use super::testbed::{OTHER_HOST, Port, Testbed};

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    // Use one task, because streams would be spread randomly over several.
    let target = Target::new(testbed, "solo", 1, 8100);
    let pairs = if length == RunLength::Full { PAIRS } else { PAIRS_SHORT };
    let mut compare = |route: Route, links: &str| {
        for streams in [1, STREAMS] {
            let run = |side| stream(testbed, &target, (route, side), streams);
            let compared = interleaved(pairs, || run(Side::Direct), || run(Side::Shoal));
            let plural = if streams == 1 { "" } else { "s" };
            figures.add(Figure {
                name: format!("throughput{links}, {}, {streams} stream{plural}", route.name()),
                unit: "GB/s",
                baseline: Some(compared.baseline),
                shoal: compared.shoal,
                ratio: Some(compared.ratio),
                target: if route.uses_vip() {
                    "at least 0.95"
                } else {
                    "at least 0.85"
                },
            });
        }
    };
    for route in Route::ALL {
        compare(route, "");
    }
    // Unthrottled links are CPU-bound, and all hosts share the CPUs, so an extra hop adds cost to every byte. Repeat
    // the cross-host routes at a realistic link speed.
    testbed.swarm.lan.limit_links(LINK_GIGABITS);
    for route in [Route::VipAcross, Route::PortAcross] {
        compare(route, &format!(" on {LINK_GIGABITS} Gbit/s links"));
    }
    testbed.swarm.lan.remove_link_limits();
}

/// Runs one measurement and returns GB/s. Checks that traffic crossed between hosts only if it should.
fn stream(testbed: &Testbed, target: &Target<'_>, (route, side): (Route, Side), streams: u32) -> f64 {
    let before = testbed.uplink_bytes(OTHER_HOST);
    let args = ["stream", &streams.to_string(), &RUN_SECONDS.to_string()];
    let output = run_client(&mut target.client(route, side, Port::Bulk, &args), RUN_SECONDS);
    let (bytes, crossed) = (output.value("bytes"), testbed.uplink_bytes(OTHER_HOST) - before);
    assert!(
        bytes > 1e6,
        "{route:?} {side:?} transferred almost no data:\n{}",
        output.text()
    );
    // Control plane traffic is negligible.
    let expected = if route.crosses_hosts(side) {
        crossed > bytes
    } else {
        crossed < bytes / 100.0
    };
    assert!(
        expected,
        "{route:?} {side:?}: {crossed} of {bytes} bytes went through the other host"
    );
    output.rate("bytes") / 1e9
}
