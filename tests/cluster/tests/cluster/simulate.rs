//! `shoal simulate` from a stack file to the text that people read. Each file in `simulations` says in its first line how it
//! is played; the text beside it is what comes of that, to the byte.
//!
//! `UPDATE_GOLDEN=1 cargo test --workspace --test cluster simulate` writes the texts anew.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Finished, binary, run};

/// Far more than a second of a quiet machine.
const SOON: Duration = Duration::from_secs(120);

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/simulations")
}

fn simulate(arguments: &[&str]) -> Finished {
    // No daemon is asked, wherever one may be.
    let mut command = Command::new(binary("shoal"));
    command.env_clear().env("DOCKER_HOST", "ssh://nowhere").current_dir(folder());
    run(command.arg("simulate").args(arguments), SOON)
}

/// Plays a file as its first line says.
fn play(name: &str) {
    let stack = fs::read_to_string(folder().join(name)).unwrap();
    let line = stack.lines().next().and_then(|line| line.strip_prefix("# shoal simulate ")).unwrap();
    let arguments: Vec<&str> = line.split(' ').collect();
    let (one, other) = (simulate(&arguments), simulate(&arguments));
    assert_eq!((&one.out, one.code), (&other.out, other.code), "the same seed, the same output");
    let told = format!("{}{}exit code {}\n", one.err, one.out, one.code);
    let golden = folder().join(name).with_extension("txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&golden, told).unwrap();
    } else {
        assert_eq!(
            told,
            fs::read_to_string(&golden).unwrap(),
            "{name} tells another story; UPDATE_GOLDEN=1 writes it anew"
        );
    }
}

#[test]
fn a_shop_survives_two_nodes() {
    play("shop.yml");
}

#[test]
fn what_can_not_run_says_why() {
    play("unmet.yml");
}

#[test]
fn a_rack_is_lost_with_its_managers() {
    play("rack.yml");
}

#[test]
fn bad_values_name_the_flag_and_what_helps() {
    let refused = |arguments: &[&str], code: i32, words: &[&str]| {
        let said = simulate(&[arguments, &["shop.yml"]].concat());
        assert_eq!(said.code, code, "{arguments:?}: {}", said.err);
        let missing: Vec<_> = words.iter().filter(|word| !said.err.contains(**word)).collect();
        assert!(missing.is_empty(), "{arguments:?} does not say {missing:?}: {}", said.err);
    };
    refused(&["--nodes", "0"], 125, &["--nodes", "1..=1000"]);
    refused(&["--nodes", "2", "--managers", "3"], 125, &["--managers 3", "more --nodes"]);
    refused(&["--nodes", "3", "--kill", "3"], 125, &["--kill 3", "more --nodes"]);
    refused(&["--cpus", "many"], 125, &["--cpus", "0.5 or 2"]);
    refused(&["--memory", "8X"], 125, &["--memory", "64M"]);
    refused(&["--label", "rack"], 125, &["--label", "rack=a,b,c"]);
    refused(&["--label", "disk=ssd:9"], 125, &["--label disk=ssd:9", "more --nodes"]);
    refused(&["--pull", "10"], 125, &["--pull", "5s"]);
    refused(&["--kill-by", "rack"], 1, &["'rack'", "node.labels.NAME"]);
    let absent = simulate(&["absent.yml"]);
    assert!(absent.code == 1 && absent.err.contains("open absent.yml: no such file"), "{}", absent.err);
}

#[test]
fn the_answer_is_there_as_json() {
    let said = simulate(&["--format", "{{(index .Deployment.Services 0).Running}}", "shop.yml"]);
    assert_eq!(said.out, "3\n", "{}", said.err);
}
