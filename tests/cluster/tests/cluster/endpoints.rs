//! What a service's networks, ports and name servers may be, and changes of them while it runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, answer_of, resolve, server_named, wait_for, wait_until_is, within};

const SOON: Duration = Duration::from_secs(40);
const QUICKLY: &str = "--update-monitor 100ms --update-parallelism 0";

#[test]
fn networks_and_modes_of_a_service_change() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.order("network create -d overlay --internal closed");
    swarm.order(&format!("service create -d --name near --mode global --network closed {image}"));
    swarm.order(&format!("service create -d --name web --replicas 2 {QUICKLY} {image}"));
    let near = swarm.namespace("near", 1);
    let wait_count = |name: &str, count: usize| {
        let found = || within(&near, || resolve(name)).unwrap_or_default().len();
        wait_until_is(&format!("the number of addresses of {name}"), SOON, &count, found);
    };
    let world: SocketAddr = swarm.registry().parse().unwrap();
    assert!(within(&near, || TcpStream::connect_timeout(&world, Duration::from_secs(1))).is_err(), "it has no way out");

    swarm.order("service update -d --network-add name=closed,alias=www web");
    wait_count("tasks.web", 2);
    let vip = server_named(&near, "www");
    wait_for("it answers", SOON, || within(&near, || answer_of(vip)).map_err(|error| error.to_string()));
    let shown = swarm.hosts[0].shoal(&["service", "inspect", "--pretty", "web"]);
    assert_eq!(shown.ok().matches(" active ").count(), 2, "{}", shown.out);

    swarm.order("service update -d --endpoint-mode dnsrr web");
    wait_count("web", 2);
    swarm.order("service update -d --endpoint-mode vip --publish-add 8080:80 web");
    wait_count("web", 1);
    swarm.wait_answers(1, 8080, 2);
    swarm.order("service update -d --network-rm closed --publish-rm 80 web");
    wait_count("web", 0);
    wait_until_is("whether the port answers", SOON, &false, || swarm.hosts[1].get("127.0.0.1", 8080).is_ok());
    wait_count("near", 1);
}

#[test]
fn ports_of_an_address_or_interface_are_never_widened() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let (registry, host) = (swarm.start_registry(), &swarm.hosts[0]);
    let image = registry.push_web("web", "1");
    let port = |number: u16, at: &str| format!("mode=host,target=80,published={number},host_ip={at}");
    let ports = [port(81, "127.0.0.1"), port(81, "::1"), port(82, "eth0")].join(" -p ");
    swarm.order(&format!("service create -d --name web {QUICKLY} -e SLOT=first -p {ports} {image}"));
    let places =
        ["127.0.0.1".to_owned(), "[::1]".to_owned(), host.address(), format!("[{}]", swarm.lan.ipv6_address(1))];
    let answers = |word: &str| {
        [81, 82].map(|port| places.each_ref().map(|place| host.get(place, port).is_ok_and(|said| said.contains(word))))
    };
    let bound = [[true, true, false, false], [false, false, true, true]];
    wait_until_is("who answers", SOON, &bound, || answers("first"));
    // It knows nothing of addresses, and leaves them out.
    host.docker(&["service", "update", "-d", "--env-add", "SLOT=second", "web"]).ok();
    wait_until_is("who answers", SOON, &bound, || answers("second"));
    let ports = [host.port(81), host.port(82)];
    assert_eq!(within(&swarm.outside(), || ports.map(|port| answer_of(port).is_ok())), [false, true]);

    assert!(
        host.command("sh")
            .args(["-c", "nft flush map $(nft list tables inet | cut -d' ' -f2-) host_address_ports"])
            .status()
            .unwrap()
            .success()
    );
    wait_until_is("who answers once it is repaired", SOON, &bound, || answers("second"));

    swarm.order(&format!("service create -d --name lost -p {} {image}", port(83, "eth9")));
    let is_named = || swarm.order("service ps --no-trunc lost").contains("eth9");
    wait_until_is("whether the missing interface is named", SOON, &true, is_named);
}

#[test]
fn a_full_network_says_so_and_gives_what_is_freed() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.order("network create -d overlay --subnet 10.7.0.0/28 --aux-address printer=10.7.0.5 small");
    let create = "service create -d --network small --endpoint-mode dnsrr --name";
    swarm.order(&format!("{create} first {image}"));
    swarm.wait_running(0, "first", 1, &[]);
    swarm.order(&format!("{create} many --replicas 30 {image}"));
    swarm.wait_running(0, "many", 11, &[]);
    let said = swarm.order("service ps --no-trunc many");
    assert_eq!(said.matches("no free address on network small: 12 of 12 are in use").count(), 19, "{said}");
    swarm.order("service rm first");
    swarm.wait_running(0, "many", 12, &[]);
    assert!(!swarm.order("network inspect --format {{.Containers}} small").contains("10.7.0.5/"));
    let typo = swarm.ask(0, &["network", "create", "-d", "overlay", "--opt", "encrypt", "open"]).refused();
    assert!(typo.contains("write encrypted"), "{typo}");
}

#[test]
fn a_service_may_be_the_name_server_of_others() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.order("network create -d overlay --internal --subnet 10.7.0.0/24 net");
    swarm.order(&format!("service create -d --name dns --network net --constraint node.role==worker {image}"));
    let server = swarm.namespace("dns", 1);
    let socket = within(&server, || std::net::UdpSocket::bind("0.0.0.0:53")).unwrap();
    // Nobody has the first address.
    let servers = format!("--dns 10.7.0.250 --dns {}", server_named(&server, "dns").ip());
    swarm.order(&format!(
        "service create -d --name near --network net --constraint node.role==manager {servers} {image}"
    ));
    let near = swarm.namespace("near", 0);
    let _known = server_named(&near, "tasks.dns");
    let asking = std::thread::spawn(move || within(&near, || resolve("far.example")));
    let mut message = vec![0; 512];
    socket.set_read_timeout(Some(SOON)).unwrap();
    let (length, client) = socket.recv_from(&mut message).unwrap();
    // RFC 1035, section 4.1: the question again, as an answer with one record of its name.
    message.truncate(length);
    (message[2], message[7]) = (0x81, 1);
    message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 7]);
    socket.send_to(&message, client).unwrap();
    assert_eq!(asking.join().unwrap(), Ok(BTreeSet::from([IpAddr::from([192, 0, 2, 7])])));
}
