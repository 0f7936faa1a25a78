//! A swarm that has lost quorum recovers from one manager without disturbing running containers.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const SURVIVOR: usize = 2;
const WORKER: usize = 3;
const NEW_MANAGER: usize = 4;

fn containers(swarm: &Swarm, host: usize) -> String {
    let list = swarm.cli(host, &["ps", "-q", "--no-trunc"]);
    let mut ids: Vec<&str> = list.ok().lines().collect();
    assert!(!ids.is_empty(), "no container is running on host {}", host + 1);
    ids.sort_unstable();
    ids.join(" ")
}

fn wait_node(swarm: &Swarm, line: &str) {
    wait_for(&format!("node ls shows '{line}'"), TIMEOUT, || {
        let list = swarm.cli(
            SURVIVOR,
            &["node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}"],
        );
        let found = list.out.lines().any(|found| found.trim_end() == line);
        if found {
            Ok(())
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    });
}

fn recover_from_lost_quorum(client: Client, arguments: &[&str], history: u32) {
    let mut swarm = Swarm::new(client, 3, 2);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok("swarm update --snapshot-interval 5000 --task-history-limit 7");
    let premature = swarm.cli(SURVIVOR, arguments);
    assert!(premature.expect_failure().contains("has a leader"), "{}", premature.err);
    swarm
        .cli(0, &["service", "create", "--name", "web", "--mode", "global", &image])
        .ok();
    swarm.wait_running(0, "web", 5, &[]);
    let before: Vec<String> = [SURVIVOR, WORKER, NEW_MANAGER]
        .map(|host| containers(&swarm, host))
        .into();
    swarm.hosts[0].kill();
    swarm.hosts[1].kill();
    wait_for("events report the lost managers", TIMEOUT, || {
        let events = swarm
            .cli(
                SURVIVOR,
                &["events", "--since", "1h", "--until", "0s", "--filter", "type=node"],
            )
            .out;
        let is_reported =
            events.contains("leader.new=false") && events.matches("reachability.new=unreachable").count() >= 2;
        if is_reported { Ok(()) } else { Err(events) }
    });
    let warning = swarm.cli(SURVIVOR, &["swarm", "leave"]).expect_failure();
    assert!(warning.contains("leaves 0 managers out of 3"), "{warning}");
    swarm.cli(SURVIVOR, arguments).ok();
    let format =
        "{{with .Swarm.Cluster.Spec}}{{.Raft.SnapshotInterval}} {{.Orchestration.TaskHistoryRetentionLimit}}{{end}}";
    assert_eq!(
        swarm.cli(SURVIVOR, &["info", "--format", format]).ok(),
        format!("5000 {history}")
    );
    wait_node(&swarm, &format!("host{} Ready Leader", SURVIVOR + 1));
    wait_node(&swarm, &format!("host{} Ready", WORKER + 1));
    wait_node(&swarm, &format!("host{} Ready", NEW_MANAGER + 1));
    // Only the daemons were killed, but they simulate lost hosts.
    swarm.hosts[SURVIVOR]
        .shoal(&["swarm", "update", "--node-grace-period", "0s"])
        .ok();
    wait_node(&swarm, "host1 Down");
    let after: Vec<String> = [SURVIVOR, WORKER, NEW_MANAGER]
        .map(|host| containers(&swarm, host))
        .into();
    assert_eq!(after, before, "the same containers should be running");
    // The recovered swarm accepts a new service and a new manager.
    swarm
        .cli(
            SURVIVOR,
            &["service", "create", "--name", "more", "--replicas", "3", &image],
        )
        .ok();
    swarm.wait_running(SURVIVOR, "more", 3, &[0, 1]);
    swarm
        .cli(SURVIVOR, &["node", "promote", &format!("host{}", NEW_MANAGER + 1)])
        .ok();
    wait_node(&swarm, &format!("host{} Ready Reachable", NEW_MANAGER + 1));
    let warnings = swarm.cli(SURVIVOR, &["info", "--format", "{{.Swarm.Warnings}}"]);
    assert!(warnings.ok().contains("has two managers"), "{}", warnings.out);
    // A lost manager returns as a worker with no vote, and can be promoted again.
    swarm.hosts[1].start_daemon();
    wait_node(&swarm, "host2 Ready");
    wait_for("the old manager is a worker", TIMEOUT, || {
        let info = swarm.cli(
            1,
            &[
                "info",
                "--format",
                "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}",
            ],
        );
        if info.out.trim() == "active false" {
            Ok(())
        } else {
            Err(info.out)
        }
    });
    swarm.cli(SURVIVOR, &["node", "promote", "host2"]).ok();
    wait_node(&swarm, "host2 Ready Reachable");
    // The other one is promoted before it has learned that it was demoted.
    swarm.cli(SURVIVOR, &["node", "promote", "host1"]).ok();
    swarm.hosts[0].start_daemon();
    wait_node(&swarm, "host1 Ready Reachable");
    let last: Vec<String> = [SURVIVOR, WORKER, NEW_MANAGER]
        .map(|host| containers(&swarm, host))
        .into();
    for (first, last) in before.iter().zip(&last) {
        assert!(first.split(' ').all(|id| last.contains(id)), "{first} is not in {last}");
    }
}

#[test]
fn docker_force_new_cluster_restores_quorum() {
    recover_from_lost_quorum(
        Client::Docker,
        &["swarm", "init", "--force-new-cluster", "--task-history-limit", "2"],
        2,
    );
}

#[test]
fn shoal_swarm_recover_restores_quorum() {
    recover_from_lost_quorum(Client::Shoal, &["swarm", "recover"], 7);
}

#[test]
fn a_manager_that_the_leader_cannot_reach_refuses_to_recover() {
    let swarm = Swarm::new(Client::Shoal, 3, 0);
    let add_rules = |rules: &str| {
        let status = swarm.hosts[SURVIVOR].command("nft").arg(rules).status().unwrap();
        assert!(status.success());
    };
    add_rules("table inet wall { chain in { type filter hook input priority 0; tcp dport 2377 drop; }; }");
    wait_for("the manager knows of no leader", TIMEOUT, || {
        let list = swarm.cli(SURVIVOR, &["node", "ls"]);
        if list.err.contains("leader") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    let refusal = || swarm.cli(SURVIVOR, &["swarm", "recover"]).expect_failure();
    assert!(refusal().contains("has a leader"));

    // Only small packets pass, so connections open but no TLS handshake ends.
    add_rules("table inet wall { chain in { tcp sport 2377 meta length > 200 drop; }; }");
    assert!(refusal().contains("may have a leader"));
}
