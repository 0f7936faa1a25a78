//! Runs the scenarios in `scenarios/` against Shoal and Debian's dockerd, and compares their output. Only the scenarios
//! that docs/reference/compatibility.md lists may differ, and those must. See README.md.

mod compose;
mod copy;
mod daemons;
mod manual;
mod runtime;
mod scenario;
mod verdict;

use std::collections::BTreeSet;

use daemons::Daemons;

/// Runs one file's scenarios in order on a new pair of daemons, and reports all failures together.
fn compare(file: &str) {
    let (daemons, listed) = (Daemons::start(file), manual::listed_scenarios());
    let failures: Vec<String> = scenario::names(file)
        .iter()
        .filter_map(|name| {
            let [docker, shoal] = daemons.run(file, name);
            let failure = verdict::check(&docker, &shoal, listed.contains(name.as_str())).err()?;
            Some(format!("{name} {failure}"))
        })
        .collect();
    assert!(
        failures.is_empty(),
        "{} scenarios of {file}.sh failed:\n\n{}",
        failures.len(),
        failures.join("\n\n")
    );
}

/// Declares a test for each scenario file.
macro_rules! files {
    ($($file:ident),*) => {
        const FILES: &[&str] = &[$(stringify!($file)),*];
        $(
            #[test]
            fn $file() {
                compare(stringify!($file));
            }
        )*
    };
}

files!(create, options, lifecycle, files, images, resources, swarm);

#[test]
fn every_scenario_file_has_a_test() {
    let entries = std::fs::read_dir(scenario::directory()).unwrap();
    let found: BTreeSet<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert_eq!(found, FILES.iter().map(|file| format!("{file}.sh")).collect());
}

#[test]
fn each_name_identifies_one_scenario() {
    let mut names = BTreeSet::new();
    for name in FILES.iter().flat_map(|file| scenario::names(file)) {
        assert!(names.insert(name.clone()), "two scenarios are named {name}");
    }
    for name in manual::listed_scenarios() {
        assert!(
            names.contains(name),
            "docs/reference/compatibility.md lists the scenario {name}, which does not exist"
        );
    }
}
