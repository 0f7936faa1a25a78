//! What standalone containers get back after a reboot, or after the restart of a container that they depend on.

use std::time::Duration;

use shoal_cluster_tests::{Swarm, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_failed_start_at_boot_is_retried_and_keeps_its_fixed_address() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let source = swarm.directory().join("source");
    std::fs::create_dir(&source).unwrap();
    swarm.cli_ok("network create --subnet 10.62.0.0/24 net");
    let run = "run -d --restart unless-stopped --network net --name";
    swarm.cli_ok(&format!(
        "{run} fixed --ip 10.62.0.2 --mount type=bind,src={},dst=/data {image} sleep 600",
        source.display()
    ));
    swarm.cli_ok(&format!("{run} other {image} sleep 600"));
    std::fs::remove_dir(&source).unwrap();
    swarm.hosts[0].power_cycle();

    let state = |name| {
        swarm.cli_ok(&format!(
            "inspect -f {{{{.State.Status}}}},{{{{.NetworkSettings.IPAddress}}}},{{{{.State.Error}}}} {name}"
        ))
    };
    wait_until_eq("the other container runs", TIMEOUT, &"running,10.62.0.3,", || {
        state("other")
    });
    wait_for("the cause is recorded", TIMEOUT, || {
        let seen = state("fixed");
        if seen.contains("bind source path does not exist") {
            Ok(())
        } else {
            Err(seen)
        }
    });
    std::fs::create_dir(&source).unwrap();
    wait_until_eq("the start is retried", TIMEOUT, &"running,10.62.0.2,", || {
        state("fixed")
    });
}

#[test]
fn a_shared_network_returns_with_its_owner() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!("run -d --name vpn --stop-signal KILL {image} sleep 600"));
    swarm.cli_ok(&format!("run -d --name app --network container:vpn {image} sleep 600"));
    swarm.cli_ok(&format!("run -d --name client --link app {image} sleep 600"));
    swarm.cli_ok("network create net");
    swarm.cli_ok("network connect net vpn");
    let pid = swarm.cli_ok("inspect -f {{.State.Pid}} app");
    for _ in 0..2 {
        swarm.cli_ok("restart vpn");
        swarm.cli_ok(&format!("exec app ping -c 1 {}", swarm.hosts[0].address()));
        swarm.cli_ok("exec app ping -c 1 vpn");
        swarm.cli_ok("exec client ping -c 1 app");
    }
    assert_eq!(swarm.cli_ok("inspect -f {{.State.Pid}} app"), pid);
}

#[test]
fn a_node_that_joined_again_is_found_by_its_name() {
    let swarm = Swarm::new(shoal_cluster_tests::Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let worker = &swarm.hosts[1];
    swarm.cli_ok("network create -d overlay --attachable net");
    worker
        .docker(&["run", "-d", "--name", "box", "--network", "net", &image, "sleep", "600"])
        .ok();
    let left = worker.shoal(&["swarm", "leave"]);
    assert!(left.err.contains("shoal network connect net box"), "{left:?}");
    worker
        .docker(&[
            "swarm",
            "join",
            "--token",
            &swarm.cli_ok("swarm join-token -q worker"),
            &swarm.hosts[0].address(),
        ])
        .ok();
    wait_until_eq("the name means the ready node", TIMEOUT, &"ready", || {
        swarm
            .cli(0, &["node", "inspect", "-f", "{{.Status.State}}", "host2"])
            .out
            .trim()
            .to_owned()
    });
    assert!(
        swarm
            .cli(0, &["node", "rm", "--force", "host2"])
            .expect_failure()
            .contains("ambiguous")
    );
}
