//! Payloads pass whatever packets the ways between hosts take; what is wrong with those is said of the node that finds it,
//! with its cause, until it is mended.

use std::time::Duration;

use shoal_cluster_tests::{Client, Lan, Swarm, must, run, wait_for};

/// Users hear of a fault within ten seconds, on a host that has nothing else to do.
const SOON: Duration = Duration::from_secs(40);

/// The message of the first node, by the stock client.
fn message(swarm: &Swarm) -> String {
    swarm.ask(0, &["node", "inspect", "--format", "{{.Status.Message}}", "host1"]).ok().trim().to_owned()
}

fn wait_message(swarm: &Swarm, part: &str, limit: Duration) {
    wait_for(&format!("the node's message is {part:?}"), limit, || {
        let message = message(swarm);
        let fits = if part.is_empty() { message.is_empty() } else { message.contains(part) };
        if fits { Ok(()) } else { Err(message) }
    });
}

#[test]
fn faults_of_ways_are_named() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.ask(0, &["service", "create", "--detach", "--name", "web", "--mode", "global", "-p", "8080:80", &image]).ok();
    swarm.wait_running(0, "web", 2, &[]);
    wait_message(&swarm, "", SOON);

    let nft = |rules: &str| swarm.hosts[1].command("nft").arg(rules).status().unwrap();
    assert!(nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }").success());
    wait_message(
        &swarm,
        "no overlay packet is answered by host2, though the managers hear of it: let UDP port 4789",
        SOON,
    );
    assert!(nft("delete table inet wall").success());
    wait_message(&swarm, "", SOON);

    // Something on the way loses the long segments of TCP within the tunnel.
    let switch =
        |rules: &str| must("nsenter", &[&format!("--net={}", swarm.lan.switch_namespace().display()), "nft", rules]);
    let loss = "udp dport 4789 @th,312,8 6 meta length > 1000 drop";
    switch(&format!("table bridge lossy {{ chain on {{ type filter hook forward priority 0; {loss}; }}; }}"));
    wait_message(&swarm, "TCP on overlay networks stalls on its way to host2", SOON);
    switch("delete table bridge lossy");
    wait_message(&swarm, "", SOON);

    // What is encrypted goes by a port of its own.
    assert!(nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4790 drop; }; }").success());
    swarm.ask(0, &["network", "create", "-d", "overlay", "--opt", "encrypted", "sealed"]).ok();
    let sealed = ["--name", "sealed", "--mode", "global", "--network", "sealed", &image];
    swarm.ask(0, &[&["service", "create", "--detach"][..], &sealed].concat()).ok();
    swarm.wait_running(0, "sealed", 2, &[]);
    wait_message(&swarm, "no packet of encrypted networks is answered by host2: let UDP port 4790", SOON);
    assert!(nft("delete table inet wall").success());
    wait_message(&swarm, "", SOON);

    // And by another within its tunnel, which only the host's own filters see.
    let own = |rules: &str| swarm.hosts[0].command("nft").arg(rules).status().unwrap();
    assert!(own("table inet wall { chain in { type filter hook input priority 0; udp dport 4788 drop; }; }").success());
    wait_message(&swarm, "once they are decrypted: let UDP port 4788 in", SOON);
    assert!(own("delete table inet wall").success());
    wait_message(&swarm, "", SOON);

    // Too little for IPv6, and IPv4 passes all the same.
    swarm.hosts[1].narrow(1300);
    wait_message(&swarm, "packets to host2 may not be as long as IPv6 needs", SOON);
    assert_eq!(swarm.wait_answers(0, 8080, 2).len(), 2);
    swarm.hosts[1].narrow(1500);
    wait_message(&swarm, "", SOON);

    // A network card writes wrong checksums.
    let program = swarm.folder().join("checksums");
    assert!(swarm.hosts[0].command(&program.to_string_lossy()).arg("eth0").status().unwrap().success());
    swarm.lan.garble(true);
    wait_message(&swarm, "overlay packets to host2 bear wrong checksums", SOON);
    swarm.lan.garble(false);
    wait_message(&swarm, "", SOON);
}

/// Moves payloads to a task on the second host, past which the way gets narrower and narrower: from a container on the
/// first host, and from a client by the port that the first host publishes, if so wished.
fn payloads_pass(swarm: &Swarm, mtus: &[u32], is_published: bool) {
    let registry = swarm.start_registry();
    let image = registry.push_payload("payload", "1");
    swarm.ask(0, &["network", "create", "-d", "overlay", "net"]).ok();
    let create = ["service", "create", "-d", "--network", "net", "--name"];
    let far = ["far", "--constraint", "node.hostname==host2", "-p", "8080:80", "-p", "8080:80/udp", &image];
    swarm.ask(0, &[&create[..], &far].concat()).ok();
    let near = ["near", "--constraint", "node.hostname==host1", &image];
    swarm.ask(0, &[&create[..], &near].concat()).ok();
    swarm.wait_running(0, "far", 1, &[]);
    swarm.wait_running(0, "near", 1, &[]);
    let near = swarm.ask(0, &["ps", "-q", "--filter", "name=near"]).ok().to_owned();
    let list = swarm.ask(1, &["ps", "-q", "--filter", "name=far"]);
    let format = "{{(index .NetworkSettings.Networks \"net\").IPAddress}}";
    let far = swarm.ask(1, &["inspect", "--format", format, list.ok()]).ok().to_owned();
    for mtu in mtus {
        swarm.hosts[1].narrow(*mtu);
        for length in ["1472", "8900"] {
            let expected = format!("stream 10000000 short 10 long {length}");
            let passed = |said: String| if said.trim() == expected { Ok(()) } else { Err(said) };
            wait_for(&format!("{length} bytes pass from a container, where packets have {mtu}"), SOON, || {
                passed(swarm.ask(0, &["exec", &near, "/program", &far, "80", length]).out)
            });
            if !is_published {
                continue;
            }
            let program = swarm.folder().join("payload");
            let address = swarm.hosts[0].address().trim_matches(['[', ']']).to_owned();
            wait_for(&format!("{length} bytes pass by a published port, where packets have {mtu}"), SOON, || {
                let mut client = swarm.lan.command(swarm.lan.hosts(), &program);
                passed(run(client.args([&address, "8080", length]), SOON).out)
            });
        }
    }
}

#[test]
fn payloads_pass_whatever_the_way_takes() {
    payloads_pass(&Swarm::on(Lan::new(3).of_mtu(9000), Client::Docker, 1), &[9000, 1500, 1400, 1280], true);
}

#[test]
fn payloads_pass_between_hosts_of_ipv6() {
    payloads_pass(&Swarm::of_ipv6(Client::Docker, 1, 1), &[1400], false);
}

#[test]
fn payloads_pass_where_rules_lead() {
    payloads_pass(&Swarm::with_flags(Client::Docker, 1, 1, &["--mesh-forwarding", "nftables"]), &[1400], true);
}
