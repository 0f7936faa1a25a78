//! A swarm that lost its quorum goes on from one manager, and nothing that runs is disturbed.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const SOON: Duration = Duration::from_secs(60);
const SURVIVOR: usize = 2;
const WORKER: usize = 3;
const NEXT: usize = 4;

fn containers(swarm: &Swarm, host: usize) -> String {
    let list = swarm.ask(host, &["ps", "-q", "--no-trunc"]);
    let mut ids: Vec<&str> = list.ok().lines().collect();
    assert!(!ids.is_empty(), "something runs on host {}", host + 1);
    ids.sort_unstable();
    ids.join(" ")
}

fn wait_node(swarm: &Swarm, line: &str) {
    wait_for(&format!("the node list says '{line}'"), SOON, || {
        let list = swarm.ask(SURVIVOR, &["node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}"]);
        let told = list.out.lines().any(|told| told.trim_end() == line);
        if told { Ok(()) } else { Err(format!("{}{}", list.out, list.err)) }
    });
}

fn recovered(client: Client, arguments: &[&str], history: u32) {
    let mut swarm = Swarm::new(client, 3, 2);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.order("swarm update --snapshot-interval 5000 --task-history-limit 7");
    let refused = swarm.ask(SURVIVOR, arguments);
    assert!(refused.refused().contains("has a leader"), "{}", refused.err);
    swarm.ask(0, &["service", "create", "--name", "web", "--mode", "global", &image]).ok();
    swarm.wait_running(0, "web", 5, &[]);
    let before: Vec<String> = [SURVIVOR, WORKER, NEXT].map(|host| containers(&swarm, host)).into();
    swarm.hosts[0].kill();
    swarm.hosts[1].kill();
    wait_for("events tell of the loss", SOON, || {
        let told = swarm.ask(SURVIVOR, &["events", "--since", "1h", "--until", "0s", "--filter", "type=node"]).out;
        let is_told = told.contains("leader.new=false") && told.matches("reachability.new=unreachable").count() >= 2;
        if is_told { Ok(()) } else { Err(told) }
    });
    let warning = swarm.ask(SURVIVOR, &["swarm", "leave"]).refused();
    assert!(warning.contains("leaves 0 managers out of 3"), "{warning}");
    swarm.ask(SURVIVOR, arguments).ok();
    let format =
        "{{with .Swarm.Cluster.Spec}}{{.Raft.SnapshotInterval}} {{.Orchestration.TaskHistoryRetentionLimit}}{{end}}";
    assert_eq!(swarm.ask(SURVIVOR, &["info", "--format", format]).ok(), format!("5000 {history}"));
    wait_node(&swarm, &format!("host{} Ready Leader", SURVIVOR + 1));
    wait_node(&swarm, &format!("host{} Ready", WORKER + 1));
    wait_node(&swarm, &format!("host{} Ready", NEXT + 1));
    wait_node(&swarm, "host1 Down");
    let after: Vec<String> = [SURVIVOR, WORKER, NEXT].map(|host| containers(&swarm, host)).into();
    assert_eq!(after, before, "the same containers run");
    // The swarm works: it takes a service, and another manager.
    swarm.ask(SURVIVOR, &["service", "create", "--name", "more", "--replicas", "3", &image]).ok();
    swarm.wait_running(SURVIVOR, "more", 3, &[0, 1]);
    swarm.ask(SURVIVOR, &["node", "promote", &format!("host{}", NEXT + 1)]).ok();
    wait_node(&swarm, &format!("host{} Ready Reachable", NEXT + 1));
    let warnings = swarm.ask(SURVIVOR, &["info", "--format", "{{.Swarm.Warnings}}"]);
    assert!(warnings.ok().contains("has two managers"), "{}", warnings.out);
    // One of the lost managers is back: as a worker, with no say, and it can be promoted.
    swarm.hosts[1].up();
    wait_node(&swarm, "host2 Ready");
    wait_for("the old manager is a worker", SOON, || {
        let info = swarm.ask(1, &["info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}"]);
        if info.out.trim() == "active false" { Ok(()) } else { Err(info.out) }
    });
    swarm.ask(SURVIVOR, &["node", "promote", "host2"]).ok();
    wait_node(&swarm, "host2 Ready Reachable");
    // The other is promoted before it has heard that it is no manager.
    swarm.ask(SURVIVOR, &["node", "promote", "host1"]).ok();
    swarm.hosts[0].up();
    wait_node(&swarm, "host1 Ready Reachable");
    let last: Vec<String> = [SURVIVOR, WORKER, NEXT].map(|host| containers(&swarm, host)).into();
    for (first, last) in before.iter().zip(&last) {
        assert!(first.split(' ').all(|id| last.contains(id)), "{first} is not in {last}");
    }
}

#[test]
fn docker_forces_a_new_cluster() {
    recovered(Client::Docker, &["swarm", "init", "--force-new-cluster", "--task-history-limit", "2"], 2);
}

#[test]
fn shoal_recovers() {
    recovered(Client::Shoal, &["swarm", "recover"], 7);
}
