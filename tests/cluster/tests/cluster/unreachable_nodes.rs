//! A node that misses heartbeats for a while keeps its containers, unless replacements have started elsewhere.

use std::time::Duration;

use shoal_cluster_tests::{Client, HttpPoller, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn returning_node_keeps_its_tasks() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let create = |name: &str, flags: &[&str]| {
        swarm
            .cli(
                0,
                &[&["service", "create", "-d", "--name", name], flags, &[&image]].concat(),
            )
            .ok();
    };
    // One service could move but is configured to wait; the other is constrained to this node.
    create("patient", &["--replicas", "2", "--label", "shoal.reschedule-after=5m"]);
    create("bound", &["--constraint", "node.hostname==host2"]);
    swarm.wait_running(0, "patient", 2, &[]);
    swarm.wait_running(0, "bound", 1, &[]);
    let containers = || swarm.cli(1, &["ps", "-q", "--no-trunc"]).ok().to_owned();
    let before = containers();
    assert_eq!(before.lines().count(), 2);

    swarm.hosts[1].partition();
    wait_for("a replacement for the constrained task is pending", TIMEOUT, || {
        let tasks = swarm.cli(0, &["service", "ps", "bound", "--format", "{{.CurrentState}}"]);
        if tasks.out.contains("Pending") {
            Ok(())
        } else {
            Err(tasks.out)
        }
    });
    swarm.hosts[1].heal();
    swarm.wait_ready(2);
    wait_for("the replacement is cancelled", TIMEOUT, || {
        let command = [
            "service",
            "ps",
            "bound",
            "--filter",
            "desired-state=running",
            "--format",
            "{{.CurrentState}}",
        ];
        let tasks = swarm.cli(0, &command);
        if tasks.out.lines().count() == 1 {
            Ok(())
        } else {
            Err(tasks.out)
        }
    });
    swarm.wait_running(0, "patient", 2, &[]);
    assert_eq!(containers(), before);
}

#[test]
fn last_task_keeps_receiving_traffic_while_its_daemon_is_down() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok(&format!(
        "service create -d --name bound -p 8080:80 --constraint node.hostname==host2 {image}"
    ));
    swarm.wait_responses(0, 8080, 1);
    swarm.hosts[0]
        .shoal(&["swarm", "update", "--node-grace-period", "0s"])
        .ok();
    let poller = HttpPoller::start(swarm.external_namespace(), vec![swarm.hosts[0].port(8080)], 50);
    swarm.hosts[1].kill();
    wait_for("the node is down", TIMEOUT, || {
        let nodes = swarm.cli_ok("node ls");
        if nodes.contains("Down") { Ok(()) } else { Err(nodes) }
    });
    swarm.hosts[1].start_daemon();
    swarm.wait_ready(2);
    poller.finish_ok();
}
