//! Runs docker-py against a real daemon, to cover its spelling of JSON keys, how it reads hijacked streams, and
//! requests sent faster than a CLI can. The checks are in `docker_py.py`.

use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run};

#[test]
fn docker_py_drives_services_and_containers() {
    // Only Debian's interpreter sees Debian's package, and it may not be first on the PATH.
    let has_module = |python: &&str| {
        Command::new(python)
            .args(["-c", "import docker"])
            .output()
            .is_ok_and(|run| run.status.success())
    };
    let python = ["python3", "/usr/bin/python3"]
        .into_iter()
        .find(has_module)
        .expect("python3-docker must be installed");

    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let mut command = Command::new(python);
    command
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/docker_py.py"))
        .arg(&image);
    command.env("DOCKER_HOST", format!("unix://{}", swarm.hosts[0].socket().display()));
    command
        .env("DOCKER_CONFIG", swarm.directory())
        .env_remove("DOCKER_TLS_VERIFY")
        .env_remove("DOCKER_CERT_PATH");
    assert_eq!(
        run(&mut command, Duration::from_secs(300)).ok(),
        "services\nexec_output\nattach_output\nlifecycle"
    );
}
