//! Benchmarks a manager's decision logic in isolation: no disk, no network, one member. `tests/bench/run.sh decisions`
//! runs it; `--short` skips the larger swarms.

#![expect(clippy::unwrap_used, reason = "a benchmark may panic")]

mod host;
mod measures;
mod shapes;

use measures::{change, schedule, snapshot};

/// The same allocator as the daemon.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut wanted: Vec<String> = std::env::args().skip(1).collect();
    let short = wanted
        .iter()
        .position(|word| word == "--short")
        .map(|index| wanted.remove(index))
        .is_some();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|word| word == name);
    println!("| figure | unit | Shoal |\n|---|---|---|");
    if is_wanted("pass") {
        change(if short { &shapes::SMALL } else { &shapes::LARGE });
    }
    if is_wanted("snapshot") {
        snapshot(if short { &shapes::SMALL } else { &shapes::LARGE });
    }
    if is_wanted("scheduler") {
        let max_tasks = if short { 100_000 } else { u64::MAX };
        shapes::PENDING
            .iter()
            .filter(|shape| shape.tasks() <= max_tasks)
            .for_each(schedule);
    }
    // Run a single shape selected by its full name.
    shapes::PENDING
        .iter()
        .filter(|shape| wanted.contains(&shape.to_string()))
        .for_each(schedule);
}
