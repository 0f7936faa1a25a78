//! Runs `runtime.sh`, in which Debian's podman and dockerd use `shoal-runtime` as their OCI runtime.

use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{binary, run};

/// The script ends itself sooner, so that it can clean up.
const TIMEOUT: Duration = Duration::from_secs(180);

fn check(engine: &str) {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/runtime.sh"));
    assert!(
        run(command.arg(engine).arg(binary("shoal-runtime")), TIMEOUT)
            .ok()
            .ends_with("passed")
    );
}

#[test]
fn podman_runs_containers() {
    check("podman");
}

#[test]
fn dockerd_runs_containers() {
    check("docker");
}
