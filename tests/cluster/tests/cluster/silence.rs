//! A host of which nothing is heard for a while goes on with its containers, where nobody took their places.

use std::time::Duration;

use shoal_cluster_tests::{Caller, Client, Swarm, wait_for};

const SOON: Duration = Duration::from_secs(40);

#[test]
fn a_host_that_is_back_goes_on_with_what_it_has() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let create = |name: &str, flags: &[&str]| {
        swarm.ask(0, &[&["service", "create", "-d", "--name", name], flags, &[&image]].concat()).ok();
    };
    // One service could go elsewhere and is told to wait; the other has nowhere to go.
    create("patient", &["--replicas", "2", "--label", "shoal.reschedule-after=5m"]);
    create("bound", &["--constraint", "node.hostname==host2"]);
    swarm.wait_running(0, "patient", 2, &[]);
    swarm.wait_running(0, "bound", 1, &[]);
    let containers = || swarm.ask(1, &["ps", "-q", "--no-trunc"]).ok().to_owned();
    let before = containers();
    assert_eq!(before.lines().count(), 2);

    swarm.hosts[1].cut();
    wait_for("another is to take the place of the bound one", SOON, || {
        let tasks = swarm.ask(0, &["service", "ps", "bound", "--format", "{{.CurrentState}}"]);
        if tasks.out.contains("Pending") { Ok(()) } else { Err(tasks.out) }
    });
    swarm.hosts[1].heal();
    swarm.wait_ready(2);
    wait_for("nobody is to take its place", SOON, || {
        let wanted = ["service", "ps", "bound", "--filter", "desired-state=running", "--format", "{{.CurrentState}}"];
        let tasks = swarm.ask(0, &wanted);
        if tasks.out.lines().count() == 1 { Ok(()) } else { Err(tasks.out) }
    });
    swarm.wait_running(0, "patient", 2, &[]);
    assert_eq!(containers(), before);
}

#[test]
fn the_last_task_is_led_to_while_only_its_daemon_is_away() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.order(&format!("service create -d --name bound -p 8080:80 --constraint node.hostname==host2 {image}"));
    swarm.wait_answers(0, 8080, 1);
    let caller = Caller::start(swarm.outside(), vec![swarm.hosts[0].port(8080)], 50);
    swarm.hosts[1].kill();
    wait_for("it is down", SOON, || {
        let nodes = swarm.order("node ls");
        if nodes.contains("Down") { Ok(()) } else { Err(nodes) }
    });
    swarm.hosts[1].up();
    swarm.wait_ready(2);
    caller.finish_well();
}
