//! Hosts with common firewalls: the default rules of ufw and firewalld, and two default-drop rule sets. Each allows
//! 2377/tcp and 4788-4790/udp, as docs/operate/firewalls.md requires, and has no other rules for Shoal.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use shoal_cluster_tests::{
    Client, Host, HttpPoller, Registry, Swarm, http_get, in_netns, resolve_server, run, wait_for, wait_until_eq,
};

const TIMEOUT: Duration = Duration::from_secs(40);

const HOSTS: usize = 5;
/// Index of the last host, which has no firewall and plays the external network.
const EXTERNAL: usize = HOSTS - 1;

/// The host, loader program, its arguments and the rule file of each firewall.
const FIREWALLS: [(usize, &str, &[&str], &str); 6] = [
    (0, "iptables-restore", &[], "ufw.rules"),
    (0, "ip6tables-restore", &[], "ufw6.rules"),
    (1, "nft", &["-f"], "firewalld.nft"),
    (2, "nft", &["-f"], "dropping.nft"),
    (3, "iptables-legacy-restore", &[], "legacy.rules"),
    (3, "ip6tables-legacy-restore", &[], "legacy.rules"),
];

struct Fixture {
    swarm: Swarm,
    registry: Registry,
}

fn load(host: &Host, program: &str, arguments: &[&str], name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("filters").join(name);
    run(host.command(program).args(arguments).arg(path), TIMEOUT).ok();
}

impl Fixture {
    /// Runs a web server, published on port 8080, and a busybox container on each host, all on a dual-stack network.
    fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 1, EXTERNAL);
        for (host, program, arguments, name) in FIREWALLS {
            load(&swarm.hosts[host], program, arguments, name);
        }
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        swarm
            .cli(0, &["network", "create", "-d", "overlay", "--ipv6", "net"])
            .ok();
        let create = [
            "service",
            "create",
            "-d",
            "--network",
            "net",
            "--mode",
            "global",
            "--name",
        ];
        swarm
            .cli(0, &[&create[..], &["web", "-p", "8080:80", &web]].concat())
            .ok();
        swarm
            .cli(
                0,
                &[
                    &create[..],
                    &["cli", "--stop-grace-period", "1s", &shell, "sleep", "100000"],
                ]
                .concat(),
            )
            .ok();
        swarm.wait_running(0, "web", HOSTS, &[]);
        swarm.wait_running(0, "cli", HOSTS, &[]);
        Self { swarm, registry }
    }

    /// Returns the service's IPv4 and IPv6 VIPs, formatted so that a port can be appended.
    fn vips(&self) -> Vec<String> {
        let format = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
        let output = self.swarm.cli(0, &["service", "inspect", "--format", format, "web"]);
        let vips = output.ok().split_whitespace().filter_map(|vip| vip.split('/').next());
        vips.map(|vip| {
            if vip.contains(':') {
                format!("[{vip}]")
            } else {
                vip.to_owned()
            }
        })
        .collect()
    }

    /// Returns a host's IPv4 and IPv6 addresses.
    fn addresses(&self, host: usize) -> [String; 2] {
        [
            self.swarm.hosts[host].address(),
            format!("[{}]", self.swarm.lan.ipv6_address(host + 1)),
        ]
    }
}

#[test]
fn common_firewalls_do_not_block_published_ports() {
    let fixture = Fixture::new();
    let hosts = &fixture.swarm.hosts;
    let vips = fixture.vips();
    for host in 0..hosts.len() {
        for address in fixture.addresses(host) {
            let mut seen = BTreeSet::new();
            wait_for(&format!("all tasks respond at {address}"), TIMEOUT, || {
                seen.insert(hosts[EXTERNAL].get(&address, 8080)?);
                if seen.len() == HOSTS {
                    Ok(())
                } else {
                    Err(format!("{seen:?}"))
                }
            });
        }
        for vip in &vips {
            let mut seen = BTreeSet::new();
            wait_for(&format!("host {host} reaches all tasks through {vip}"), TIMEOUT, || {
                let output = fixture.swarm.exec_in_task(
                    "cli",
                    host,
                    &format!("for i in 1 2 3 4 5 6; do timeout 3 wget -qO- http://{vip}/; done"),
                );
                seen.extend(output.out.lines().map(str::to_owned));
                if seen.len() == HOSTS {
                    Ok(())
                } else {
                    Err(format!("{seen:?} {}", output.err))
                }
            });
        }
        // Check egress to the external network.
        for address in fixture.addresses(EXTERNAL) {
            wait_for(
                &format!("a container on host {host} reaches {address}"),
                TIMEOUT,
                || {
                    let output =
                        fixture
                            .swarm
                            .exec_in_task("cli", host, &format!("timeout 3 wget -qO- http://{address}:8080/"));
                    if output.out.is_empty() { Err(output.err) } else { Ok(()) }
                },
            );
        }
    }
    assert_eq!(vips.len(), 2, "{vips:?}");
    let verified = hosts[0].client(Client::Shoal, &["network", "verify"]);
    assert_eq!(verified.ok().matches(" ok").count(), HOSTS, "{}", verified.out);
    firewall_reload_fails_no_request(&fixture.swarm);
    encrypted_networks_and_interface_bound_ports_work(&fixture);
    deny_rule_for_a_published_port_is_honoured(&fixture);
}

fn firewall_reload_fails_no_request(swarm: &Swarm) {
    let poller = HttpPoller::start(
        swarm.external_namespace(),
        swarm.hosts.iter().map(|host| host.port(8080)).collect(),
        200,
    );
    for (host, program, arguments, name) in FIREWALLS {
        load(&swarm.hosts[host], program, arguments, name);
    }
    swarm.hosts[0].shoal(&["network", "verify"]).ok();
    poller.finish_ok();
}

fn encrypted_networks_and_interface_bound_ports_work(Fixture { swarm, registry }: &Fixture) {
    swarm.cli_ok("network create -d overlay --opt encrypted sealed");
    let (image, port) = (
        registry.push_web("web", "1"),
        "mode=host,target=80,published=81,host_ip=eth0",
    );
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "own",
        "--mode",
        "global",
        "--network",
        "sealed",
        "-p",
        port,
    ];
    swarm.hosts[0].shoal(&[&create[..], &[&image]].concat()).ok();
    let client_netns = swarm.namespace("own", EXTERNAL);
    let (vip, mut seen) = (resolve_server(&client_netns, "own"), BTreeSet::new());
    wait_until_eq("the number of responding tasks", TIMEOUT, &HOSTS, || {
        seen.extend(in_netns(&client_netns, || http_get(vip)));
        seen.len()
    });
    for host in &swarm.hosts {
        wait_for("the interface-bound port responds", TIMEOUT, || {
            swarm.hosts[EXTERNAL].get(&host.address(), 81)
        });
    }
}

fn deny_rule_for_a_published_port_is_honoured(Fixture { swarm, .. }: &Fixture) {
    let rules = [
        "iptables -I ufw-user-input -p tcp --dport 8080 -j DROP",
        "nft insert rule inet firewalld filter_INPUT tcp dport 8080 drop",
        "nft insert rule inet filter input tcp dport 8080 drop",
        "iptables-legacy -I wishes -s 10.99.0.0/24 -p tcp --dport 8080 -j DROP",
    ];
    for (host, rule) in swarm.hosts.iter().zip(rules) {
        run(host.command("sh").args(["-c", rule]), TIMEOUT).ok();
    }
    for (host, rule) in swarm.hosts.iter().zip(rules) {
        let responding = || [8080, 81].map(|port| swarm.hosts[EXTERNAL].get(&host.address(), port).is_ok());
        wait_until_eq(
            &format!("the set of responding ports after {rule}"),
            TIMEOUT,
            &[false, true],
            responding,
        );
    }
}
