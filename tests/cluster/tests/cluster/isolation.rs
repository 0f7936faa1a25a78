//! A client that shares no network with a container can reach it only through its published ports.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, in_netns, resolve_server, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

fn connect(from: &Path, to: SocketAddr) -> Result<TcpStream, String> {
    in_netns(from, || TcpStream::connect_timeout(&to, Duration::from_millis(200))).map_err(|error| error.to_string())
}

/// Returns port 80 of every global address in a namespace.
fn http_addresses(namespace: &Path) -> Vec<SocketAddr> {
    let mut list = std::process::Command::new("nsenter");
    list.arg(format!("--net={}", namespace.display()))
        .args(["ip", "-o", "address", "show", "scope", "global"]);
    let address = |line: &str| {
        Some(SocketAddr::new(
            line.split_whitespace().nth(3)?.split('/').next()?.parse().ok()?,
            80,
        ))
    };
    run(&mut list, TIMEOUT).ok().lines().filter_map(address).collect()
}

/// Checks that containers cannot reach the hosts' VXLAN ports, where a datagram could inject a frame into any network.
fn assert_vxlan_ports_unreachable(swarm: &Swarm, namespaces: &[(&str, PathBuf)]) {
    let sets = "set heard { type inet_service; flags dynamic; }";
    let chain = "chain on { type filter hook input priority -1; udp length 9 add @heard { udp dport }; }";
    for host in &swarm.hosts {
        run(
            host.command("nft")
                .arg(format!("table inet ears {{ {sets}; {chain}; }}")),
            TIMEOUT,
        )
        .ok();
        wait_for("only the control port receives datagrams", TIMEOUT, || {
            run(host.command("nft").arg("flush set inet ears heard"), TIMEOUT).ok();
            for (_, namespace) in namespaces {
                let socket = in_netns(namespace, || UdpSocket::bind("0.0.0.0:0")).map_err(|error| error.to_string())?;
                assert!(
                    [4789, 4786, 4000]
                        .iter()
                        .all(|port| socket.send_to(b"x", host.port(*port)).is_ok())
                );
            }
            let received_ports = run(host.command("nft").arg("list set inet ears heard"), TIMEOUT).out;
            if received_ports.contains("{ 4000 }") {
                Ok(())
            } else {
                Err(received_ports)
            }
        });
        run(host.command("nft").arg("delete table inet ears"), TIMEOUT).ok();
    }
}

fn assert_only_published_ports_reachable(flags: &[&str], policy: &str) {
    let swarm = Swarm::with_flags(Client::Docker, 1, 1, flags);
    let filter =
        format!("table inet filter {{ chain on {{ type filter hook forward priority 0; policy {policy}; }}; }}");
    for host in &swarm.hosts {
        run(host.command("nft").arg(&filter), TIMEOUT).ok();
    }
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let services = [
        ("hidden", 0, ""),
        ("direct", 0, "-p mode=host,published=8080,target=80"),
        ("near", 0, "-p 8081:80"),
        ("beside", 0, "-p 8082:80"),
        ("far", 1, "-p 8083:80"),
    ];
    let mut namespaces: Vec<(&str, PathBuf)> = Vec::new();
    for (name, host, port) in services {
        swarm.cli_ok(&format!("network create -d overlay {name}"));
        let placement = format!("--network {name} --constraint node.hostname==host{} {port}", host + 1);
        swarm.cli_ok(&format!(
            "service create -d --name {name} {} {image} httpd -f",
            placement.trim()
        ));
        swarm.wait_running(0, name, 1, &[]);
        namespaces.push((name, swarm.namespace(name, host)));
    }
    swarm.cli_ok("network create -d overlay --attachable guests");
    for network in ["guests", "bridge"] {
        let container = swarm.cli_ok(&format!("run -d --network {network} {image} httpd -f"));
        let pid = swarm.cli_ok(&format!("inspect --format {{{{.State.Pid}}}} {container}"));
        namespaces.push((network, format!("/proc/{pid}/ns/net").into()));
    }
    swarm.cli_ok(&format!(
        "service create -d --name friend --network hidden --mode global {image} httpd -f"
    ));
    swarm.wait_running(0, "friend", 2, &[]);
    for peer in [0, 1].map(|host| swarm.namespace("friend", host)) {
        wait_for("a container on the same network can connect", TIMEOUT, || {
            connect(&peer, resolve_server(&peer, "hidden"))
        });
    }
    assert_vxlan_ports_unreachable(&swarm, &namespaces);
    let servers: Vec<_> = namespaces
        .iter()
        .map(|(name, namespace)| (*name, http_addresses(namespace)))
        .collect();
    for subnet in ["10.0.0.0/8", "172.16.0.0/12"] {
        run(
            swarm
                .lan
                .command(3, "ip")
                .args(["route", "add", subnet, "via", &swarm.hosts[0].address()]),
            TIMEOUT,
        )
        .ok();
    }
    namespaces.push(("outside", swarm.external_namespace()));
    for (client, namespace) in &namespaces {
        let own = if *client == "outside" {
            Vec::new()
        } else {
            http_addresses(namespace)
        };
        // Traffic from a container to a port of its own host is subject to that host's firewall.
        let is_filtered = policy == "drop" && !["outside", "far"].contains(client);
        let (host, ports) = if is_filtered {
            (1, 8081..=8083)
        } else {
            (0, 8080..=8083)
        };
        for address in ports.map(|port| swarm.hosts[host].port(port)).chain(own.clone()) {
            wait_for(&format!("{client} connects to {address}"), TIMEOUT, || {
                connect(namespace, address)
            });
        }
        std::thread::scope(|scope| {
            for (server, addresses) in &servers {
                // Each host allocates its own bridge addresses, so the same address can occur on both.
                for address in addresses.iter().filter(|address| !own.contains(address)) {
                    scope.spawn(move || {
                        assert!(
                            connect(namespace, *address).is_err(),
                            "{client} reached {server} at {address}"
                        )
                    });
                }
            }
        });
    }
}

#[test]
fn containers_are_isolated_with_ebpf() {
    assert_only_published_ports_reachable(&[], "accept");
}

#[test]
fn containers_are_isolated_with_a_default_drop_firewall() {
    assert_only_published_ports_reachable(&[], "drop");
}

#[test]
fn containers_are_isolated_on_a_single_node() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let [one, other] = [8081, 8082].map(|port| {
        swarm.cli_ok(&format!("service create -d --name web{port} -p {port}:80 {image}"));
        swarm.wait_responses(0, port, 1);
        swarm.namespace(&format!("web{port}"), 0)
    });
    http_addresses(&other)
        .into_iter()
        .for_each(|address| assert!(connect(&one, address).is_err(), "{address}"));
}

#[test]
fn containers_are_isolated_with_nftables() {
    assert_only_published_ports_reachable(
        &["--vip-translation", "nftables", "--mesh-forwarding", "nftables"],
        "accept",
    );
}
