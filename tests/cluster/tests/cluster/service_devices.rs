//! Services with devices, privileged mode and a shared memory size.

use std::time::Duration;

use serde_json::json;
use shoal_cluster_tests::{Client, Swarm, wait_for, wait_until_eq};

const LIMIT: Duration = Duration::from_secs(40);

/// Prints `$ROUND`, the numbers of `/dev/one` and `/dev/two`, the KiB of `/dev/shm`, and whether the task may mount.
const PROBE: &str = "echo $ROUND $(stat -c %t:%T /dev/one /dev/two) $(df -k /dev/shm | awk 'NR == 2 { print $2 }') \
                     $(mkdir -p /probe && mount -t tmpfs none /probe && echo privileged)";

fn wait_for_probe(swarm: &Swarm, service: &str, expected: &str) {
    let probe = || swarm.exec_in_task(service, 0, PROBE).out.trim().to_owned();
    wait_until_eq("what the task sees", LIMIT, &expected, probe);
}

#[test]
fn flags_give_tasks_devices_privileges_and_shared_memory() {
    let specs = tempfile::tempdir().unwrap();
    let node = json!({"path": "/dev/two", "hostPath": "/dev/full"});
    let device = json!({"name": "full", "containerEdits": {"deviceNodes": [node]}});
    let spec = json!({"cdiVersion": "0.6.0", "kind": "example.com/test", "devices": [device]});
    std::fs::write(specs.path().join("test.json"), spec.to_string()).unwrap();
    let swarm = Swarm::with_flags(
        Client::Shoal,
        1,
        0,
        &[&format!("--cdi-spec-dir={}", specs.path().display())],
    );
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");

    swarm.cli_ok(&format!(
        "service create --detach --name probe --stop-signal KILL --env ROUND=1 --shm-size 8m \
         --device /dev/zero:/dev/one:r --device example.com/test=full {image} sleep 1000"
    ));
    wait_for_probe(&swarm, "probe", "1 1:5 1:7 8192");
    let shown = swarm.cli_ok("service inspect --pretty probe");
    assert!(
        shown.contains("Devices:\n /dev/zero:/dev/one:r\n example.com/test=full\n"),
        "{shown}"
    );

    // Docker's client does not know these settings, and must not lose them.
    swarm.hosts[0]
        .docker(&["service", "update", "--detach", "--env-add", "ROUND=2", "probe"])
        .ok();
    wait_for_probe(&swarm, "probe", "2 1:5 1:7 8192");

    swarm.cli_ok("service update --detach --device-rm example.com/test=full --shm-size 0 probe");
    wait_for_probe(&swarm, "probe", "2 1:5 65536");
    swarm.cli_ok("service update --detach --device-rm /dev/one --privileged probe");
    wait_for_probe(&swarm, "probe", "2 65536 privileged");
    swarm.cli_ok("service update --detach --privileged=false --device-add /dev/null:/dev/two probe");
    wait_for_probe(&swarm, "probe", "2 1:3 65536");
}

#[test]
fn stack_keys_apply_and_mistakes_are_reported() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let service = json!({
        "image": image, "command": ["sleep", "1000"], "stop_signal": "KILL", "environment": ["ROUND=1"],
        "privileged": true, "shm_size": "16m",
        "devices": ["/dev/zero:/dev/one", {"source": "/dev/full", "target": "/dev/two"}],
    });
    let file = swarm.directory().join("stack.yml");
    std::fs::write(&file, json!({"services": {"probe": service}}).to_string()).unwrap();
    swarm.cli_ok(&format!("stack deploy --detach -c {} lab", file.display()));
    wait_for_probe(&swarm, "lab_probe", "1 1:5 1:7 16384 privileged");

    let create = |flag, label| {
        let common = [
            "service",
            "create",
            "--detach",
            "--name",
            "bad",
            "--restart-condition",
            "none",
        ];
        swarm.hosts[0].docker(&[&common[..], &[flag, label, image.as_str()]].concat())
    };
    let error = create("--container-label", "shoal.devices=fuse").expect_failure();
    assert!(
        error.contains("container label shoal.devices: invalid device specification"),
        "{error}"
    );
    let error = create("--label", "shoal.privileged=true").expect_failure();
    assert!(error.contains("set it with --container-label"), "{error}");

    create("--container-label", "shoal.devices=/dev/absent").ok();
    wait_for("the task's error names the device", LIMIT, || {
        let errors = swarm.cli_ok("service ps --no-trunc --format {{.Error}} bad");
        if errors.contains("/dev/absent") {
            Ok(())
        } else {
            Err(errors)
        }
    });
}
