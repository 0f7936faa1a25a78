//! Generic resources declared by the operator are reserved, assigned to one task each and visible to that task. A
//! shortage is explained.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn each_task_gets_its_own_gpu() {
    let flags = [
        "--node-generic-resource",
        "gpu=GPU-1",
        "--node-generic-resource",
        "gpu=GPU-2",
    ];
    let swarm = Swarm::with_flags(Client::Docker, 1, 0, &flags);
    let registry = swarm.start_registry();
    let inspected = swarm.cli(
        0,
        &[
            "node",
            "inspect",
            "--format",
            "{{json .Description.Resources.GenericResources}}",
            "self",
        ],
    );
    assert!(
        inspected.ok().contains("GPU-1") && inspected.out.contains("GPU-2"),
        "{}",
        inspected.out
    );
    let shell = registry.push_shell("shell", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "train",
        "--replicas",
        "3",
        "--generic-resource",
        "gpu=1",
    ];
    let command = ["sh", "-c", "echo has $DOCKER_RESOURCE_GPU; exec sleep 100000"];
    swarm
        .cli(
            0,
            &[&create[..], &["--stop-grace-period", "1s", &shell], &command].concat(),
        )
        .ok();
    swarm.wait_running(0, "train", 2, &[]);
    let logs = wait_for("both tasks log their GPU", TIMEOUT, || {
        let logs = swarm.cli(0, &["service", "logs", "--raw", "train"]);
        if logs.out.lines().count() == 2 {
            Ok(logs.out)
        } else {
            Err(logs.out + &logs.err)
        }
    });
    assert!(logs.contains("has GPU-1\n") && logs.contains("has GPU-2\n"), "{logs}");
    let tasks = swarm.cli(
        0,
        &[
            "service",
            "ps",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
            "train",
        ],
    );
    assert!(tasks.ok().contains("less than 1 gpu free on 1 node"), "{}", tasks.out);
    let wrong = swarm.cli(
        0,
        &["service", "update", "-d", "--generic-resource-rm", "fpga", "train"],
    );
    assert!(wrong.expect_failure().contains("fpga"), "{}", wrong.err);
}
