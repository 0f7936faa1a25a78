//! Runs golden scripts. Each line either modifies the store or runs a reconciler; lines starting with `>` are the
//! expected output.
//!
//! `UPDATE_GOLDEN=1 cargo test -p shoal-manager-core --test reconcile` rewrites the expected output.

mod build;
mod dry_run_output;
mod explain_output;
mod spec;
mod words;

use std::fs;
use std::path::{Path, PathBuf};

use build::Fixture;

/// Runs a script and compares its output. With `UPDATE_GOLDEN` set, writes the output into the script instead.
pub(crate) fn run_script(name: &str) {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(name);
    let script = fs::read_to_string(&path).unwrap();
    let mut fixture = Fixture::new();
    let mut actual = String::new();
    for (number, line) in script.lines().enumerate() {
        if line.starts_with('>') {
            continue;
        }
        actual.push_str(line);
        actual.push('\n');
        let command = line.split('#').next().unwrap_or_default().trim();
        if command.is_empty() {
            continue;
        }
        let output = fixture
            .execute(command)
            .unwrap_or_else(|error| panic!("{name}:{}: {error}", number + 1));
        for line in output.lines() {
            actual.push_str("> ");
            actual.push_str(line);
            actual.push('\n');
        }
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, actual).unwrap();
    } else {
        assert_eq!(
            actual, script,
            "the output of {name} differs; run with UPDATE_GOLDEN=1 to update it"
        );
    }
}
