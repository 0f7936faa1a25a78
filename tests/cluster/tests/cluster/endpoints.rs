//! A service's networks, ports and DNS servers, including changes to them while it runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, http_get, in_netns, resolve, resolve_server, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(40);
const FAST_UPDATE: &str = "--update-monitor 100ms --update-parallelism 0";

#[test]
fn service_networks_and_endpoint_mode_can_be_updated() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok("network create -d overlay --internal closed");
    swarm.cli_ok(&format!(
        "service create -d --name near --mode global --network closed {image}"
    ));
    swarm.cli_ok(&format!(
        "service create -d --name web --replicas 2 {FAST_UPDATE} {image}"
    ));
    let client_netns = swarm.namespace("near", 1);
    let wait_count = |name: &str, count: usize| {
        let found = || in_netns(&client_netns, || resolve(name)).unwrap_or_default().len();
        wait_until_eq(&format!("the number of addresses of {name}"), TIMEOUT, &count, found);
    };
    let external: SocketAddr = swarm.registry().parse().unwrap();
    assert!(
        in_netns(&client_netns, || TcpStream::connect_timeout(
            &external,
            Duration::from_secs(1)
        ))
        .is_err(),
        "an internal network should have no external access"
    );

    swarm.cli_ok("service update -d --network-add name=closed,alias=www web");
    wait_count("tasks.web", 2);
    let vip = resolve_server(&client_netns, "www");
    wait_for("the VIP responds", TIMEOUT, || {
        in_netns(&client_netns, || http_get(vip)).map_err(|error| error.to_string())
    });
    let inspected = swarm.hosts[0].shoal(&["service", "inspect", "--pretty", "web"]);
    assert_eq!(inspected.ok().matches(" active ").count(), 2, "{}", inspected.out);

    swarm.cli_ok("service update -d --endpoint-mode dnsrr web");
    wait_count("web", 2);
    swarm.cli_ok("service update -d --endpoint-mode vip --publish-add 8080:80 web");
    wait_count("web", 1);
    swarm.wait_responses(1, 8080, 2);
    swarm.cli_ok("service update -d --network-rm closed --publish-rm 80 web");
    wait_count("web", 0);
    wait_until_eq("whether the port responds", TIMEOUT, &false, || {
        swarm.hosts[1].get("127.0.0.1", 8080).is_ok()
    });
    wait_count("near", 1);
    agents_find_each_other_before_they_listen(&swarm, &registry.push_idle("idle", "1"));
}

/// Portainer's agent looks up `tasks.SERVICE` once before it opens its published port, and exits without an address.
fn agents_find_each_other_before_they_listen(swarm: &Swarm, image: &str) {
    let create = "service create -d --mode global --network closed --stop-signal KILL";
    // The route's closed port keeps the agents unready however slow the test is.
    swarm.cli_ok(&format!(
        "{create} --name agent -p 9001:9001 --label shoal.route=http://agent.test:9001 {image}"
    ));
    swarm.cli_ok(&format!(
        "{create} --name checked --health-cmd false --health-start-period 1h {image}"
    ));
    let count = |asker: &str, name: &str| {
        let namespace = swarm.namespace(asker, 1);
        in_netns(&namespace, || resolve(name)).unwrap_or_default().len()
    };
    wait_until_eq("the number of agents", TIMEOUT, &2, || count("agent", "tasks.agent"));
    assert_eq!(count("near", "tasks.agent"), 0);
    assert_eq!(count("checked", "tasks.checked"), 0);
}

#[test]
fn port_bound_to_an_address_or_interface_is_never_exposed_elsewhere() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let (registry, host) = (swarm.start_registry(), &swarm.hosts[0]);
    let image = registry.push_web("web", "1");
    let port = |number: u16, at: &str| format!("mode=host,target=80,published={number},host_ip={at}");
    let ports = [port(81, "127.0.0.1"), port(81, "::1"), port(82, "eth0")].join(" -p ");
    swarm.cli_ok(&format!(
        "service create -d --name web {FAST_UPDATE} -e SLOT=first -p {ports} {image}"
    ));
    let addresses = [
        "127.0.0.1".to_owned(),
        "[::1]".to_owned(),
        host.address(),
        format!("[{}]", swarm.lan.ipv6_address(1)),
    ];
    let responding = |word: &str| {
        [81, 82].map(|port| {
            addresses
                .each_ref()
                .map(|address| host.get(address, port).is_ok_and(|body| body.contains(word)))
        })
    };
    let bound = [[true, true, false, false], [false, false, true, true]];
    wait_until_eq("the set of responding addresses", TIMEOUT, &bound, || {
        responding("first")
    });
    // The Docker CLI does not know `host_ip` and omits it from the update.
    host.docker(&["service", "update", "-d", "--env-add", "SLOT=second", "web"])
        .ok();
    wait_until_eq("the set of responding addresses", TIMEOUT, &bound, || {
        responding("second")
    });
    let ports = [host.port(81), host.port(82)];
    assert_eq!(
        in_netns(&swarm.external_namespace(), || ports.map(|port| http_get(port).is_ok())),
        [false, true]
    );

    assert!(
        host.command("sh")
            .args([
                "-c",
                "nft flush map $(nft list tables inet | cut -d' ' -f2-) host_address_ports"
            ])
            .status()
            .unwrap()
            .success()
    );
    wait_until_eq(
        "the set of responding addresses after the repair",
        TIMEOUT,
        &bound,
        || responding("second"),
    );

    swarm.cli_ok(&format!(
        "service create -d --name lost -p {} {image}",
        port(83, "eth9")
    ));
    let is_named = || swarm.cli_ok("service ps --no-trunc lost").contains("eth9");
    wait_until_eq(
        "whether the error names the missing interface",
        TIMEOUT,
        &true,
        is_named,
    );
}

#[test]
fn exhausted_subnet_is_reported_and_freed_addresses_are_reused() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.cli_ok("network create -d overlay --subnet 10.7.0.0/28 --aux-address printer=10.7.0.5 small");
    let create = "service create -d --network small --endpoint-mode dnsrr --name";
    swarm.cli_ok(&format!("{create} first {image}"));
    swarm.wait_running(0, "first", 1, &[]);
    swarm.cli_ok(&format!("{create} many --replicas 30 {image}"));
    swarm.wait_running(0, "many", 11, &[]);
    let output = swarm.cli_ok("service ps --no-trunc many");
    assert_eq!(
        output
            .matches("no free address on network small: 12 of 12 are in use")
            .count(),
        19,
        "{output}"
    );
    swarm.cli_ok("service rm first");
    swarm.wait_running(0, "many", 12, &[]);
    assert!(
        !swarm
            .cli_ok("network inspect --format {{.Containers}} small")
            .contains("10.7.0.5/")
    );
    let typo = swarm
        .cli(0, &["network", "create", "-d", "overlay", "--opt", "encrypt", "open"])
        .expect_failure();
    assert!(typo.contains("use encrypted"), "{typo}");
}

#[test]
fn service_can_be_the_dns_server_of_another_service() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.cli_ok("network create -d overlay --internal --subnet 10.7.0.0/24 net");
    swarm.cli_ok(&format!(
        "service create -d --name dns --network net --constraint node.role==worker {image}"
    ));
    let server = swarm.namespace("dns", 1);
    let socket = in_netns(&server, || std::net::UdpSocket::bind("0.0.0.0:53")).unwrap();
    // The first DNS server address is unreachable.
    let servers = format!("--dns 10.7.0.250 --dns {}", resolve_server(&server, "dns").ip());
    swarm.cli_ok(&format!(
        "service create -d --name near --network net --constraint node.role==manager {servers} {image}"
    ));
    let client_netns = swarm.namespace("near", 0);
    let _known = resolve_server(&client_netns, "tasks.dns");
    let lookup = std::thread::spawn(move || in_netns(&client_netns, || resolve("far.example")));
    let mut message = vec![0; 512];
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (length, client) = socket.recv_from(&mut message).unwrap();
    // Turn the query into a response with one A record for its name (RFC 1035, section 4.1).
    message.truncate(length);
    (message[2], message[7]) = (0x81, 1);
    message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 7]);
    socket.send_to(&message, client).unwrap();
    assert_eq!(
        lookup.join().unwrap(),
        Ok(BTreeSet::from([IpAddr::from([192, 0, 2, 7])]))
    );
}
