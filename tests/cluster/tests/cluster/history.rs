//! The usage history: what the nodes record, and what a manager makes of it.

use serde_json::Value;
use shoal_cluster_tests::{Api, Client, Swarm, wait_for};

use super::releases::assert_has;
use super::routes::{TIMEOUT, curl, wait_has};

fn sum(history: &Value, field: &str) -> u64 {
    history["Points"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|point| point[field].as_u64())
        .sum()
}

#[test]
fn kills_and_requests_on_a_worker_are_kept_through_a_restart_until_it_leaves() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let web = registry.push_web("web", "v1");
    let shell = registry.push_shell("shell", "1");
    let create = "service create -d --constraint node.role==worker --stop-grace-period 0s";
    let hog = format!("{create} --limit-memory 16m --restart-condition none");
    swarm.cli_ok(&format!("{hog} --name first {shell} tail /dev/zero"));
    let line = format!("{hog} --name child {shell} sh -c");
    swarm
        .cli(
            0,
            &line
                .split(' ')
                .chain(["tail /dev/zero; sleep 1000"])
                .collect::<Vec<_>>(),
        )
        .ok();
    swarm.cli_ok(&format!("{create} --name web --label shoal.route=http://test:80 {web}"));
    wait_has("v1", || curl(&swarm, 1, "http://test"));

    let mut api = Api::unix(swarm.hosts[0].socket());
    let mut wait = |query: &str, field: &str| {
        wait_for(&format!("{query} has {field}"), TIMEOUT, || {
            let history = api.get(&format!("/shoal/history?{query}")).ok();
            if sum(&history, field) > 0 {
                Ok(history)
            } else {
                Err(history.to_string())
            }
        })
    };
    let first = wait("service=first", "Restarts");
    assert_eq!([sum(&first, "OOMKills"), sum(&first, "Restarts")], [1, 1], "{first}");
    assert!(sum(&first, "MemoryPeak") >= 16 << 20, "{first}");
    let child = wait("service=child", "OOMKills");
    assert_eq!([sum(&child, "OOMKills"), sum(&child, "Restarts")], [1, 0], "{child}");
    wait("route=http://test", "Requests");
    wait("service=web", "Memory");
    assert_has(
        &swarm.cli_ok("service stats --since 7d web"),
        &["PEAK / LIMIT", "REQUESTS"],
    );

    swarm.hosts[1].kill();
    assert_has(
        &swarm.cli(0, &["service", "stats", "--since", "1h", "web"]).err,
        &["samples are missing", "host2"],
    );
    swarm.hosts[1].start_daemon();
    assert_eq!(sum(&wait("node=host2&points=1", "OOMKills"), "OOMKills"), 2);
    swarm.hosts[1].shoal(&["swarm", "leave"]).ok();
    assert!(!swarm.hosts[1].data_root().join("history").exists());
}
