//! Removing the ingress network and recreating it with custom settings.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Published ports respond on all hosts with the default ingress network and with replacements. Without one, publishing
/// is rejected.
#[test]
fn ingress_network_can_be_replaced() {
    let swarm = Swarm::new(Client::Docker, 1, 2);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let publish = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "2",
        "-p",
        "8080:80",
        &image,
    ];
    swarm.cli(0, &publish).ok();
    let wait_all_respond = || (0..3).for_each(|host| drop(swarm.wait_responses(host, 8080, 2)));
    wait_all_respond();
    let error = remove(&swarm, "ingress").expect_err("removal should fail while a service depends on the network");
    assert!(
        error.contains("ingress network cannot be removed because service web depends on it"),
        "{error}"
    );
    // This is the example from Docker's documentation.
    let create = [
        "network",
        "create",
        "--ingress",
        "--driver",
        "overlay",
        "--subnet",
        "10.11.0.0/16",
    ];
    let options = [
        "--gateway",
        "10.11.0.2",
        "--opt",
        "com.docker.network.driver.mtu=1200",
        "my-ingress",
    ];
    let create = [&create[..], &options].concat();
    let error = swarm.cli(0, &create).expect_failure();
    assert!(error.contains("is already present"), "{error}");

    swarm
        .cli(0, &["service", "update", "--publish-rm", "8080:80", "web"])
        .ok();
    remove(&swarm, "ingress").expect("removing the unused network should succeed");
    wait_overlays(&swarm, &[]);
    let republish = ["service", "update", "--publish-add", "8080:80", "web"];
    let error = swarm.cli(0, &republish).expect_failure();
    assert!(error.contains("no ingress network is present"), "{error}");

    swarm.cli(0, &create).ok();
    wait_overlays(&swarm, &["my-ingress"]);
    swarm.cli(0, &republish).ok();
    wait_all_respond();
    swarm.hosts[0].shoal(&["network", "verify"]).ok();

    swarm.hosts[0]
        .shoal(&["service", "update", "--publish-rm", "8080:80", "web"])
        .ok();
    swarm.hosts[0].shoal(&["network", "rm", "my-ingress"]).ok();
    swarm.hosts[0]
        .shoal(&["network", "create", "--ingress", "--opt", "encrypted", "ingress"])
        .ok();
    swarm.cli(0, &republish).ok();
    wait_all_respond();
    swarm.hosts[0].shoal(&["network", "verify"]).ok();
}

/// Removes a network with the Docker CLI and confirms its prompt.
fn remove(swarm: &Swarm, network: &str) -> Result<(), String> {
    let mut command = swarm.hosts[0].client_command(Client::Docker);
    command
        .args(["network", "rm", network])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("failed to start docker");
    child
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(b"y\n")
        .expect("failed to answer the prompt");
    let output = child.wait_with_output().expect("failed to wait for docker");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(
        text.contains("WARNING! Before removing the routing-mesh network"),
        "{text}"
    );
    if output.status.success() { Ok(()) } else { Err(text) }
}

/// Waits until every host lists exactly these overlay networks.
fn wait_overlays(swarm: &Swarm, names: &[&str]) {
    for host in 0..3 {
        wait_for("the expected networks are listed", TIMEOUT, || {
            let list = swarm.cli(
                host,
                &["network", "ls", "--filter", "driver=overlay", "--format", "{{.Name}}"],
            );
            if list.ok().lines().eq(names.iter().copied()) {
                Ok(())
            } else {
                Err(list.out)
            }
        });
    }
}
