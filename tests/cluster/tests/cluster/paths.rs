//! Payloads pass whatever packets the ways between hosts take; what is wrong with those is said of the node that finds it,
//! with its cause, until it is mended.

use std::time::{Duration, Instant};

use shoal_cluster_tests::{Client, Lan, Registry, Swarm, run, wait_for, wait_until_is};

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
    let loss = "udp dport 4789 @th,312,8 6 meta length > 1000 drop";
    swarm.lan.switch_rules(&format!(
        "table bridge lossy {{ chain on {{ type filter hook forward priority 0; {loss}; }}; }}"
    ));
    wait_message(&swarm, "TCP on overlay networks stalls on its way to host2", SOON);
    swarm.lan.switch_rules("delete table bridge lossy");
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
}

/// As real links do, so that wrong ones matter.
fn write_checksums(swarm: &Swarm) {
    for host in &swarm.hosts {
        run(host.command(&swarm.folder().join("checksums").to_string_lossy()).arg("eth0"), SOON).ok();
    }
}

fn a_blocked_port_is_got_round(mut swarm: Swarm, is_published: bool) {
    let payloads = Payloads::new(&swarm);
    write_checksums(&swarm);
    swarm
        .lan
        .switch_rules("table bridge wall { chain on { type filter hook forward priority 0; udp dport 4789 drop; }; }");
    let blocked = Instant::now();
    wait_message(&swarm, "overlay packets to host2 take UDP port 4786", SOON);
    payloads.pass(&swarm, is_published);
    println!("payloads have passed {:?} after the port was blocked", blocked.elapsed());
    run(swarm.hosts[1].command("nft").arg("flush ruleset"), SOON).ok();
    payloads.pass(&swarm, is_published);
    swarm.hosts[0].kill();
    swarm.hosts[0].up();
    wait_message(&swarm, "take UDP port 4786", SOON);
    payloads.pass(&swarm, is_published);
    swarm.lan.switch_rules("delete table bridge wall");
    wait_message(&swarm, "", SOON);
    payloads.pass(&swarm, is_published);
    let has_detours = || run(swarm.hosts[1].command("nft").arg("list tables"), SOON).ok().contains("detours");
    wait_until_is("whether the spare port lets anything in", SOON, &false, has_detours);
}

#[test]
fn a_blocked_port_is_got_round_in_ipv4() {
    a_blocked_port_is_got_round(Swarm::new(Client::Docker, 1, 1), true);
}

#[test]
fn a_blocked_port_is_got_round_in_ipv6() {
    a_blocked_port_is_got_round(Swarm::of_ipv6(Client::Docker, 1, 1), false);
}

#[test]
fn a_card_that_writes_wrong_checksums_is_got_round() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let (payloads, host) = (Payloads::new(&swarm), &swarm.hosts[0]);
    write_checksums(&swarm);
    // A bit of the inner port is another while the card sums: what was summed before stays right.
    let (from, inner) = (host.address(), "udp dport 4789 @th,224,16 0x0800");
    let flip = format!("ip saddr {from} {inner} @th,400,16 set @th,400,16 ^ 1 udp checksum set 0");
    let card =
        format!("table netdev card {{ chain on {{ type filter hook egress device eth0 priority 0; {flip}; }}; }}");
    run(host.command("nft").arg(card), SOON).ok();
    swarm
        .lan
        .switch_rules(&format!("table bridge card {{ chain on {{ type filter hook forward priority 0; {flip}; }}; }}"));
    let broken = Instant::now();
    wait_message(&swarm, "bore wrong checksums, so the kernel writes them", SOON);
    payloads.pass(&swarm, true);
    println!("payloads have passed {:?} after the card broke", broken.elapsed());
}

/// A task on the second host that takes payloads, and a container on the first that sends them.
struct Payloads {
    near: String,
    /// Its address.
    far: String,
    _registry: Registry,
}

impl Payloads {
    fn new(swarm: &Swarm) -> Self {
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
        Self { near, far, _registry: registry }
    }

    /// From the container, and from a client by the port that the first host publishes, if so wished.
    fn pass(&self, swarm: &Swarm, is_published: bool) {
        for length in ["1472", "8900"] {
            let expected = format!("stream 10000000 short 10 long {length}");
            let passed = |said: String| if said.trim() == expected { Ok(()) } else { Err(said) };
            wait_for(&format!("{length} bytes pass from a container"), SOON, || {
                passed(swarm.ask(0, &["exec", &self.near, "/program", &self.far, "80", length]).out)
            });
            if !is_published {
                continue;
            }
            let program = swarm.folder().join("payload");
            let address = swarm.hosts[0].address().trim_matches(['[', ']']).to_owned();
            wait_for(&format!("{length} bytes pass by a published port"), SOON, || {
                let mut client = swarm.lan.command(swarm.lan.hosts(), &program);
                passed(run(client.args([&address, "8080", length]), SOON).out)
            });
        }
    }
}

/// The way past the second host gets narrower and narrower.
fn payloads_pass(swarm: &Swarm, mtus: &[u32], is_published: bool) {
    let payloads = Payloads::new(swarm);
    for mtu in mtus {
        println!("packets have {mtu} bytes");
        swarm.hosts[1].narrow(*mtu);
        payloads.pass(swarm, is_published);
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
