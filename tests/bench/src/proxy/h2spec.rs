//! Compares the proxy's conformance to HTTP/2 with its peers', by h2spec.

use std::collections::BTreeSet;

use super::peers::{self, NAMES};
use super::site::{self, shell};

pub(super) fn measure() {
    crate::interrupt::watch();
    let swarm = site::start(1);
    if shell(&swarm, 0, "command -v h2spec || true").is_empty() {
        println!("Skipped h2spec, because it is not on the PATH.\n");
        return;
    }
    let proxies = peers::start(&swarm);
    // It exits with 1 if a case fails.
    let reports = proxies.each_ref().map(|proxy| {
        shell(
            &swarm,
            0,
            &format!(
                "h2spec --tls --insecure --timeout 1 -h localhost -p {} || true",
                proxy.port
            ),
        )
    });
    for (name, report) in NAMES.iter().zip(&reports) {
        println!(
            "{name}: {}",
            report.lines().rfind(|line| line.contains(" tests, ")).expect(report)
        );
    }
    let [shoal, nginx, ..] = reports.each_ref().map(|report| failures(report));
    println!(
        "Failures that nginx passes: {:#?}\n",
        shoal.difference(&nginx).collect::<Vec<_>>()
    );
}

/// Returns each failed case with the heading of its section.
fn failures(report: &str) -> BTreeSet<String> {
    let summary = report.split_once("Failures:").unwrap_or_default().1;
    let mut section = "";
    let mut cases = BTreeSet::new();
    for line in summary.lines().map(str::trim) {
        if let Some(case) = line.strip_prefix("× ") {
            cases.insert(format!("{section}, {case}"));
        } else if line.starts_with(|first: char| first.is_ascii_digit()) {
            section = line;
        }
    }
    cases
}
