//! IPv6: dual-stack networks, published ports and IPv6-only hosts.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Registry, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

/// A swarm with a two-task service `web` on a dual-stack network, published on port 8080, and a busybox container on
/// each host.
struct Fixture {
    swarm: Swarm,
    shell: String,
    _registry: Registry,
}

/// Returns the load-balancing state of the tasks of the service `mixed`.
fn mixed_service_endpoints(swarm: &Swarm) -> String {
    swarm.hosts[0]
        .client(Client::Shoal, &["service", "endpoints", "mixed"])
        .ok()
        .to_owned()
}

impl Fixture {
    fn new(swarm: Swarm) -> Self {
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        let create = ["network", "create", "-d", "overlay", "--ipv6"];
        let subnets = ["--subnet", "10.7.0.0/24", "--subnet", "fd07::/64", "net"];
        swarm.cli(0, &[&create[..], &subnets].concat()).ok();
        let create = ["service", "create", "-d", "--network", "net", "--name"];
        swarm
            .cli(
                0,
                &[&create[..], &["web", "--replicas", "2", "-p", "8080:80", &web]].concat(),
            )
            .ok();
        let cli = [
            "cli",
            "--mode",
            "global",
            "--stop-grace-period",
            "1s",
            &shell,
            "sleep",
            "100000",
        ];
        swarm.cli(0, &[&create[..], &cli].concat()).ok();
        swarm.wait_running(0, "web", 2, &[]);
        swarm.wait_running(0, "cli", swarm.hosts.len(), &[]);
        Self {
            swarm,
            shell,
            _registry: registry,
        }
    }

    /// Runs a script in the busybox container on `host`.
    fn exec(&self, host: usize, script: &str) -> CommandOutput {
        self.swarm.exec_in_task("cli", host, script)
    }

    /// On every host, the service name resolves to an IPv4 and an IPv6 VIP, and each VIP reaches both tasks.
    fn vips_reach_all_tasks(&self) {
        let format = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
        let inspected = self.swarm.cli(0, &["service", "inspect", "--format", format, "web"]);
        let vips: Vec<&str> = inspected
            .ok()
            .split_whitespace()
            .filter_map(|vip| vip.split('/').next())
            .collect();
        let [vip, vip6] = vips[..] else {
            panic!("expected one IPv4 and one IPv6 VIP: {vips:?}")
        };
        assert!(vip.starts_with("10.7.0.") && vip6.starts_with("fd07::"), "{vips:?}");
        for host in 0..self.swarm.hosts.len() {
            for address in [vip.to_owned(), format!("[{vip6}]")] {
                let mut seen = std::collections::BTreeSet::new();
                wait_for(&format!("{address} reaches both tasks"), TIMEOUT, || {
                    let output = self.exec(
                        host,
                        &format!("for i in 1 2 3 4 5 6; do wget -qO- http://{address}/; done"),
                    );
                    seen.extend(output.out.lines().map(str::to_owned));
                    if seen.len() == 2 {
                        Ok(())
                    } else {
                        Err(format!("{seen:?} {}", output.err))
                    }
                });
            }
            let lookup = self.exec(host, "nslookup web 127.0.0.11");
            assert!(lookup.ok().contains(vip) && lookup.out.contains(vip6), "{}", lookup.out);
            assert!(
                self.exec(host, &format!("ping6 -c 1 -w 3 {vip6}"))
                    .ok()
                    .contains("1 packets received")
            );
        }
    }

    /// Returns whether the hosts forward this address family. IPv6-only hosts do not forward IPv4.
    fn supports_family_of(&self, address: &str) -> bool {
        address.starts_with('[') || !self.swarm.hosts[0].address().starts_with('[')
    }

    /// IPv6 clients, through both the published port and the VIP, reach only tasks that listen on IPv6, as long as
    /// there are any.
    fn ipv6_clients_skip_ipv4_only_tasks(&self) {
        let script = "mkdir /www; echo $SLOT > /www/index.html; [ $SLOT = 1 ] && at=0.0.0.0:80 || at=[::]:80; \
                      exec httpd -f -h /www -p $at";
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            "mixed",
            "--network",
            "net",
            "--replicas",
            "2",
        ];
        let ports = [
            "-p",
            "8090:80",
            "--env",
            "SLOT={{.Task.Slot}}",
            &self.shell,
            "sh",
            "-c",
            script,
        ];
        self.swarm.cli(0, &[&create[..], &ports].concat()).ok();
        self.swarm.wait_running(0, "mixed", 2, &[]);
        let host = &self.swarm.hosts[1];
        let responses = |address: &str| -> std::collections::BTreeSet<String> {
            (0..12)
                .filter_map(|_| host.get(address, 8090).ok())
                .map(|output| output.trim().to_owned())
                .collect()
        };
        wait_for("both tasks respond over IPv4, and one over IPv6", TIMEOUT, || {
            let (ipv4, ipv6) = (responses("127.0.0.1"), responses("[::1]"));
            let as_expected = ipv4.len() == 2 && ipv6.iter().eq(["2"]);
            if as_expected {
                Ok(())
            } else {
                Err(format!("{ipv4:?} {ipv6:?}"))
            }
        });
        let by_name =
            "for i in 1 2 3 4 5 6; do wget -qO- http://[$(nslookup mixed 127.0.0.11 | grep -o 'fd07::.*')]/; done";
        assert_eq!(self.exec(0, by_name).ok().replace('\n', ""), "222222");
        let endpoints = mixed_service_endpoints(&self.swarm);
        assert!(endpoints.contains("active (IPv4 only)"), "{endpoints}");
        self.swarm.cli(0, &["service", "rm", "mixed"]).ok();
    }

    /// Every host responds on its IPv6 address, and the tasks see the client's source address.
    fn published_ports_respond(&self) {
        let hosts = &self.swarm.hosts;
        let client = self.swarm.lan.ipv6_address(hosts.len());
        for host in hosts {
            let address = format!("[{}]", self.swarm.lan.ipv6_address(host.number));
            let mut seen = std::collections::BTreeSet::new();
            wait_for(&format!("two tasks respond at {address}"), TIMEOUT, || {
                seen.insert(hosts[hosts.len() - 1].get(&address, 8080)?);
                if seen.len() == 2 {
                    Ok(())
                } else {
                    Err(format!("{seen:?}"))
                }
            });
        }
        for host in hosts {
            for address in ["127.0.0.1", "[::1]"]
                .into_iter()
                .filter(|address| self.supports_family_of(address))
            {
                wait_for(&format!("the host responds on {address}"), TIMEOUT, || {
                    host.get(address, 8080)
                });
            }
        }
        wait_for("the tasks logged the client's address", TIMEOUT, || {
            let logs = self.swarm.cli(0, &["service", "logs", "--raw", "web"]);
            if logs.out.contains(&format!("request from {client}\n")) {
                Ok(())
            } else {
                Err(logs.out)
            }
        });
    }
}

#[test]
fn dual_stack_network_and_published_ports_work() {
    let fixture = Fixture::new(Swarm::new(Client::Docker, 1, 1));
    fixture.vips_reach_all_tasks();
    fixture.published_ports_respond();
    fixture.ipv6_clients_skip_ipv4_only_tasks();
    let inspected = fixture.swarm.cli(
        0,
        &[
            "network",
            "inspect",
            "--format",
            "{{.EnableIPv6}} {{json .IPAM.Config}}",
            "net",
        ],
    );
    assert!(
        inspected.ok().starts_with("true ") && inspected.out.contains("fd07::/64"),
        "{}",
        inspected.out
    );
}

#[test]
fn ipv6_only_hosts_form_a_swarm() {
    let fixture = Fixture::new(Swarm::new_ipv6_only(Client::Docker, 1, 1));
    fixture.vips_reach_all_tasks();
    fixture.published_ports_respond();
}
