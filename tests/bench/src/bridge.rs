//! How the time to start tasks grows when each has a network namespace with a port on the gateway bridge.

use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Follower, Swarm};

use crate::footprint::settle;
use crate::measurement::{WAIT_TIMEOUT, host_with_idle_image, wait_containers};
use crate::table::Row;

const FEW: Row = Row {
    name: "start 100 tasks on a bridge, median of 3",
    unit: "s",
    target: "",
};
const MANY: Row = Row {
    name: "start 1,000 tasks on a bridge",
    unit: "s",
    target: "at most 10",
};
const GROWTH: Row = Row {
    name: "start 1,000 tasks on a bridge, against 100",
    unit: "times",
    target: "at most 11",
};
const HOST: Row = Row {
    name: "start 1,000 tasks on the host network",
    unit: "s",
    target: "",
};

pub(crate) fn measure(engine: Engine) -> Vec<(Row, f64)> {
    // The baselines are Shoal's own times with fewer tasks, and without a bridge.
    if engine == Engine::Docker {
        return Vec::new();
    }
    let (swarm, _registry, image) = host_with_idle_image();
    let mut few = ["few1", "few2", "few3"].map(|name| time_start(&swarm, name, &image, 100));
    few.sort_by(f64::total_cmp);
    let host = time_start(&swarm, "host", &format!("--network host {image}"), 1000);
    let many = time_start(&swarm, "many", &image, 1000);
    vec![(FEW, few[1]), (MANY, many), (GROWTH, many / few[1]), (HOST, host)]
}

/// Returns the seconds from `service create` until the last `start` event, and removes the service.
fn time_start(swarm: &Swarm, name: &str, arguments: &str, replicas: usize) -> f64 {
    let host = &swarm.hosts[0];
    let own = format!("--filter=label=com.docker.swarm.service.name={name}");
    // Polling with `docker ps` would take one of the cores.
    let events = [
        "events",
        "--since=10m",
        "--filter=type=container",
        "--filter=event=start",
        &own,
        "--format=start",
    ];
    let mut starts = Follower::start(host.client_command(Client::Docker).args(events));
    settle(swarm);
    let started = Instant::now();
    let flags = "-d --no-resolve-image --restart-condition none";
    swarm.cli_ok(&format!(
        "service create {flags} --name {name} --replicas {replicas} {arguments}"
    ));
    starts.wait("all tasks have started", WAIT_TIMEOUT, |lines| lines.len() >= replicas);
    let took = started.elapsed();
    drop(starts);
    wait_containers(host, replicas);
    swarm.cli_ok(&format!("service rm {name}"));
    wait_containers(host, 0);
    took.as_secs_f64()
}
