//! Certificates by DNS-01 and published address records, with Pebble and the name server Knot.

use std::fs;

use serde_json::json;
use shoal_cluster_tests::{Client, Follower, Swarm, wait_until_eq};

use super::releases::{Project, assert_has};
use super::route_certificates::{count, start_ca};
use super::routes::{TIMEOUT, outside, wait_has, wait_serves};

pub(super) const KEY: &str = "c2hvYWwgdGVzdCBrZXkgZm9yIFRTSUcgYW5kIEVBQiEh";
const CHALLENGES: &str = "_acme-challenge.shop.test TXT delegated.shop.test TXT";

/// Serves the zone shop.test on the host outside the swarm.
pub(super) fn start_knot(swarm: &Swarm) -> Follower {
    let number = swarm.hosts.len() + 1;
    let address = swarm.lan.address(number);
    let directory = swarm.directory().display();
    let config = format!(
        "server:\n  rundir: {directory}\n  listen: [{address}@53, 127.0.0.1@53]\n\
         database:\n  storage: {directory}\n\
         key:\n  - id: shoal\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
         acl:\n  - id: updates\n    key: shoal\n    action: update\n\
         zone:\n  - domain: shop.test\n    storage: {directory}\n    acl: updates\n"
    );
    let zone = format!(
        "$TTL 60\n@ SOA ns ops 1 60 60 60 60\n@ NS ns\nns A {address}\n@ A 192.0.2.1\n@ AAAA 2001:db8::1\n\
         www CNAME @\n_acme-challenge.a.eu CNAME delegated\n"
    );
    fs::write(swarm.directory().join("knot.conf"), config).unwrap();
    fs::write(swarm.directory().join("shop.test.zone"), zone).unwrap();
    let knot = Follower::start(
        swarm
            .lan
            .command(number, "/usr/sbin/knotd")
            .arg(format!("-c{directory}/knot.conf")),
    );
    wait_has(&address, || outside(swarm, "kdig @127.0.0.1 +short ns.shop.test A"));
    knot
}

fn records(swarm: &Swarm, questions: &str) -> Vec<String> {
    let output = outside(swarm, &format!("kdig @127.0.0.1 +short {questions} | sort"));
    output.ok().lines().map(str::to_owned).collect()
}

fn update_zone(swarm: &Swarm, update: &str) {
    let script = format!("server 127.0.0.1\\nzone shop.test.\\nupdate {update}\\nsend\\n");
    outside(
        swarm,
        &format!("printf '{script}' | knsupdate -y hmac-sha256:shoal:{KEY}"),
    )
    .ok();
}

#[test]
fn a_new_leader_finishes_the_renewal_of_a_wildcard_and_updates_the_addresses() {
    let mut swarm = Swarm::new(Client::Shoal, 3, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    let _knot = start_knot(&swarm);
    let binding = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"ops": KEY}});
    let mut pebble = start_ca(&swarm, "127.0.0.1:53", &binding);
    let project = Project::new(&swarm);
    let server = swarm.lan.address(4);
    let set_key = |command: &str, key: &str| {
        let lines = format!("RFC2136_NAMESERVER={server} RFC2136_TSIG_KEY=shoal RFC2136_TSIG_SECRET={key}");
        project
            .shell(&format!(
                "printf '%s\\n' {lines} DNS_RESOLVER={server} | shoal secret {command} dns -"
            ))
            .ok();
    };
    let hosts = "*.shop.test:80,shop.test:80,www.shop.test:80,a.eu.shop.test:80";
    let create = format!("service create -d --name web --label 'shoal.route={hosts}' {image}");
    assert_has(
        &project.shoal(&create).expect_failure(),
        &["*.shop.test needs a DNS provider"],
    );
    set_key("create", "d3Jvbmcga2V5");
    swarm.cli_ok("swarm update --dns-provider-add shop.test=dns");
    project.shoal(&create).ok();
    wait_has("--acme-eab", || project.shoal("route ls"));
    project
        .shell(&format!("echo ops:{KEY} | shoal secret create eab -"))
        .ok();
    swarm.cli_ok("swarm update --acme-eab eab");
    wait_has("check the TSIG key", || project.shoal("route ls"));
    set_key("update", KEY);
    for host in ["any.shop.test", "shop.test", "www.shop.test", "a.eu.shop.test"] {
        wait_serves(&swarm, 0, &format!("https://{host}"));
    }
    wait_until_eq("the removal of the challenges", TIMEOUT, &0, || {
        records(&swarm, CHALLENGES).len()
    });
    // The renewals wait for a name server that never gets their records.
    update_zone(&swarm, "add shop.test. 60 NS absent.shop.test.");

    let mut addresses: Vec<String> = swarm.hosts.iter().map(|host| host.address()).collect();
    swarm.cli_ok("swarm update --dns-publish-add shop.test,www.shop.test");
    wait_has("no serving node has a public address", || {
        project.shoal("swarm addresses")
    });
    for (address, number) in addresses.iter().zip(1..) {
        swarm.cli_ok(&format!(
            "node update --label-add shoal.public-address={address} host{number}"
        ));
    }
    wait_has("www.shop.test: the name is a CNAME", || {
        project.shoal("swarm addresses")
    });
    swarm.cli_ok("swarm update --dns-publish-rm www.shop.test");
    wait_until_eq("the records of all nodes", TIMEOUT, &addresses, || {
        records(&swarm, "shop.test A")
    });

    wait_until_eq("the challenges of three renewals", TIMEOUT, &3, || {
        records(&swarm, CHALLENGES).len()
    });
    let leader = swarm.leader(0);
    swarm.hosts[leader].power_off();
    update_zone(&swarm, "delete shop.test. NS absent.shop.test.");
    let lines = pebble.wait("three renewals", TIMEOUT, |lines| {
        count(lines, "Issued certificate") >= 6
    });
    assert_eq!(
        [count(lines, "Added order"), count(lines, "INVALID")],
        [6, 0],
        "{lines:#?}"
    );
    wait_until_eq("the removal of the challenges", TIMEOUT, &0, || {
        records(&swarm, CHALLENGES).len()
    });
    wait_serves(&swarm, (leader + 1) % 3, "https://www.shop.test");
    addresses.remove(leader);
    wait_until_eq("the records of two nodes", TIMEOUT, &addresses, || {
        records(&swarm, "shop.test A")
    });
    assert_eq!(records(&swarm, "shop.test AAAA"), ["2001:db8::1"]);
}

#[test]
fn a_probed_domain_that_loses_its_address_is_announced() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    let _knot = start_knot(&swarm);
    let resolv_conf = swarm.directory().join("resolv.conf");
    fs::write(&resolv_conf, format!("nameserver {}\n", swarm.lan.address(2))).unwrap();
    swarm.hosts[0].power_off();
    swarm.hosts[0].heal();
    swarm.hosts[0].start_with_file(&resolv_conf, "/etc/resolv.conf");
    assert_eq!(swarm.leader(0), 0);
    swarm.cli_ok("swarm update --alert-delay 2s");
    swarm.cli_ok(&format!(
        "service create -d --name web --label shoal.route=http://www.shop.test:80 --label shoal.route.probe=/ {image}"
    ));
    wait_until_eq("the domain is looked up", TIMEOUT, &true, || {
        let log = fs::read_to_string(swarm.hosts[0].log()).unwrap();
        log.contains("addresses={192.0.2.1, 2001:db8::1}")
    });

    update_zone(&swarm, "delete www.shop.test. CNAME");
    wait_has("The domain www.shop.test no longer has an address", || {
        swarm.hosts[0].shoal_line("status --since 1h")
    });
}
