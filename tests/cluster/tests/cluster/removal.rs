//! A node that was removed while unreachable stops its tasks when it learns of the removal, and reports the error.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn removed_node_stops_its_tasks() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm
        .cli(0, &["service", "create", "--name", "web", "--mode", "global", &image])
        .ok();
    swarm.wait_running(0, "web", 2, &[]);
    swarm.hosts[1].partition();
    wait_for("the node is down", TIMEOUT, || {
        let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains("host2 Down") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    swarm.cli(0, &["node", "rm", "host2"]).ok();
    assert_eq!(
        swarm.cli(1, &["ps", "-q"]).ok().lines().count(),
        1,
        "a partitioned node should keep its tasks"
    );
    swarm.hosts[1].heal();
    wait_for("the node's containers are removed", TIMEOUT, || {
        let list = swarm.cli(1, &["ps", "-aq"]);
        if list.ok().is_empty() { Ok(()) } else { Err(list.out) }
    });
    for client in [Client::Docker, Client::Shoal] {
        let info = swarm.hosts[1].client(client, &["info"]);
        let reported = info.out.contains("Swarm: error") && info.out.contains("was removed from the swarm");
        assert!(reported, "{client:?} {}", info.out);
    }
    let token = swarm.cli(0, &["swarm", "join-token", "-q", "worker"]);
    let remote = format!("{}:2377", swarm.hosts[0].address());
    let join = ["swarm", "join", "--token", token.ok(), &remote];
    assert!(swarm.cli(1, &join).expect_failure().contains("already part of a swarm"));
    swarm.cli(1, &["swarm", "leave"]).ok();
    swarm.cli(1, &join).ok();
    swarm.wait_ready(2);
    swarm.wait_running(0, "web", 2, &[]);
}

/// A host's previous node identities stay in the node list, unreachable, with the same address.
#[test]
fn rejoined_host_is_reachable_on_the_default_port() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let token = swarm.cli_ok("swarm join-token -q worker");
    for _ in 0..3 {
        swarm.cli(1, &["swarm", "leave"]).ok();
        swarm
            .cli(1, &["swarm", "join", "--token", &token, &swarm.hosts[0].address()])
            .ok();
    }
    swarm.wait_ready(2);
    // The command waits five seconds, long enough for a wrong switch to the fallback port.
    swarm.cli_ok(&format!(
        "service create --name web --mode global --publish 8080:80 {image}"
    ));
    swarm.wait_responses(0, 8080, 2);
    assert_eq!(swarm.cli_ok("service ls --format {{.Replicas}}"), "2/2");
    for host in &swarm.hosts {
        assert!(
            !std::fs::read_to_string(host.log())
                .unwrap()
                .contains("applying workarounds for faulty paths")
        );
    }
}
