//! Rotates the root CA with the Docker CLI while a service is serving and one node is down.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const OFFLINE_HOST: usize = 3;

/// Waits until `nodes` nodes have a certificate from the current root CA. On every poll, the service must respond on
/// the first `hosts` hosts.
fn wait_rotated(swarm: &Swarm, hosts: usize, nodes: usize) {
    wait_for("all nodes have renewed their certificates", TIMEOUT, || {
        for host in &swarm.hosts[..hosts] {
            host.get(&host.address(), 8080)
                .unwrap_or_else(|error| panic!("host{} does not respond: {error}", host.number));
        }
        let list = swarm.cli(
            0,
            &["node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.TLSStatus}}"],
        );
        let rotated = list.out.lines().filter(|line| line.ends_with(" Ready Ready")).count();
        if rotated == nodes {
            Ok(())
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    });
}

#[test]
fn root_ca_rotation_does_not_interrupt_a_service() {
    let mut swarm = Swarm::new(Client::Docker, 3, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let create = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "3",
        "--publish",
        "8080:80",
    ];
    swarm
        .cli(
            0,
            &[&create[..], &["--constraint", "node.role==manager", &image]].concat(),
        )
        .ok();
    swarm.wait_responses(0, 8080, 3);
    wait_rotated(&swarm, 3, 4);
    let old = swarm.cli(0, &["swarm", "ca"]).ok().to_owned();
    let token = swarm.cli(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();

    swarm.hosts[OFFLINE_HOST].kill();
    swarm.cli(0, &["swarm", "ca", "--rotate", "--detach"]).ok();
    wait_rotated(&swarm, 3, 3);
    // The rotation waits for the offline node, and the warning names it.
    let info = swarm.cli(
        0,
        &[
            "info",
            "--format",
            "{{.Swarm.Cluster.RootRotationInProgress}} {{.Swarm.Warnings}}",
        ],
    );
    assert!(
        info.ok().starts_with("true") && info.ok().contains("yet: host4;"),
        "{}",
        info.out
    );
    assert_eq!(swarm.cli(0, &["swarm", "ca"]).ok(), old);
    swarm.hosts[OFFLINE_HOST].start_daemon();
    wait_for("the new root CA is active", TIMEOUT, || {
        let now = swarm.cli(1, &["swarm", "ca"]).out.trim().to_owned();
        if !now.is_empty() && now != old {
            Ok(())
        } else {
            Err(now)
        }
    });
    wait_rotated(&swarm, 3, 4);

    let next = swarm.cli(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    assert_ne!(
        next.split('-').nth(2),
        token.split('-').nth(2),
        "join tokens should contain the new root's digest"
    );
    // A restarted manager reconnects to the others without the old root CA.
    swarm.hosts[1].kill();
    swarm.hosts[1].start_daemon();
    wait_rotated(&swarm, 3, 4);
    // Without `--detach`, the Docker CLI waits for the rotation to finish.
    let before = swarm.cli(0, &["swarm", "ca"]).ok().to_owned();
    swarm.cli(0, &["swarm", "ca", "--rotate", "--quiet"]).ok();
    assert_ne!(swarm.cli(0, &["swarm", "ca"]).ok(), before);
}
