//! Runs each harness on its seeds and on the inputs that once made it fail.

#![allow(clippy::expect_used, reason = "test code")]

use std::fs;
use std::path::Path;

/// Returns the name and contents of each file in `directory/target`, or nothing if there is no such directory.
fn inputs(directory: &str, target: &str) -> Vec<(String, Vec<u8>)> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).join(target));
    let paths = files
        .into_iter()
        .flatten()
        .map(|file| file.expect("failed to list the inputs").path());
    paths
        .map(|path| {
            (
                path.display().to_string(),
                fs::read(path).expect("failed to read an input"),
            )
        })
        .collect()
}

fn check(target: &str, run: fn(&[u8]) -> bool) {
    let seeds = inputs("seeds", target);
    assert!(!seeds.is_empty(), "{target} has no seeds");
    for (path, seed) in seeds {
        println!("{path}");
        assert!(run(&seed), "{path} is no longer valid");
    }
    for (path, finding) in inputs("findings", target) {
        println!("{path}");
        run(&finding);
    }
    assert!(!run(b"{{\xff"), "{target} accepts a malformed input");
}

#[test]
fn dns() {
    check("dns", shoal_fuzz::dns::run);
}

#[test]
fn keeper() {
    check("keeper", shoal_fuzz::keeper::run);
}

#[test]
fn raft_log() {
    check("raft-log", shoal_fuzz::raft_log::run);
}

#[test]
fn tar() {
    check("tar", shoal_fuzz::tar::run);
}

#[test]
fn template() {
    check("template", shoal_fuzz::template::run);
}

#[test]
fn tunnel() {
    check("tunnel", shoal_fuzz::tunnel::run);
}
