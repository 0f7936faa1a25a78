//! Push, save and pull of a 400 MB image, and the daemon's memory meanwhile.

use std::fs;

use super::builds::Builder;
use super::contexts;
use super::testbed::{Daemon, Samples, Testbed};
use crate::footprint::{mib, peak_resident_kib};
use crate::table::{Row, Table};

const PUSH: Row = Row {
    name: "push a built image of 400 MB",
    unit: "s",
    target: "1.5 times faster",
};
const SAVE: Row = Row {
    name: "save it",
    unit: "s",
    target: "1.5 times faster",
};
const PULL: Row = Row {
    name: "pull it",
    unit: "s",
    target: "3 times faster",
};
const MEMORY: Row = Row {
    name: "the daemon's peak RSS in any push or save",
    unit: "MiB",
    target: "at most 100",
};

/// Each layer has 1,000 files of 100 kB.
const LAYERS: [&str; 4] = ["a", "b", "c", "d"];

pub(super) fn measure(testbed: &Testbed, table: &mut Table) {
    let steps = LAYERS.map(|layer| format!("COPY {layer} /{layer}\n")).concat();
    let context = testbed.context("large", &format!("FROM scratch\n{steps}"));
    for layer in LAYERS {
        contexts::write_files(&context.join(layer), 1000, 100_000);
    }
    let (mut samples, mut peaks) = (Samples::default(), vec![0; testbed.daemons.len()]);
    for round in testbed.rounds("push, save and pull", 3) {
        let reference = |daemon: &Daemon| format!("{}/large{}:{round}", testbed.registry, daemon.host.number);
        for (daemon, peak) in testbed.daemons.iter().zip(&mut peaks) {
            let image = reference(daemon);
            // No daemon and no registry has seen these layers.
            for layer in LAYERS {
                fs::write(context.join(layer).join("name"), &image).expect("failed to write to the context");
            }
            Builder::Classic.build(daemon, &context, &image, &[]);
            let pid = daemon.host.pid().expect("the daemon is running").to_string();
            fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("failed to reset the peak RSS");
            samples.add(PUSH, daemon.engine, daemon.time(&["push", &image]));
            samples.add(SAVE, daemon.engine, daemon.time(&["save", &image]));
            *peak = peak_resident_kib(&pid).max(*peak);
            daemon.remove(&image);
        }
        // All daemons pull the same blobs.
        let image = reference(&testbed.daemons[0]);
        for daemon in &testbed.daemons {
            samples.add(PULL, daemon.engine, daemon.time(&["pull", &image]));
            daemon.remove(&image);
        }
    }
    samples.report(table);
    for (daemon, peak) in testbed.daemons.iter().zip(peaks) {
        table.add(MEMORY, daemon.engine, mib(peak));
    }
}
