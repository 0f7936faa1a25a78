//! Runs the steps in `tests/contract`, and compares the results with those that each earlier release gave. Additions
//! pass; changes and removals fail. See tests/contract/README.md.

mod compare;
mod facts;
mod help;
mod http;
mod recording;
mod steps;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use shoal_cluster_tests::binary;

use compare::Correction;

/// The results of earlier releases that were wrong. Each is also described in docs/reference/releases.md.
const CORRECTIONS: &[Correction] = &[
    Correction {
        difference: "b2113ef: [images] POST /build/cancel: status was 501, is 400",
        reason: "the route was not implemented, and the request names no build",
    },
    Correction {
        difference: r#"b2113ef: [outside a swarm] POST /swarm/init {"ListenAddr": ""}: status was 400, is 200"#,
        reason: "fc443f3 accepted it, and Go's SDK always sends the field",
    },
    Correction {
        difference: "b2113ef: [created container] GET /containers/box/json: json/Config/StopTimeout was number, is missing",
        reason: DEFAULT_STOP_TIMEOUT,
    },
    Correction {
        difference: "b2113ef: [running container] GET /containers/box/json?size=1: json/Config/StopTimeout was number, is missing",
        reason: DEFAULT_STOP_TIMEOUT,
    },
    Correction {
        difference: "b2113ef: [running container] GET /v1.24/containers/box/json: json/Config/StopTimeout was number, is missing",
        reason: DEFAULT_STOP_TIMEOUT,
    },
    Correction {
        difference: "b2113ef: [links and terminals] GET /containers/box/json: json/Config/StopTimeout was number, is missing",
        reason: DEFAULT_STOP_TIMEOUT,
    },
    Correction {
        difference: "b2113ef: [container commands] shoal inspect shell: json/[]/Config/StopTimeout was number, is missing",
        reason: DEFAULT_STOP_TIMEOUT,
    },
];

const DEFAULT_STOP_TIMEOUT: &str = "the container sets none, and Watchtower preferred the default to its own timeout";

#[test]
fn results_of_earlier_releases_still_hold() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../contract");
    let other_programs = env::var_os("SHOAL_CONTRACT_PROGRAMS").map(PathBuf::from);
    let programs = other_programs
        .clone()
        .unwrap_or_else(|| binary("shoald").with_file_name(""));
    let mut current = help::record(&programs);
    current.extend(steps::record(&directory, &programs));

    let releases = directory.join("releases");
    if let Ok(release) = env::var("SHOAL_CONTRACT_RECORD") {
        fs::write(releases.join(format!("{release}.txt")), recording::format(&current)).unwrap();
    }
    let mut differences = Vec::new();
    let files: Vec<PathBuf> = fs::read_dir(releases)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert!(!files.is_empty(), "no release is recorded");
    for file in files {
        let recorded = recording::parse(&fs::read_to_string(&file).unwrap());
        let release = file.file_stem().unwrap().to_string_lossy();
        differences.extend(compare::differences(&release, &recorded, &current));
    }
    let mut failures = compare::unexplained(&differences, CORRECTIONS);
    // Other programs may be older than a correction.
    if other_programs.is_none() {
        failures.extend(compare::unused(&differences, CORRECTIONS));
    }
    assert!(
        failures.is_empty(),
        "the contract is broken; see tests/contract/README.md\n\n{}\n",
        failures.join("\n")
    );
}
