//! The swarm keeps working when node addresses change without notice, one at a time or all at once.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until every manager reports every node at its current address.
fn wait_for_addresses(swarm: &Swarm, addresses: [&str; 4]) {
    let nodes = ["host1", "host2", "host3", "host4"];
    let format = "{{.Status.State}} {{.Status.Addr}} {{with .ManagerStatus}}{{.Reachability}} {{.Addr}}{{end}}";
    let manager = |at: &str| format!("ready {at} reachable {at}:2377");
    let mut expected: Vec<String> = addresses[..3].iter().copied().map(manager).collect();
    expected.push(format!("ready {}", addresses[3]));
    for via in 0..3 {
        wait_for("all nodes are listed at their new addresses", TIMEOUT, || {
            let output = swarm.cli(via, &[&["node", "inspect", "--format", format][..], &nodes].concat());
            let lines: Vec<&str> = output.out.lines().map(str::trim).collect();
            if lines == expected {
                Ok(())
            } else {
                Err(format!("{}{}", output.out, output.err))
            }
        });
    }
}

#[test]
fn swarm_survives_sequential_and_simultaneous_address_changes() {
    let swarm = Swarm::new(Client::Docker, 3, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm
        .cli(
            0,
            &[
                "service",
                "create",
                "--name",
                "web",
                "--mode",
                "global",
                "--publish",
                "8080:80",
                &image,
            ],
        )
        .ok();
    let tasks = || {
        let running = swarm.wait_running(0, "web", 4, &[]);
        running
            .iter()
            .filter_map(|line| line.split(' ').next().map(str::to_owned))
            .collect::<BTreeSet<_>>()
    };
    let before = tasks();

    let mut addresses = ["10.99.0.1", "10.99.0.2", "10.99.0.3", "10.99.0.4"];
    for (index, next) in [(3, "10.99.0.14"), (1, "10.99.0.12"), (swarm.leader(0), "10.99.0.11")] {
        swarm.lan.renumber(index + 1, next);
        addresses[index] = next;
        wait_for_addresses(&swarm, addresses);
    }

    let addresses = ["10.98.0.1", "10.98.0.2", "10.98.0.3", "10.98.0.4"];
    for (index, next) in addresses.iter().enumerate() {
        swarm.lan.renumber(index + 1, next);
    }
    wait_for_addresses(&swarm, addresses);
    assert_eq!(tasks(), before, "no task should be replaced");
    let mut seen = BTreeSet::new();
    wait_for("all tasks respond through one host", TIMEOUT, || {
        seen.insert(swarm.hosts[0].get("10.98.0.1", 8080)?);
        if seen.len() == 4 {
            Ok(())
        } else {
            Err(format!("{seen:?}"))
        }
    });
}

#[test]
fn joining_node_advertises_the_address_that_routes_to_the_manager() {
    let swarm = Swarm::unjoined(2);
    assert!(
        swarm.hosts[1]
            .command("ip")
            .args(["address", "add", "198.18.0.2/24", "dev", "eth0"])
            .status()
            .unwrap()
            .success()
    );
    swarm.cli_ok("swarm init");
    let token = swarm.cli_ok("swarm join-token -q worker");
    swarm
        .cli(1, &["swarm", "join", "--token", &token, &swarm.hosts[0].address()])
        .ok();
    assert_eq!(
        swarm.cli(1, &["info", "--format", "{{.Swarm.NodeAddr}}"]).ok(),
        swarm.hosts[1].address()
    );
}
