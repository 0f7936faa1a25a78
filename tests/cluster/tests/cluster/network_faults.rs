//! Payloads get through at any path MTU between hosts. Faults on a path appear, with their cause, in the status of the
//! node that detects them until they are fixed.

use std::time::{Duration, Instant};

use shoal_cluster_tests::{Client, Lan, Registry, Swarm, run, wait_for, wait_until_eq};

/// On an idle host, a fault is reported within ten seconds.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the first node's status message, using the Docker CLI.
fn message(swarm: &Swarm) -> String {
    swarm
        .cli(0, &["node", "inspect", "--format", "{{.Status.Message}}", "host1"])
        .ok()
        .trim()
        .to_owned()
}

fn wait_message(swarm: &Swarm, part: &str, limit: Duration) {
    wait_for(&format!("the node's message is {part:?}"), limit, || {
        let message = message(swarm);
        let matches = if part.is_empty() {
            message.is_empty()
        } else {
            message.contains(part)
        };
        if matches { Ok(()) } else { Err(message) }
    });
}

#[test]
fn path_faults_are_reported_in_the_node_status() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm
        .cli(
            0,
            &[
                "service", "create", "--detach", "--name", "web", "--mode", "global", "-p", "8080:80", &image,
            ],
        )
        .ok();
    swarm.wait_running(0, "web", 2, &[]);
    wait_message(&swarm, "", TIMEOUT);

    let nft = |rules: &str| swarm.hosts[1].command("nft").arg(rules).status().unwrap();
    assert!(nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }").success());
    wait_message(
        &swarm,
        "no reply to overlay packets from host2, which the managers can reach: allow UDP port 4789",
        TIMEOUT,
    );
    assert!(nft("delete table inet wall").success());
    wait_message(&swarm, "", TIMEOUT);

    // Drop large TCP segments inside the tunnel.
    let loss = "udp dport 4789 @th,312,8 6 meta length > 1000 drop";
    swarm.lan.switch_rules(&format!(
        "table bridge lossy {{ chain on {{ type filter hook forward priority 0; {loss}; }}; }}"
    ));
    wait_message(&swarm, "TCP on overlay networks to host2 stalls", TIMEOUT);
    swarm.lan.switch_rules("delete table bridge lossy");
    wait_message(&swarm, "", TIMEOUT);

    // Encrypted networks use a separate port.
    assert!(nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4790 drop; }; }").success());
    swarm
        .cli(
            0,
            &["network", "create", "-d", "overlay", "--opt", "encrypted", "sealed"],
        )
        .ok();
    let encrypted = ["--name", "sealed", "--mode", "global", "--network", "sealed", &image];
    swarm
        .cli(0, &[&["service", "create", "--detach"][..], &encrypted].concat())
        .ok();
    swarm.wait_running(0, "sealed", 2, &[]);
    wait_message(
        &swarm,
        "no reply to encrypted overlay packets from host2: allow UDP port 4790",
        TIMEOUT,
    );
    assert!(nft("delete table inet wall").success());
    wait_message(&swarm, "", TIMEOUT);

    // Inside the encrypted tunnel they use a third port, which only the host's own firewall sees.
    let local_nft = |rules: &str| swarm.hosts[0].command("nft").arg(rules).status().unwrap();
    assert!(
        local_nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4788 drop; }; }")
            .success()
    );
    wait_message(&swarm, "after decryption: allow inbound UDP port 4788", TIMEOUT);
    assert!(local_nft("delete table inet wall").success());
    wait_message(&swarm, "", TIMEOUT);

    // This MTU is too small for IPv6, but IPv4 still works.
    swarm.hosts[1].limit_path_mtu(1300);
    wait_message(&swarm, "the path MTU to host2 is too low for IPv6", TIMEOUT);
    assert_eq!(swarm.wait_responses(0, 8080, 2).len(), 2);
    swarm.hosts[1].limit_path_mtu(1500);
    wait_message(&swarm, "", TIMEOUT);
}

/// Makes the test links compute checksums as real links do, so that a wrong checksum has an effect.
fn enable_real_checksums(swarm: &Swarm) {
    for host in &swarm.hosts {
        run(
            host.command(&swarm.directory().join("checksums").to_string_lossy())
                .arg("eth0"),
            TIMEOUT,
        )
        .ok();
    }
}

fn blocked_vxlan_port_falls_back(mut swarm: Swarm, is_published: bool) {
    let payloads = PayloadTest::new(&swarm);
    enable_real_checksums(&swarm);
    swarm
        .lan
        .switch_rules("table bridge wall { chain on { type filter hook forward priority 0; udp dport 4789 drop; }; }");
    let blocked = Instant::now();
    wait_message(
        &swarm,
        "overlay packets to host2 use the slower fallback UDP port 4786",
        TIMEOUT,
    );
    payloads.wait_delivered(&swarm, is_published);
    println!("payloads passed {:?} after the port was blocked", blocked.elapsed());
    run(swarm.hosts[1].command("nft").arg("flush ruleset"), TIMEOUT).ok();
    payloads.wait_delivered(&swarm, is_published);
    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    wait_message(&swarm, "use the slower fallback UDP port 4786", TIMEOUT);
    payloads.wait_delivered(&swarm, is_published);
    swarm.lan.switch_rules("delete table bridge wall");
    wait_message(&swarm, "", TIMEOUT);
    payloads.wait_delivered(&swarm, is_published);
    let has_fallback_table = || {
        run(swarm.hosts[1].command("nft").arg("list tables"), TIMEOUT)
            .ok()
            .contains("detours")
    };
    wait_until_eq(
        "whether the fallback port is still open",
        TIMEOUT,
        &false,
        has_fallback_table,
    );
}

#[test]
fn blocked_vxlan_port_falls_back_over_ipv4() {
    blocked_vxlan_port_falls_back(Swarm::new(Client::Docker, 1, 1), true);
}

#[test]
fn blocked_vxlan_port_falls_back_over_ipv6() {
    blocked_vxlan_port_falls_back(Swarm::new_ipv6_only(Client::Docker, 1, 1), false);
}

#[test]
fn broken_checksum_offload_falls_back_to_software() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let (payloads, host) = (PayloadTest::new(&swarm), &swarm.hosts[0]);
    enable_real_checksums(&swarm);
    // Simulate broken offload by flipping a bit of the inner port while the NIC computes checksums. Checksums that were
    // already computed in software stay correct.
    let (from, inner) = (host.address(), "udp dport 4789 @th,224,16 0x0800");
    let flip = format!("ip saddr {from} {inner} @th,400,16 set @th,400,16 ^ 1 udp checksum set 0");
    let offload_rules =
        format!("table netdev card {{ chain on {{ type filter hook egress device eth0 priority 0; {flip}; }}; }}");
    run(host.command("nft").arg(offload_rules), TIMEOUT).ok();
    swarm.lan.switch_rules(&format!(
        "table bridge card {{ chain on {{ type filter hook forward priority 0; {flip}; }}; }}"
    ));
    let broken = Instant::now();
    wait_message(
        &swarm,
        "had bad checksums, so checksums are now computed in software",
        TIMEOUT,
    );
    payloads.wait_delivered(&swarm, true);
    println!("payloads passed {:?} after checksum offload broke", broken.elapsed());
}

/// A task on the second host that echoes payloads, and a container on the first host that sends them.
struct PayloadTest {
    client_container: String,
    server_address: String,
    _registry: Registry,
}

impl PayloadTest {
    fn new(swarm: &Swarm) -> Self {
        let registry = swarm.start_registry();
        let image = registry.push_payload("payload", "1");
        swarm.cli(0, &["network", "create", "-d", "overlay", "net"]).ok();
        let create = ["service", "create", "-d", "--network", "net", "--name"];
        let far = [
            "far",
            "--constraint",
            "node.hostname==host2",
            "-p",
            "8080:80",
            "-p",
            "8080:80/udp",
            &image,
        ];
        swarm.cli(0, &[&create[..], &far].concat()).ok();
        let near = ["near", "--constraint", "node.hostname==host1", &image];
        swarm.cli(0, &[&create[..], &near].concat()).ok();
        swarm.wait_running(0, "far", 1, &[]);
        swarm.wait_running(0, "near", 1, &[]);
        let near = swarm.cli(0, &["ps", "-q", "--filter", "name=near"]).ok().to_owned();
        let list = swarm.cli(1, &["ps", "-q", "--filter", "name=far"]);
        let format = "{{(index .NetworkSettings.Networks \"net\").IPAddress}}";
        let far = swarm
            .cli(1, &["inspect", "--format", format, list.ok()])
            .ok()
            .to_owned();
        Self {
            client_container: near,
            server_address: far,
            _registry: registry,
        }
    }

    /// Waits until payloads pass from the container and, if `is_published`, from an external client through the first
    /// host's published port.
    fn wait_delivered(&self, swarm: &Swarm, is_published: bool) {
        for length in ["1472", "8900"] {
            let expected = format!("stream 10000000 short 10 long {length}");
            let passed = |output: String| if output.trim() == expected { Ok(()) } else { Err(output) };
            wait_for(&format!("{length} bytes pass from a container"), TIMEOUT, || {
                passed(
                    swarm
                        .cli(
                            0,
                            &[
                                "exec",
                                &self.client_container,
                                "/program",
                                &self.server_address,
                                "80",
                                length,
                            ],
                        )
                        .out,
                )
            });
            if !is_published {
                continue;
            }
            let program = swarm.directory().join("payload");
            let address = swarm.hosts[0].address().trim_matches(['[', ']']).to_owned();
            wait_for(
                &format!("{length} bytes pass through a published port"),
                TIMEOUT,
                || {
                    let mut client = swarm.lan.command(swarm.lan.hosts(), &program);
                    passed(run(client.args([&address, "8080", length]), TIMEOUT).out)
                },
            );
        }
    }
}

/// Checks that payloads pass while the path MTU to the second host is lowered through `mtus`.
fn payloads_pass_at_mtus(swarm: &Swarm, mtus: &[u32], is_published: bool) {
    let payloads = PayloadTest::new(swarm);
    for mtu in mtus {
        println!("path MTU: {mtu}");
        swarm.hosts[1].limit_path_mtu(*mtu);
        payloads.wait_delivered(swarm, is_published);
    }
}

#[test]
fn payloads_pass_at_any_path_mtu() {
    payloads_pass_at_mtus(
        &Swarm::on_lan(Lan::new(3).with_mtu(9000), Client::Docker, 1),
        &[9000, 1500, 1400, 1280],
        true,
    );
}

#[test]
fn payloads_pass_between_ipv6_only_hosts() {
    payloads_pass_at_mtus(&Swarm::new_ipv6_only(Client::Docker, 1, 1), &[1400], false);
}

#[test]
fn payloads_pass_with_nftables_forwarding() {
    payloads_pass_at_mtus(
        &Swarm::with_flags(Client::Docker, 1, 1, &["--mesh-forwarding", "nftables"]),
        &[1400],
        true,
    );
}

#[test]
fn a_node_names_the_program_that_has_taken_the_overlay_port() {
    let swarm = Swarm::unjoined(1);
    let host = &swarm.hosts[0];
    let ip = |arguments: &str| {
        assert!(
            host.command("ip")
                .args(arguments.split(' '))
                .status()
                .unwrap()
                .success()
        )
    };
    ip("link add theirs up type vxlan dstport 4789 external");
    swarm.cli_ok(&format!("swarm init --advertise-addr {}", host.address()));
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok(&format!("service create --detach --name web -p 8080:80 {image}"));
    wait_message(&swarm, "remove it with ip link delete theirs", TIMEOUT);
    ip("link delete theirs");
    wait_message(&swarm, "", TIMEOUT);
    swarm.wait_running(0, "web", 1, &[]);
}
