//! Floating addresses on a LAN: conflicts, a drain and the loss of their holder.

use std::fs;

use shoal_cluster_tests::{Client, HttpPoller, Swarm, run, wait_until_eq};

use super::routes::{TIMEOUT, outside, wait_has};

/// A route and a published port on each address.
const TARGETS: [&str; 4] = [
    "10.99.0.200:80",
    "10.99.0.200:8080",
    "[fd99::200]:80",
    "[fd99::200]:8080",
];

fn wait_served(swarm: &Swarm) {
    for target in TARGETS {
        wait_has("v1", || {
            outside(swarm, &format!("curl -gsSf -m 0.3 -H 'Host: test' http://{target}"))
        });
    }
}

fn wait_count(swarm: &Swarm, host: usize, count: usize) {
    wait_until_eq("the host's floating addresses", TIMEOUT, &count, || {
        let list = run(swarm.hosts[host].command("ip").args(["-o", "address"]), TIMEOUT);
        list.ok().matches("200/").count()
    });
}

#[test]
fn the_addresses_survive_a_drain_and_the_loss_of_their_holder() {
    let swarm = Swarm::new(Client::Shoal, 3, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    let leader = swarm.leader(0);
    let [first, spare] = [1, 2].map(|offset| (leader + offset) % 3);
    let set = |host: usize, value: &str| swarm.cli_ok(&format!("node update --availability {value} host{}", host + 1));
    swarm.cli_ok(&format!(
        "service create --name web --mode global --update-monitor 100ms -p 8080:80 --label shoal.route=http://test:80 {image}"
    ));
    set(spare, "drain");
    let facts = swarm.directory().join("facts");
    let command = format!("echo $SHOAL_HOLDERS >{}", facts.display());
    swarm
        .cli(
            0,
            &[
                "swarm",
                "update",
                "--floating-address-add=10.99.0.200,fd99::200",
                "--floating-command",
                &command,
            ],
        )
        .ok();
    wait_count(&swarm, first, 2);
    wait_served(&swarm);

    let poller = HttpPoller::start(
        swarm.external_namespace(),
        TARGETS.map(|it| it.parse().unwrap()).into(),
        40,
    );
    set(first, "drain --wait");
    assert_eq!(swarm.cli_ok("swarm addresses").matches(" held\n").count(), 2);
    wait_count(&swarm, first, 0);
    poller.finish_ok();
    wait_count(&swarm, leader, 2);
    assert!(
        fs::read_to_string(&facts)
            .unwrap()
            .starts_with(&format!("10.99.0.200 host{} ", leader + 1))
    );

    set(first, "active");
    swarm.wait_running(0, "web", 2, &[spare]);
    swarm.hosts[leader].partition();
    wait_served(&swarm);
    wait_count(&swarm, first, 2);
    wait_has("Command: succeeded", || swarm.cli(first, &["swarm", "addresses"]));
    assert!(
        fs::read_to_string(&facts)
            .unwrap()
            .starts_with(&format!("10.99.0.200 host{} ", first + 1))
    );
    swarm.hosts[leader].heal();
    wait_count(&swarm, leader, 0);
    wait_served(&swarm);
}

#[test]
fn a_machines_address_is_removed_again_and_one_that_only_a_router_answers_for_is_taken() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    outside(&swarm, "ip address add 10.99.0.200/24 dev eth0").ok();
    let refused = swarm.cli(0, &["swarm", "update", "--floating-address-add=10.99.0.200"]);
    assert!(refused.err.contains("was removed again"), "{}", refused.err);
    assert!(!swarm.cli_ok("swarm addresses").contains("10.99.0.200"));
    wait_count(&swarm, 0, 0);

    // Now that machine answers for the whole subnet, as a cloud's router does.
    outside(&swarm, "ip address del 10.99.0.200/24 dev eth0").ok();
    outside(&swarm, "ip route add local 10.99.0.0/24 dev lo").ok();
    swarm.cli_ok("swarm update --floating-address-add=10.99.0.200");
    swarm.cli_ok("swarm update --floating-command true");
    wait_count(&swarm, 0, 1);
    wait_has("Command: succeeded", || swarm.cli(0, &["swarm", "addresses"]));
}
