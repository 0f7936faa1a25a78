//! Encrypted networks work like plaintext ones, expose no plaintext on the wire, drop forged packets, and keep
//! connections open across key rotation and daemon crashes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_cluster_tests::{
    Client, CommandOutput, Lan, PacketCapture, Registry, Swarm, forged_vxlan, run, run_ok, send_from, wait_for,
};

use super::releases::assert_has;
use super::routes::{curl, wait_serves};

const TIMEOUT: Duration = Duration::from_secs(60);
const MARKER: &str = "plain-words-that-nobody-should-read";

/// A swarm in which each host runs a busybox container on the encrypted network `sealed` and the plaintext network
/// `clear`.
struct Fixture {
    swarm: Swarm,
    registry: Registry,
}

impl Fixture {
    fn new(client: Client, flags: &[&str]) -> Self {
        Self::from_swarm(Swarm::with_flags(client, 1, 2, flags))
    }

    fn from_swarm(swarm: Swarm) -> Self {
        Self::with_network_flags(swarm, &[])
    }

    /// Passes additional `flags` when creating the encrypted network.
    fn with_network_flags(swarm: Swarm, flags: &[&str]) -> Self {
        let registry = swarm.start_registry();
        let shell = registry.push_shell("shell", "1");
        let create = [
            "network",
            "create",
            "--driver",
            "overlay",
            "--opt",
            "encrypted",
            "--subnet",
            "10.7.0.0/24",
        ];
        swarm.cli(0, &[&create[..], flags, &["sealed"]].concat()).ok();
        swarm
            .cli(
                0,
                &[
                    "network",
                    "create",
                    "--driver",
                    "overlay",
                    "--subnet",
                    "10.8.0.0/24",
                    "clear",
                ],
            )
            .ok();
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            "cli",
            "--mode",
            "global",
            "--network",
            "sealed",
        ];
        let rest = [
            "--network",
            "clear",
            "--stop-grace-period",
            "1s",
            &shell,
            "sleep",
            "100000",
        ];
        swarm.cli(0, &[&create[..], &rest].concat()).ok();
        swarm.wait_running(0, "cli", swarm.hosts.len(), &[]);
        Self { swarm, registry }
    }

    /// Runs a script in the busybox container on `host`.
    fn exec(&self, host: usize, script: &str) -> CommandOutput {
        self.swarm.exec_in_task("cli", host, script)
    }

    /// Starts a script in the background in the container on `host`.
    fn exec_background(&self, host: usize, script: &str) {
        self.exec(host, &format!("({script}) </dev/null >/dev/null 2>&1 &"))
            .ok();
    }

    fn wait_exec_ok(&self, host: usize, what: &str, script: &str) -> String {
        wait_for(what, TIMEOUT, || {
            let output = self.exec(host, script);
            if output.code == 0 {
                Ok(output.out)
            } else {
                Err(format!("{}{}", output.out, output.err))
            }
        })
    }

    /// Returns the IPv4 address of the container on `host` that starts with `prefix`.
    fn address(&self, host: usize, prefix: &str) -> [u8; 4] {
        let list = self.exec(host, "ip -4 -o addr");
        let word = list
            .ok()
            .split_whitespace()
            .find_map(|word| word.strip_suffix("/24").filter(|it| it.starts_with(prefix)));
        let address: std::net::Ipv4Addr = word
            .expect("the container should have an address")
            .parse()
            .expect("invalid IPv4 address");
        address.octets()
    }

    fn links(&self, host: usize) -> String {
        run(self.swarm.hosts[host].command("ip").args(["-o", "-d", "link"]), TIMEOUT)
            .ok()
            .to_owned()
    }

    /// Returns the VNI of the encrypted network, whose VXLAN runs over the tunnel device, or of the plaintext one.
    fn vni(&self, host: usize, encrypted: bool) -> u32 {
        let links = self.links(host);
        let line = links.lines().filter(|line| line.contains(" vxlan id ")).find(|line| {
            let uses_tunnel = line.contains(" dev sw");
            // Skip the ingress network, which has the lowest VNI, 4096.
            uses_tunnel == encrypted && !line.contains(" vxlan id 4096 ")
        });
        let words = line
            .expect("the VXLAN interface should exist")
            .split(" vxlan id ")
            .nth(1);
        words
            .and_then(|rest| rest.split(' ').next()?.parse().ok())
            .expect("the interface should have a VNI")
    }

    fn keys(&self, host: usize) -> String {
        std::fs::read_to_string(self.swarm.hosts[host].data_root().join("worker/tunnel.keys")).unwrap_or_default()
    }
}

#[test]
fn encrypted_network_works_and_exposes_no_plaintext() {
    let fixture = Fixture::new(Client::Docker, &[]);
    let image = fixture.registry.push_web("web", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--replicas",
        "3",
        "--network",
        "sealed",
        "--name",
        "web",
        &image,
    ];
    fixture.swarm.cli(0, &create).ok();
    fixture.swarm.wait_running(0, "web", 3, &[]);
    let options = fixture
        .swarm
        .cli(0, &["network", "inspect", "--format", "{{json .Options}}", "sealed"]);
    assert!(options.ok().contains("\"encrypted\""), "{}", options.out);
    let capture = PacketCapture::start(&fixture.swarm.lan, MARKER);
    for host in 0..3 {
        fixture.wait_exec_ok(host, "the service responds by name", &format!(
            "for i in 1 2 3 4 5 6; do wget -qO- --header 'X-Marker: {MARKER}' http://web/; done | sort -u | wc -l | grep -qx 3"
        ));
        fixture.exec(host, "ping -c 1 -w 5 web").ok();
    }
    let serve = "dd if=/dev/urandom of=/big bs=1M count=40 2>/dev/null; md5sum </big >/sum; httpd -p 7000 -h /";
    fixture.exec(0, serve).ok();
    let checksum = fixture.exec(0, "cat /sum").ok().to_owned();
    let [a, b, c, d] = fixture.address(0, "10.7.");
    for host in 1..3 {
        let fetched = fixture.exec(host, &format!("wget -qO- http://{a}.{b}.{c}.{d}:7000/big | md5sum"));
        assert_eq!(fetched.ok(), checksum, "a large file should arrive intact");
    }
    let mtu = fixture.exec(1, "cat /sys/class/net/eth*/mtu | sort | uniq");
    assert!(
        mtu.ok().lines().any(|line| line == "1370"),
        "the MTU should leave room for the tunnel overhead: {}",
        mtu.out
    );
    let stats = capture.finish();
    assert_eq!(stats.marked, 0, "no plaintext should be captured: {stats:?}");
    assert!(!stats.vnis.contains(&fixture.vni(0, true)), "{stats:?}");
    assert!(
        stats.udp.get(&4790).is_some_and(|frames| *frames > 100),
        "the traffic should use the tunnel: {stats:?}"
    );
    assert!(!stats.udp.contains_key(&4788), "{stats:?}");

    // As a control, the capture must find the marker on the plaintext network.
    let capture = PacketCapture::start(&fixture.swarm.lan, MARKER);
    let [a, b, c, d] = fixture.address(0, "10.8.");
    fixture
        .exec(
            1,
            &format!("wget -qO- --header 'X-Marker: {MARKER}' http://{a}.{b}.{c}.{d}:7000/sum"),
        )
        .ok();
    let stats = capture.finish();
    assert!(
        stats.marked > 0 && stats.vnis.contains(&fixture.vni(0, false)),
        "{stats:?}"
    );
    external_changes_to_the_tunnel_device_are_repaired(&fixture);
    tunnel_is_removed_with_its_last_task(&fixture);
}

fn external_changes_to_the_tunnel_device_are_repaired(fixture: &Fixture) {
    let links = fixture.links(2);
    let device = links
        .split([' ', ':'])
        .find(|word| word.starts_with("sw"))
        .expect("the tunnel device should exist");
    let other = IpAddr::from(fixture.address(2, "10.7."));
    for command in [&["link", "set", device, "down"][..], &["link", "delete", device]] {
        run(fixture.swarm.hosts[2].command("ip").args(command), TIMEOUT).ok();
        fixture.wait_exec_ok(
            1,
            &format!("packets pass after {command:?}"),
            &format!("ping -c 1 -W 1 {other}"),
        );
    }
}

fn tunnel_is_removed_with_its_last_task(fixture: &Fixture) {
    assert!(
        fixture.links(2).contains(": sw"),
        "the tunnel should exist while it is needed"
    );
    fixture.swarm.cli(0, &["service", "rm", "cli", "web"]).ok();
    wait_for("the tunnel is removed", TIMEOUT, || {
        let links = fixture.links(2);
        if links.contains(": sw") || !fixture.swarm.hosts[2].tunnels().is_empty() {
            Err(links)
        } else {
            Ok(())
        }
    });
    fixture.swarm.cli(0, &["network", "rm", "sealed"]).ok();
}

#[test]
fn forged_packets_are_dropped() {
    let fixture = Fixture::new(Client::Shoal, &[]);
    let invalid = fixture.swarm.cli(
        0,
        &["network", "create", "-d", "overlay", "--opt", "encrypted=perhaps", "no"],
    );
    assert!(
        invalid
            .expect_failure()
            .contains("option encrypted 'perhaps' is invalid")
    );
    let listed = run(
        fixture.swarm.hosts[0]
            .command("ip")
            .args(["-6", "-o", "addr", "show", "dev", "eth0"]),
        TIMEOUT,
    );
    let link_local = listed
        .ok()
        .split_whitespace()
        .find_map(|word| word.strip_suffix("/64"))
        .expect("eth0 should have an IPv6 address");
    let link_local: std::net::Ipv6Addr = link_local.parse().expect("invalid IPv6 address");
    let link = run(
        fixture.swarm.hosts[2]
            .command("ip")
            .args(["-o", "link", "show", "dev", "eth0"]),
        TIMEOUT,
    );
    let index = link
        .ok()
        .split(':')
        .next()
        .and_then(|number| number.parse().ok())
        .expect("eth0 should have an index");
    let over_v4: IpAddr = fixture.swarm.hosts[0].address().parse().expect("invalid host address");
    // Count datagrams sent to a closed port (the UDP NoPorts counter).
    let count = || {
        let counted = fixture.exec(0, "grep ^Udp: /proc/net/snmp | tail -n 1 | cut -d' ' -f3");
        counted.ok().parse::<u32>().expect("invalid counter value")
    };
    let attack = |encrypted: bool, prefix: &str| {
        let (to, from) = (fixture.address(0, prefix), fixture.address(1, prefix));
        let packet = forged_vxlan(fixture.vni(0, encrypted), from, to, 9999, b"forged");
        let sender = fixture.swarm.lan.namespace(3);
        for port in [4788, 4789, 4790] {
            send_from(&sender, &packet, SocketAddr::new(over_v4, port));
            let scoped = std::net::SocketAddrV6::new(link_local, port, 0, index);
            send_from(&sender, &packet, SocketAddr::V6(scoped));
        }
    };
    // As a control, the forged packet must get through on the plaintext network.
    let before = count();
    attack(false, "10.8.");
    wait_for("the forged packet arrives on the plaintext network", TIMEOUT, || {
        let now = count();
        if now == before + 1 {
            Ok(())
        } else {
            Err(format!("{before} {now}"))
        }
    });
    attack(true, "10.7.");
    // Once a later legitimate packet has arrived, the forged one would have arrived too.
    let [a, b, c, d] = fixture.address(0, "10.7.");
    fixture
        .exec(1, &format!("timeout 1 nslookup -retry=1 any {a}.{b}.{c}.{d}; true"))
        .ok();
    wait_for("a legitimate packet arrives", TIMEOUT, || {
        if count() > before + 1 {
            Ok(())
        } else {
            Err(String::new())
        }
    });
    let legitimate = count() - before - 1;
    attack(true, "10.7.");
    fixture.exec(1, &format!("ping -c 3 -w 5 {a}.{b}.{c}.{d}")).ok();
    assert_eq!(count() - before - 1, legitimate, "forged packets should not arrive");
}

#[test]
fn traffic_survives_key_rotation_and_a_daemon_crash() {
    let mut fixture = Fixture::new(Client::Docker, &["--tunnel-key-age=10s"]);
    let serve = "dd if=/dev/urandom of=/big bs=1M count=20 2>/dev/null; md5sum </big >/sum; httpd -p 7000 -h /";
    fixture.exec(0, serve).ok();
    let checksum = fixture.exec(0, "cat /sum").ok().to_owned();
    let [a, b, c, d] = fixture.address(0, "10.7.");
    let url = format!("http://{a}.{b}.{c}.{d}:7000");
    fixture.wait_exec_ok(1, "the network works", &format!("timeout 5 wget -qO- {url}/sum"));
    let request_loop =
        format!("while [ ! -e /stop ]; do timeout 5 wget -qO- {url}/sum >>/good 2>>/bad || echo failed >>/bad; done");
    fixture.exec(1, "rm -f /good /bad /stop").ok();
    fixture.exec_background(1, &format!("{request_loop}; touch /stopped"));
    let before: Vec<String> = (0..3).map(|host| fixture.keys(host)).collect();
    for (host, old) in before.iter().enumerate() {
        // Wait until rotation has completed and none of the old keys remain.
        wait_for("the key is replaced", Duration::from_secs(90), || {
            let now = fixture.keys(host);
            let is_new = now.lines().count() == 1 && now.lines().all(|line| !old.contains(line));
            if is_new {
                Ok(())
            } else {
                Err(format!("{} keys", now.lines().count()))
            }
        });
    }
    fixture.exec(1, "touch /stop").ok();
    fixture.wait_exec_ok(1, "the client exits", "test -e /stopped");
    assert_eq!(fixture.exec(1, "cat /bad").ok(), "", "no request should fail");
    let good = fixture.exec(1, "wc -l </good").ok().parse().unwrap_or(0);
    assert!(good > 100, "only {good} requests were made");

    let fetch = format!("wget -qO- {url}/big | (sleep 2; md5sum) >/fetched");
    fixture.exec_background(1, &fetch);
    fixture.swarm.hosts[0].kill();
    fixture.swarm.hosts[0].start_daemon();
    let fetched = fixture.wait_exec_ok(1, "the transfer finishes", "grep . /fetched");
    assert_eq!(
        fetched.trim(),
        checksum,
        "the connection should survive the daemon restart"
    );
    fixture.swarm.wait_ready(3);
    fixture.wait_exec_ok(2, "new connections succeed", &format!("timeout 5 wget -qO- {url}/sum"));
}

#[test]
fn the_tunnel_of_an_encrypted_swarm_outlives_the_daemon() {
    let mut swarm = Swarm::unjoined(2);
    swarm.hosts[0]
        .shoal(&[
            "swarm",
            "init",
            "--encrypt-networks",
            "--advertise-addr",
            &swarm.hosts[0].address(),
        ])
        .ok();
    let token = swarm.cli_ok("swarm join-token -q worker");
    swarm
        .cli(
            1,
            &[
                "swarm",
                "join",
                "--token",
                &token,
                &format!("{}:2377", swarm.hosts[0].address()),
            ],
        )
        .ok();
    let registry = swarm.start_registry();
    let flags = "--constraint node.hostname==host2 -p 8080:80 --label shoal.route=http://test:80 --stop-signal KILL";
    swarm.cli_ok(&format!(
        "service create -d --name web {flags} {}",
        registry.push_web("web", "v1")
    ));
    let capture = PacketCapture::start(&swarm.lan, MARKER);
    let urls = [
        "http://test".to_owned(),
        format!("http://{}:8080", swarm.hosts[0].address()),
    ];
    urls.iter().for_each(|url| wait_serves(&swarm, 0, url));
    let first = swarm.hosts[1].tunnels();
    assert_has(
        &std::fs::read_to_string(format!("/proc/{}/status", first[0])).expect("the tunnel should run"),
        &[
            "Uid:\t65533\t65533",
            "CapBnd:\t0000000000000000",
            "NoNewPrivs:\t1",
            "Seccomp:\t2",
        ],
    );

    swarm.hosts[1].kill();
    wait_for("the daemon is missed", TIMEOUT, || {
        let nodes = swarm.hosts[0].shoal(&["node", "ls"]).out;
        if nodes.contains("Disconnected") {
            Ok(())
        } else {
            Err(nodes)
        }
    });
    urls.iter()
        .for_each(|url| assert_has(curl(&swarm, 0, url).ok(), &["v1"]));
    swarm.hosts[1].start_daemon();
    swarm.wait_ready(2);
    assert_eq!(
        swarm.hosts[1].tunnels(),
        first,
        "the new daemon should adopt the tunnel"
    );

    let wait_replaced = |swarm: &Swarm, old: &[String]| {
        let new = wait_for("one new tunnel runs", TIMEOUT, || {
            let now = swarm.hosts[1].tunnels();
            if now.len() == 1 && now != old {
                Ok(now)
            } else {
                Err(now.join(" "))
            }
        });
        urls.iter().for_each(|url| wait_serves(swarm, 0, url));
        new
    };
    run_ok("kill", &["-KILL", &first[0]]);
    let second = wait_replaced(&swarm, &first);
    swarm.hosts[1].upgrade();
    wait_replaced(&swarm, &second);
    let stats = capture.finish();
    assert!(
        stats.vnis.is_empty() && !stats.udp.contains_key(&4788),
        "all traffic should use the tunnel: {stats:?}"
    );

    swarm.cli(1, &["swarm", "leave"]).ok();
    assert_eq!(swarm.hosts[1].tunnels(), [""; 0]);
}

/// Includes a daemon start while the host's address is still tentative, as after a boot.
#[test]
fn encrypted_network_works_between_ipv6_only_hosts() {
    let mut fixture = Fixture::from_swarm(Swarm::new_ipv6_only(Client::Docker, 1, 1));
    let [a, b, c, d] = fixture.address(0, "10.7.");
    let ping = format!("ping -s 3000 -c 1 -w 1 {a}.{b}.{c}.{d}");
    fixture.wait_exec_ok(1, "one host reaches the other", &ping);
    fixture.swarm.hosts[1].kill();
    fixture.swarm.lan.make_address_tentative(2);
    fixture.swarm.hosts[1].start_daemon();
    fixture.wait_exec_ok(1, "the hosts reach each other after the restart", &ping);
    let log = std::fs::read_to_string(fixture.swarm.hosts[1].log()).unwrap_or_default();
    let failed = log.lines().find(|line| line.contains("failed to update a network"));
    assert_eq!(failed, None, "no network change should fail");
}

/// IPv6 needs an MTU of 1,280 bytes inside the tunnel. With the tunnel overhead, that exceeds the MTU of these links.
#[test]
fn ipv6_works_over_a_low_mtu_underlay() {
    let swarm = Swarm::on_lan(Lan::new(3).with_mtu(1400), Client::Docker, 1);
    let fixture = Fixture::with_network_flags(swarm, &["--ipv6", "--subnet", "fd07::/64"]);
    let serve = "dd if=/dev/urandom of=/big bs=1M count=5 2>/dev/null; md5sum </big >/sum; httpd -p [::]:7000 -h /";
    fixture.exec(0, serve).ok();
    let listed = fixture.exec(0, "ip -6 -o addr");
    let address = listed
        .ok()
        .split_whitespace()
        .find_map(|word| word.strip_suffix("/64").filter(|it| it.starts_with("fd07")));
    let fetch = format!(
        "timeout 20 wget -qO- http://[{}]:7000/big | md5sum",
        address.expect("the container should have an IPv6 address")
    );
    let checksum = fixture.exec(0, "cat /sum").ok().to_owned();
    fixture.wait_exec_ok(
        1,
        "a large file arrives intact",
        &format!("{fetch} | grep -F '{checksum}'"),
    );
}
