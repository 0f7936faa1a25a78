//! A part of the build scripts of `shoald` and `shoal`. It passes the commit to the compiler as `SHOAL_COMMIT`.
//!
//! The commit is empty outside a Git checkout, unless the build's environment sets `SHOAL_COMMIT`.

use std::path::Path;
use std::process::Command;

pub(crate) fn main() {
    println!("cargo::rerun-if-env-changed=SHOAL_COMMIT");
    let commit = std::env::var("SHOAL_COMMIT").ok().or_else(checked_out_commit);
    println!("cargo::rustc-env=SHOAL_COMMIT={}", commit.unwrap_or_default());
}

fn checked_out_commit() -> Option<String> {
    // Git would otherwise report the commit of a repository that the sources were unpacked in.
    if !Path::new("../.git").exists() {
        return None;
    }
    // A commit on a branch changes only the reflog. Cargo would rerun this script every time for a missing file.
    for name in ["HEAD", "logs/HEAD"] {
        let path = rev_parse(&["--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["--short", "HEAD"])
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
