//! Benchmarks Shoal against Debian's docker.io in swarm mode, with the same Docker CLI commands in one run. Also
//! compares Shoal's data path with direct connections and HAProxy. Results: docs/reference/performance.md.

mod access;
mod against;
mod bridge;
mod data_path;
mod encryption;
mod engine;
mod footprint;
mod form;
mod growth;
mod history;
mod image_fan_out;
mod interrupt;
mod measure;
mod measurement;
mod metrics;
mod moves;
mod oci_runtime;
mod proxy;
mod releases;
mod standby;
mod table;

use data_path::RunLength;
use shoal_cluster_tests::Engine;

fn main() {
    shoal_cluster_tests::poll_closely();
    let mut selected: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, other, names @ ..] = &selected[..]
        && flag == "--against"
    {
        std::process::exit(against::compare(other.as_ref(), names));
    }
    let mut flag = |name| {
        selected
            .iter()
            .position(|word| word == name)
            .map(|position| selected.remove(position))
            .is_some()
    };
    let (shoal_only, short) = (flag("--shoal-alone"), flag("--short"));
    let known: Vec<&str> = measure::ALL
        .iter()
        .map(|measurement| measurement.name)
        .chain(data_path::names())
        .chain([engine::NAME, engine::pull::NAME, engine::run::NAME])
        .chain(proxy::ALL.map(|(name, _)| name))
        .chain([oci_runtime::NAME])
        .collect();
    if let Some(unknown) = selected.iter().find(|name| !known.contains(&name.as_str())) {
        eprintln!(
            "unknown benchmark {unknown}; available benchmarks: {}",
            known.join(", ")
        );
        std::process::exit(2);
    }
    let engines: &[Engine] = if shoal_only {
        &[Engine::Shoal]
    } else {
        &[Engine::Docker, Engine::Shoal]
    };
    let mut table = table::Table::new();
    for measurement in measure::ALL {
        if !selected.is_empty() && !selected.iter().any(|name| name == measurement.name) {
            continue;
        }
        for &engine in engines {
            eprintln!("measuring {} with {engine:?}", measurement.name);
            for (row, value) in (measurement.run)(engine) {
                table.add(row, engine, value);
            }
        }
    }
    if !table.is_empty() {
        println!("{table}");
    }
    let length = if short { RunLength::Short } else { RunLength::Full };
    data_path::measure(&selected, length);
    for (name, measure) in proxy::ALL {
        if selected.is_empty() || selected.iter().any(|it| it == name) {
            measure();
        }
    }
    if selected.is_empty() || selected.iter().any(|name| name == oci_runtime::NAME) {
        oci_runtime::measure(length);
    }
    engine::measure(&selected, engines, length);
}
