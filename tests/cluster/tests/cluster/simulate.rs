//! Golden tests for `shoal simulate`. The first line of each stack file in `simulations` gives the arguments, and the
//! `.txt` file next to it holds the exact expected output.
//!
//! `UPDATE_GOLDEN=1 cargo test --workspace --test cluster simulate` regenerates the expected output.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{CommandOutput, binary, run};

/// A simulation takes about a second on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/simulations")
}

fn simulate(arguments: &[&str]) -> CommandOutput {
    // An unusable DOCKER_HOST proves that no daemon is contacted.
    let mut command = Command::new(binary("shoal"));
    command
        .env_clear()
        .env("DOCKER_HOST", "ssh://nowhere")
        .current_dir(directory());
    run(command.arg("simulate").args(arguments), TIMEOUT)
}

/// Simulates a stack file with the arguments in its first line and compares the output with its golden file.
fn check_golden(name: &str) {
    let stack = fs::read_to_string(directory().join(name)).unwrap();
    let line = stack
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("# shoal simulate "))
        .unwrap();
    let arguments: Vec<&str> = line.split(' ').collect();
    let (one, other) = (simulate(&arguments), simulate(&arguments));
    assert_eq!(
        (&one.out, one.code),
        (&other.out, other.code),
        "the same seed should give the same output"
    );
    let actual = format!("{}{}exit code {}\n", one.err, one.out, one.code);
    let golden = directory().join(name).with_extension("txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&golden, actual).unwrap();
    } else {
        assert_eq!(
            actual,
            fs::read_to_string(&golden).unwrap(),
            "the output for {name} changed; run with UPDATE_GOLDEN=1 to accept it"
        );
    }
}

#[test]
fn shop_stack_recovers_from_losing_two_nodes_but_loses_data() {
    check_golden("shop.yml");
}

#[test]
fn unschedulable_services_are_explained() {
    check_golden("unmet.yml");
}

#[test]
fn rack_failure_takes_down_its_managers() {
    check_golden("rack.yml");
}

#[test]
fn a_rack_with_data_is_a_worse_loss_than_a_busier_one() {
    check_golden("data.yml");
}

#[test]
fn invalid_values_name_the_flag_and_the_fix() {
    let assert_rejected = |arguments: &[&str], code: i32, words: &[&str]| {
        let output = simulate(&[arguments, &["shop.yml"]].concat());
        assert_eq!(output.code, code, "{arguments:?}: {}", output.err);
        let missing: Vec<_> = words.iter().filter(|word| !output.err.contains(**word)).collect();
        assert!(
            missing.is_empty(),
            "{arguments:?}: the error is missing {missing:?}: {}",
            output.err
        );
    };
    assert_rejected(&["--nodes", "0"], 125, &["--nodes", "1..=1000"]);
    assert_rejected(
        &["--nodes", "2", "--managers", "3"],
        125,
        &["--managers 3", "increase --nodes"],
    );
    assert_rejected(&["--nodes", "3", "--kill", "3"], 125, &["--kill 3", "increase --nodes"]);
    assert_rejected(&["--cpus", "many"], 125, &["--cpus", "0.5 or 2"]);
    assert_rejected(&["--memory", "8X"], 125, &["--memory", "64M"]);
    assert_rejected(&["--label", "rack"], 125, &["--label", "rack=a,b,c"]);
    assert_rejected(
        &["--label", "disk=ssd:9"],
        125,
        &["--label disk=ssd:9", "increase --nodes"],
    );
    assert_rejected(&["--pull", "10"], 125, &["--pull", "5s"]);
    assert_rejected(&["--kill-by", "rack"], 1, &["'rack'", "node.labels.NAME"]);
    let absent = simulate(&["absent.yml"]);
    assert!(
        absent.code == 1 && absent.err.contains("open absent.yml: no such file"),
        "{}",
        absent.err
    );
}

#[test]
fn result_can_be_formatted_with_a_template() {
    let output = simulate(&["--format", "{{(index .Deployment.Services 0).Running}}", "shop.yml"]);
    assert_eq!(output.out, "3\n", "{}", output.err);
}
