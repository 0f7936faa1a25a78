//! What deciders answer, as scripts.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test reads and writes its scripts")]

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
fn grace_period() {
    run_script("grace_period.txt");
}

#[test]
fn shortages() {
    run_script("shortages.txt");
}

#[test]
fn moves() {
    run_script("moves.txt");
}

#[test]
fn balance() {
    run_script("balance.txt");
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
fn generic() {
    run_script("generic.txt");
}

#[test]
fn nodes() {
    run_script("nodes.txt");
}

#[test]
fn forecasts() {
    run_script("forecasts.txt");
}

#[test]
fn survival() {
    run_script("survival.txt");
}

#[test]
fn explanations() {
    run_script("explanations.txt");
}

#[test]
fn guests() {
    run_script("guests.txt");
}

#[test]
fn timetables() {
    run_script("timetables.txt");
}

#[test]
fn leases() {
    run_script("leases.txt");
}

#[test]
fn volumes() {
    run_script("volumes.txt");
}
