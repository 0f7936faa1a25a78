//! Golden tests of the reconcilers, driven by the scripts in `tests/scripts`.

#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test reads and writes its scripts"
)]

mod golden;

use golden::run_script;

#[test]
fn replicated() {
    run_script("replicated.txt");
}

#[test]
fn global() {
    run_script("global.txt");
}

#[test]
fn jobs() {
    run_script("jobs.txt");
}

#[test]
fn restart() {
    run_script("restart.txt");
}

#[test]
fn update() {
    run_script("update.txt");
}

#[test]
fn compose() {
    run_script("compose.txt");
}

#[test]
fn grace_period() {
    run_script("grace_period.txt");
}

#[test]
fn pressure() {
    run_script("pressure.txt");
}

#[test]
fn migrations() {
    run_script("migrations.txt");
}

#[test]
fn slots_on() {
    run_script("slots_on.txt");
}

#[test]
fn rebalance() {
    run_script("rebalance.txt");
    run_script("rebalance_jobs.txt");
}

#[test]
fn reaper() {
    run_script("reaper.txt");
}

#[test]
fn allocator() {
    run_script("allocator.txt");
}

#[test]
fn networks() {
    run_script("networks.txt");
}

#[test]
fn scheduler() {
    run_script("scheduler.txt");
}

#[test]
fn generic_resources() {
    run_script("generic_resources.txt");
}

#[test]
fn nodes() {
    run_script("nodes.txt");
}

#[test]
fn dry_run() {
    run_script("dry_run.txt");
}

#[test]
fn failure_analysis() {
    run_script("failure_analysis.txt");
}

#[test]
fn explanations() {
    run_script("explanations.txt");
}

#[test]
fn attachments() {
    run_script("attachments.txt");
}

#[test]
fn cron() {
    run_script("cron.txt");
}

#[test]
fn leases() {
    run_script("leases.txt");
}

#[test]
fn volumes() {
    run_script("volumes.txt");
}
