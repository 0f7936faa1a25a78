//! Entering and leaving a swarm: leaving right after `init` or `join`, and a manager that cannot dial the address that it
//! advertises.

use std::time::Duration;

use shoal_cluster_tests::{Swarm, sized, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_node_can_leave_right_after_init_or_join() {
    let swarm = Swarm::unjoined(2);
    let leave = |host: usize| {
        swarm.cli(host, &["swarm", "leave", "--force"]).ok();
        assert_eq!(
            swarm.cli(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"]).ok(),
            "inactive"
        );
    };
    for _ in 0..sized(3, 100) {
        swarm.cli_ok("swarm init");
        leave(0);
    }
    swarm.cli_ok("swarm init");
    for role in ["worker", "manager"] {
        let token = swarm.cli_ok(&format!("swarm join-token -q {role}"));
        for _ in 0..sized(2, 30) {
            swarm
                .cli(1, &["swarm", "join", "--token", &token, &swarm.hosts[0].address()])
                .ok();
            leave(1);
        }
    }
}

#[test]
fn a_manager_behind_nat_connects_to_itself_locally() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let own = swarm.hosts[0].address();
    // No host has the first address, and nothing listens on the second one's port.
    for (ip, port) in [("198.18.0.1", 2377), (own.as_str(), 12377)] {
        swarm.cli_ok(&format!("swarm init --advertise-addr {ip}:{port}"));
        let format = "{{.Status.State}} {{.Status.Addr}} {{.ManagerStatus.Addr}}";
        wait_until_eq("the node", TIMEOUT, &format!("ready {ip} {ip}:{port}"), || {
            swarm
                .cli(0, &["node", "inspect", "--format", format, "self"])
                .ok()
                .to_owned()
        });

        swarm
            .cli(
                0,
                &[
                    "service",
                    "create",
                    "-d",
                    "--name",
                    "hello",
                    &image,
                    "sh",
                    "-c",
                    "echo hello; sleep 600",
                ],
            )
            .ok();
        swarm.wait_running(0, "hello", 1, &[]);
        wait_until_eq("the service's log", TIMEOUT, &"hello", || {
            swarm.cli_ok("service logs --raw hello")
        });

        // A rotation completes only when the node has renewed its certificate.
        let old_root = swarm.cli_ok("swarm ca");
        swarm.cli_ok("swarm ca --rotate --detach");
        wait_until_eq("whether the root CA was replaced", TIMEOUT, &true, || {
            swarm.cli_ok("swarm ca") != old_root
        });
        swarm.cli_ok("swarm leave --force");
    }
}
