//! Hosts with other tunnels, small address pools, saved firewalls and several addresses.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

fn on_host(swarm: &Swarm, script: &str) -> String {
    run(swarm.hosts[0].command("sh").args(["-ec", script]), TIMEOUT)
        .ok()
        .to_owned()
}

#[test]
fn a_vxlan_id_in_use_is_named() {
    let swarm = Swarm::unjoined(1);
    let host = &swarm.hosts[0];
    on_host(&swarm, "ip link add theirs type vxlan id 4096 dstport 4789");
    let init = host.docker(&["swarm", "init", "--advertise-addr", &host.address()]);
    assert!(
        init.expect_failure().contains("theirs") && init.err.contains("--data-path-port"),
        "{init:?}"
    );
    assert!(host.shoal(&["doctor"]).out.contains("theirs"));
    swarm.cli_ok(&format!(
        "swarm init --advertise-addr {} --data-path-port 7789 --external-ca protocol=cfssl,url=https://127.0.0.1:1",
        host.address()
    ));
}

#[test]
fn tasks_beyond_the_addresses_of_the_bridge_stay_pending() {
    let swarm = Swarm::with_flags(
        Client::Docker,
        1,
        0,
        &["--default-address-pool=base=10.61.0.0/16,size=29"],
    );
    let registry = swarm.start_registry();
    swarm.cli_ok(&format!(
        "service create -d --name idle --replicas 7 {}",
        registry.push_idle("idle", "1")
    ));
    wait_until_eq("five tasks run", TIMEOUT, &"5 2 7", || {
        let states = swarm.cli_ok("service ps --format {{.CurrentState}} idle");
        format!(
            "{} {} {}",
            states.matches("Running").count(),
            states.matches("Pending").count(),
            states.lines().count()
        )
    });
}

#[test]
fn a_saved_ruleset_loads_again() {
    let swarm = Swarm::with_flags(
        Client::Docker,
        1,
        0,
        &["--mesh-forwarding=nftables", "--metrics-addr=127.0.0.1:9323"],
    );
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok(&format!("service create -d --name web --replicas 2 -p 8080:80 {image}"));
    swarm.cli_ok(&format!("run -d -p {}:8081:80 {image}", swarm.hosts[0].address()));
    swarm.wait_responses(0, 8080, 2);
    for first_line in ["flush ruleset", ""] {
        on_host(
            &swarm,
            &format!("saved=$(nft list ruleset); printf '%s\n' '{first_line}' \"$saved\" | nft -f -"),
        );
        swarm.wait_responses(0, 8080, 2);
        swarm.wait_responses(0, 8081, 1);
    }
}

#[test]
fn the_options_of_a_bridge_network_take_effect() {
    let swarm = Swarm::unjoined(2);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let peer = swarm.hosts[1].address();
    let source = format!("{}.200", peer.rsplit_once('.').unwrap().0);
    on_host(&swarm, &format!("ip address add {source}/32 dev lo"));
    run(
        swarm.hosts[1]
            .command("iptables")
            .args(["-A", "INPUT", "-p", "icmp", "!", "-s", &source, "-j", "DROP"]),
        TIMEOUT,
    )
    .ok();
    let create = format!(
        "network create -d bridge --ipv6 -o foo=bar -o com.docker.network.host_ipv4={source} -o com.docker.network.container_iface_prefix=net own"
    );
    let created = swarm.hosts[0].shoal(&create.split(' ').collect::<Vec<_>>());
    assert!(created.err.contains("\"foo\""), "{created:?}");
    assert_eq!(swarm.cli_ok("network inspect -f {{.Options.foo}} own"), "bar");
    swarm.cli_ok(&format!("run -d --name box --network own {image} sleep 600"));
    swarm.cli_ok(&format!("exec box ping -c 1 {peer}"));
    wait_until_eq("it has a link-local address", TIMEOUT, &"1", || {
        swarm
            .cli_ok("exec box ip address show net0")
            .matches("fe80::")
            .count()
            .to_string()
    });
}

#[test]
fn a_bind_that_contains_the_data_root_is_a_slave_by_default() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    for (bind, expected) in [
        ("/:/host:ro", "rslave"),
        ("/:/host:ro,rprivate", "rprivate"),
        ("/etc:/host:ro", "rprivate"),
    ] {
        let id = swarm.cli_ok(&format!("run -d -v {bind} {image} true"));
        assert_eq!(
            swarm
                .cli(0, &["inspect", "-f", "{{range .Mounts}}{{.Propagation}}{{end}}", &id])
                .ok(),
            expected
        );
    }
}
