//! Hosts whose addresses change while they are in a swarm, one by one and all at once: nobody is told, and all goes on.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const SOON: Duration = Duration::from_secs(30);

/// Waits until the managers have all hosts where they are now, by the word of each of them.
fn wait_for_addresses(swarm: &Swarm, addresses: [&str; 4]) {
    let nodes = ["host1", "host2", "host3", "host4"];
    let format = "{{.Status.State}} {{.Status.Addr}} {{with .ManagerStatus}}{{.Reachability}} {{.Addr}}{{end}}";
    let manager = |at: &str| format!("ready {at} reachable {at}:2377");
    let mut wanted: Vec<String> = addresses[..3].iter().copied().map(manager).collect();
    wanted.push(format!("ready {}", addresses[3]));
    for asked in 0..3 {
        wait_for("all are known where they are", SOON, || {
            let told = swarm.ask(asked, &[&["node", "inspect", "--format", format][..], &nodes].concat());
            let lines: Vec<&str> = told.out.lines().map(str::trim).collect();
            if lines == wanted { Ok(()) } else { Err(format!("{}{}", told.out, told.err)) }
        });
    }
}

#[test]
fn hosts_move_one_by_one_and_all_at_once() {
    let swarm = Swarm::new(Client::Docker, 3, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.ask(0, &["service", "create", "--name", "web", "--mode", "global", "--publish", "8080:80", &image]).ok();
    let tasks = || {
        let running = swarm.wait_running(0, "web", 4, &[]);
        running.iter().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect::<BTreeSet<_>>()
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
    assert_eq!(tasks(), before, "no task was replaced");
    let mut seen = BTreeSet::new();
    wait_for("all tasks answer through one host", SOON, || {
        seen.insert(swarm.hosts[0].get("10.98.0.1", 8080)?);
        if seen.len() == 4 { Ok(()) } else { Err(format!("{seen:?}")) }
    });
}

#[test]
fn who_joins_with_several_addresses_takes_the_one_that_leads_to_the_manager() {
    let swarm = Swarm::apart(2);
    assert!(
        swarm.hosts[1]
            .command("ip")
            .args(["address", "add", "198.18.0.2/24", "dev", "eth0"])
            .status()
            .unwrap()
            .success()
    );
    swarm.order("swarm init");
    let token = swarm.order("swarm join-token -q worker");
    swarm.ask(1, &["swarm", "join", "--token", &token, &swarm.hosts[0].address()]).ok();
    assert_eq!(swarm.ask(1, &["info", "--format", "{{.Swarm.NodeAddr}}"]).ok(), swarm.hosts[1].address());
}
