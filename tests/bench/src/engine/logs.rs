//! The CPU time that each client needs to print a long log from the same daemon.

use shoal_cluster_tests::{Client, Engine};

use super::testbed::{Samples, Testbed, time};
use crate::footprint::children_cpu_ms;
use crate::table::{Row, Table};

const LOGS: Row = Row {
    name: "the client's CPU time for `logs` of 100,000 lines",
    unit: "ms",
    target: "1",
};

pub(super) fn measure(testbed: &Testbed, table: &mut Table) {
    let daemon = testbed.shoal();
    daemon.time(&[
        "run",
        "--name",
        "talker",
        &testbed.shell,
        "seq",
        "-w",
        "1000000",
        "1099999",
    ]);
    let mut samples = Samples::default();
    for _ in testbed.rounds("logs", 9) {
        for (client, column) in [(Client::Docker, Engine::Docker), (Client::Shoal, Engine::Shoal)] {
            let before = children_cpu_ms();
            time(daemon.command(client).args(["logs", "talker"]));
            samples.add(LOGS, column, children_cpu_ms() - before);
        }
    }
    daemon.time(&["rm", "talker"]);
    samples.report(table);
}
