//! User-defined overlay networks: DNS, VIPs, updates without failed requests, daemon restarts and cleanup.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Registry, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Three hosts, each with a busybox container on the network `net`.
struct Fixture {
    swarm: Swarm,
    registry: Registry,
}

impl Fixture {
    fn new(client: Client) -> Self {
        let swarm = Swarm::new(client, 1, 2);
        let registry = swarm.start_registry();
        let shell = registry.push_shell("shell", "1");
        swarm
            .cli(
                0,
                &[
                    "network",
                    "create",
                    "--driver",
                    "overlay",
                    "--subnet",
                    "10.7.0.0/24",
                    "net",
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
            "net",
        ];
        swarm
            .cli(
                0,
                &[&create[..], &["--stop-grace-period", "1s", &shell, "sleep", "100000"]].concat(),
            )
            .ok();
        swarm.wait_running(0, "cli", 3, &[]);
        Self { swarm, registry }
    }

    /// Runs a script in the busybox container on `host`.
    fn exec(&self, host: usize, script: &str) -> CommandOutput {
        self.swarm.exec_in_task("cli", host, script)
    }

    /// Resolves `name` on `host`. The result is empty if the name does not exist.
    fn addresses(&self, host: usize, name: &str) -> BTreeSet<String> {
        let output = self.exec(host, &format!("nslookup {name} 127.0.0.11"));
        output
            .out
            .lines()
            .skip(3)
            .filter_map(|line| line.strip_prefix("Address: "))
            .map(str::to_owned)
            .collect()
    }

    fn wait_addresses(&self, host: usize, name: &str, count: usize) -> BTreeSet<String> {
        wait_for(&format!("{name} resolves to {count} addresses"), TIMEOUT, || {
            let found = self.addresses(host, name);
            if found.len() == count {
                Ok(found)
            } else {
                Err(format!("{found:?}"))
            }
        })
    }

    /// Polls `http://NAME/` until `tasks` distinct tasks have responded.
    fn wait_responses(&self, host: usize, name: &str, tasks: usize) {
        let mut seen = BTreeSet::new();
        wait_for(&format!("{tasks} tasks respond at {name}"), TIMEOUT, || {
            let output = self.exec(
                host,
                &format!("for i in 1 2 3 4 5 6 7 8; do wget -qO- http://{name}/; done"),
            );
            seen.extend(output.out.lines().map(str::to_owned));
            if seen.len() == tasks {
                Ok(())
            } else {
                Err(format!("{seen:?} {}", output.err))
            }
        });
    }
}

#[test]
fn names_and_vips_reach_tasks_from_every_host() {
    let mut fixture = Fixture::new(Client::Docker);
    let image = fixture.registry.push_web("web", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--replicas",
        "3",
        "--network",
        "name=net,alias=www",
        "--name",
        "web",
    ];
    fixture.swarm.cli(0, &[&create[..], &[&image]].concat()).ok();
    let create = [
        "service",
        "create",
        "-d",
        "--replicas",
        "2",
        "--network",
        "net",
        "--endpoint-mode",
        "dnsrr",
    ];
    fixture
        .swarm
        .cli(0, &[&create[..], &["--name", "each", &image]].concat())
        .ok();
    fixture.swarm.wait_running(0, "web", 3, &[]);
    fixture.swarm.wait_running(0, "each", 2, &[]);

    let vip = fixture.wait_addresses(0, "web", 1);
    for host in 0..3 {
        assert_eq!(
            fixture.wait_addresses(host, "web", 1),
            vip,
            "the VIP should be the same on every host"
        );
        assert_eq!(
            fixture.wait_addresses(host, "www", 1),
            vip,
            "an alias should resolve to the VIP"
        );
        assert_eq!(
            fixture.wait_addresses(host, "web.net", 1),
            vip,
            "the network-qualified name should resolve to the VIP"
        );
        fixture.wait_addresses(host, "tasks.web", 3);
        fixture.wait_addresses(host, "each", 2);
        fixture.wait_responses(host, "web", 3);
        assert!(
            fixture
                .exec(host, "ping -c 1 -w 3 web")
                .ok()
                .contains("1 packets received")
        );
    }
    let vip = vip.first().map(String::as_str).unwrap_or_default();
    assert!(
        fixture
            .exec(0, &format!("nslookup {vip} 127.0.0.11"))
            .ok()
            .contains("web.net")
    );
    assert!(fixture.exec(0, "nslookup nobody 127.0.0.11").code != 0);

    let list = fixture
        .swarm
        .cli(0, &["ps", "-q", "--filter", "network=net", "--filter", "name=cli"]);
    let networks =
        "{{range $name, $it := .NetworkSettings.Networks}}{{$name}} {{$it.IPAddress}}/{{$it.IPPrefixLen}}{{end}}";
    let seen = fixture.swarm.cli(0, &["inspect", "--format", networks, list.ok()]);
    assert!(
        seen.ok().starts_with("net 10.7.0.") && seen.out.trim().ends_with("/24"),
        "{}",
        seen.out
    );

    fixture.swarm.cli(0, &["service", "scale", "-d", "web=5"]).ok();
    fixture.wait_addresses(2, "tasks.web", 5);
    fixture.wait_responses(2, "web", 5);
    verify_detects_and_repairs_drift(&fixture.swarm);
    update_fails_no_request(&fixture);
    killed_daemon_recovers_its_network_state(&mut fixture, vip);

    fixture.swarm.cli(0, &["service", "scale", "-d", "web=0"]).ok();
    fixture.wait_addresses(1, "tasks.web", 0);
    let error = wait_for("requests fail", TIMEOUT, || {
        let output = fixture.exec(1, "wget -qO- http://web/");
        if output.code == 0 {
            Err(output.out)
        } else {
            Ok(output.err)
        }
    });
    assert!(
        error.contains("refused"),
        "the connection should be refused, not time out: {error}"
    );
}

/// Deletes a VXLAN FDB entry behind the daemon's back.
fn verify_detects_and_repairs_drift(swarm: &Swarm) {
    let verify = || swarm.hosts[0].shoal(&["network", "verify"]);
    let healthy = verify();
    assert_eq!(healthy.ok().matches(" ok").count(), 3, "{}", healthy.out);
    let entries = || run(swarm.hosts[1].command("bridge").args(["fdb", "show"]), TIMEOUT).out;
    let is_vxlan_entry = |line: &&str| line.contains(" dst ") && line.contains(" sx");
    let entry = entries()
        .lines()
        .find(is_vxlan_entry)
        .map(str::to_owned)
        .unwrap_or_default();
    let words: Vec<&str> = entry.split_whitespace().collect();
    let [mac, "dev", device, "dst", host, ..] = words.as_slice() else {
        panic!("no VXLAN FDB entry: {entry}")
    };
    // The node also checks itself every few seconds and may repair the entry first, so retry.
    wait_for("a difference is found", TIMEOUT, || {
        let removal = ["fdb", "del", mac, "dev", device, "dst", host, "self"];
        run(swarm.hosts[1].command("bridge").args(removal), TIMEOUT);
        let found = verify();
        let reported = found.out.contains("differs") && found.out.contains(&format!("expected {host}"));
        if reported && found.code == 1 {
            Ok(())
        } else {
            Err(format!("{}{}", found.out, found.err))
        }
    });
    assert!(entries().contains(&entry), "the entry should be restored");
    verify().ok();
}

/// Sends requests continuously from inside the network while every task is replaced.
fn update_fails_no_request(fixture: &Fixture) {
    let image = fixture.registry.push_web("web", "2");
    let request_loop =
        "while [ ! -e /stop ]; do wget -qO- http://web/ >>/good 2>>/bad || echo failed >>/bad; done; touch /stopped";
    fixture
        .exec(
            1,
            &format!("rm -f /good /bad /stop /stopped; ({request_loop}) </dev/null >/dev/null 2>&1 &"),
        )
        .ok();
    fixture
        .swarm
        .cli(0, &["service", "update", "--image", &image, "web"])
        .ok();
    fixture.exec(1, "touch /stop").ok();
    wait_for("the client exits", TIMEOUT, || {
        let output = fixture.exec(1, "test -e /stopped");
        if output.code == 0 { Ok(()) } else { Err(output.err) }
    });
    let failed = fixture.exec(1, "cat /bad");
    assert_eq!(failed.ok(), "", "no request should fail");
    let good = fixture.exec(1, "cut -d' ' -f3 /good | sort -u");
    assert_eq!(good.ok(), "1\n2", "both versions should have responded");
}

fn killed_daemon_recovers_its_network_state(fixture: &mut Fixture, vip: &str) {
    fixture.swarm.hosts[2].kill();
    fixture.swarm.hosts[2].start_daemon();
    fixture.swarm.wait_ready(3);
    assert_eq!(fixture.wait_addresses(2, "web", 1), BTreeSet::from([vip.to_owned()]));
    fixture.wait_responses(2, "web", 5);
}

#[test]
fn removed_network_leaves_no_interfaces() {
    let fixture = Fixture::new(Client::Shoal);
    let swarm = &fixture.swarm;
    let seen = swarm.cli(1, &["ps", "-q"]);
    assert_eq!(seen.ok().lines().count(), 1);
    assert!(links(swarm, 1).contains("sx"), "a VXLAN interface should exist");
    for client in [Client::Docker, Client::Shoal] {
        let error = swarm.hosts[0]
            .client(client, &["network", "rm", "net"])
            .expect_failure();
        assert!(
            error.contains("network net is in use by service cli"),
            "{client:?} {error}"
        );
        let create = [
            "network",
            "create",
            "--driver",
            "overlay",
            "--subnet",
            "10.7.0.128/25",
            "other",
        ];
        let error = swarm.hosts[0].client(client, &create).expect_failure();
        assert!(
            error.contains("Pool overlaps") && error.contains("net"),
            "{client:?} {error}"
        );
        let create = ["service", "create", "-d", "--network", "nowhere", "busybox"];
        let error = swarm.hosts[0].client(client, &create).expect_failure();
        assert!(error.contains("network nowhere not found"), "{client:?} {error}");
    }
    swarm.cli(0, &["service", "rm", "cli"]).ok();
    swarm.cli(0, &["network", "rm", "net"]).ok();
    let list = swarm.cli(0, &["network", "ls", "--format", "{{.Name}}"]);
    assert!(!list.ok().lines().any(|name| name == "net"), "{}", list.out);
    for host in 0..3 {
        wait_for("the network's interfaces are removed", TIMEOUT, || {
            let links = links(swarm, host);
            let own: Vec<&str> = links
                .lines()
                .filter(|line| line.contains("vxlan") || line.contains(" sv"))
                .collect();
            // The ingress network's VXLAN interface remains.
            if own.len() <= 1 {
                Ok(())
            } else {
                Err(format!("{own:?}"))
            }
        });
    }
}

fn links(swarm: &Swarm, host: usize) -> String {
    run(swarm.hosts[host].command("ip").args(["-o", "-d", "link"]), TIMEOUT)
        .ok()
        .to_owned()
}
