//! Who shares no network with a container comes in by its published ports, and in no other way.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, server_named, wait_for, within};

const SOON: Duration = Duration::from_secs(30);

fn connect(from: &Path, to: SocketAddr) -> Result<TcpStream, String> {
    within(from, || TcpStream::connect_timeout(&to, Duration::from_millis(200))).map_err(|error| error.to_string())
}

/// Port 80 of all addresses of a namespace that others could dial.
fn doors(namespace: &Path) -> Vec<SocketAddr> {
    let mut list = std::process::Command::new("nsenter");
    list.arg(format!("--net={}", namespace.display())).args(["ip", "-o", "address", "show", "scope", "global"]);
    let door = |line: &str| Some(SocketAddr::new(line.split_whitespace().nth(3)?.split('/').next()?.parse().ok()?, 80));
    run(&mut list, SOON).ok().lines().filter_map(door).collect()
}

/// A datagram there is a frame on any network.
fn no_tunnel_hears(swarm: &Swarm, spaces: &[(&str, PathBuf)]) {
    let sets = "set heard { type inet_service; flags dynamic; }";
    let chain = "chain on { type filter hook input priority -1; udp length 9 add @heard { udp dport }; }";
    for host in &swarm.hosts {
        run(host.command("nft").arg(format!("table inet ears {{ {sets}; {chain}; }}")), SOON).ok();
        wait_for("only another port hears", SOON, || {
            run(host.command("nft").arg("flush set inet ears heard"), SOON).ok();
            for (_, space) in spaces {
                let socket = within(space, || UdpSocket::bind("0.0.0.0:0")).map_err(|error| error.to_string())?;
                assert!([4789, 4786, 4000].iter().all(|port| socket.send_to(b"x", host.port(*port)).is_ok()));
            }
            let heard = run(host.command("nft").arg("list set inet ears heard"), SOON).out;
            if heard.contains("{ 4000 }") { Ok(()) } else { Err(heard) }
        });
        run(host.command("nft").arg("delete table inet ears"), SOON).ok();
    }
}

fn only_published_ports_let_in(flags: &[&str], policy: &str) {
    let swarm = Swarm::with_flags(Client::Docker, 1, 1, flags);
    let filter =
        format!("table inet filter {{ chain on {{ type filter hook forward priority 0; policy {policy}; }}; }}");
    for host in &swarm.hosts {
        run(host.command("nft").arg(&filter), SOON).ok();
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
    let mut spaces: Vec<(&str, PathBuf)> = Vec::new();
    for (name, host, port) in services {
        swarm.order(&format!("network create -d overlay {name}"));
        let place = format!("--network {name} --constraint node.hostname==host{} {port}", host + 1);
        swarm.order(&format!("service create -d --name {name} {} {image} httpd -f", place.trim()));
        swarm.wait_running(0, name, 1, &[]);
        spaces.push((name, swarm.namespace(name, host)));
    }
    swarm.order("network create -d overlay --attachable guests");
    for network in ["guests", "bridge"] {
        let container = swarm.order(&format!("run -d --network {network} {image} httpd -f"));
        let pid = swarm.order(&format!("inspect --format {{{{.State.Pid}}}} {container}"));
        spaces.push((network, format!("/proc/{pid}/ns/net").into()));
    }
    swarm.order(&format!("service create -d --name friend --network hidden --mode global {image} httpd -f"));
    swarm.wait_running(0, "friend", 2, &[]);
    for friend in [0, 1].map(|host| swarm.namespace("friend", host)) {
        wait_for("who shares its network comes in", SOON, || connect(&friend, server_named(&friend, "hidden")));
    }
    no_tunnel_hears(&swarm, &spaces);
    let servers: Vec<_> = spaces.iter().map(|(name, space)| (*name, doors(space))).collect();
    for subnet in ["10.0.0.0/8", "172.16.0.0/12"] {
        run(swarm.lan.command(3, "ip").args(["route", "add", subnet, "via", &swarm.hosts[0].address()]), SOON).ok();
    }
    spaces.push(("outside", swarm.outside()));
    for (client, space) in &spaces {
        let own = if *client == "outside" { Vec::new() } else { doors(space) };
        // What a container sends to a port of its own host is left to that host's filter.
        let is_filtered = policy == "drop" && !["outside", "far"].contains(client);
        let (host, ports) = if is_filtered { (1, 8081..=8083) } else { (0, 8080..=8083) };
        for door in ports.map(|port| swarm.hosts[host].port(port)).chain(own.clone()) {
            wait_for(&format!("{client} comes to {door}"), SOON, || connect(space, door));
        }
        std::thread::scope(|scope| {
            for (server, doors) in &servers {
                // Each host numbers its own bridge.
                for door in doors.iter().filter(|door| !own.contains(door)) {
                    scope.spawn(move || assert!(connect(space, *door).is_err(), "{client} came to {server} at {door}"));
                }
            }
        });
    }
}

#[test]
fn with_programs() {
    only_published_ports_let_in(&[], "accept");
}

#[test]
fn beside_a_filter_that_drops() {
    only_published_ports_let_in(&[], "drop");
}

#[test]
fn on_a_host_that_is_alone() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let [one, other] = [8081, 8082].map(|port| {
        swarm.order(&format!("service create -d --name web{port} -p {port}:80 {image}"));
        swarm.wait_answers(0, port, 1);
        swarm.namespace(&format!("web{port}"), 0)
    });
    doors(&other).into_iter().for_each(|door| assert!(connect(&one, door).is_err(), "{door}"));
}

#[test]
fn with_rules() {
    only_published_ports_let_in(&["--vip-translation", "nftables", "--mesh-forwarding", "nftables"], "accept");
}
