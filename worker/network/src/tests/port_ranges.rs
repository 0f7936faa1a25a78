//! Tests large ranges of published ports, and UDP senders that start before their port is published.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use shoal_proto::model::PortProtocol;

use super::fabric::{Fabric, TestHost, query_udp, serve, service, task_request, within};
use super::local::request;
use crate::{Attachment, AttachmentNetwork, HostPort, Mechanism, NetworkConfig, PublishedPort, PublishedService};

/// Publishes UDP ports 10000 to 20000. Only port 20000 leads to the port that the tasks listen on.
fn range(tasks: &[u8]) -> Vec<PublishedService> {
    let port = |published| PublishedPort {
        protocol: PortProtocol::Udp,
        published,
        target: 20_080 - published,
    };
    vec![PublishedService {
        ports: (10_000..=20_000).map(port).collect(),
        ..service(1, tasks)
    }]
}

#[tokio::test]
async fn ten_thousand_ports_are_forwarded_and_yield_to_host_servers() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let client = &fabric.hosts[1];
    let networks = host.start_with_ingress().await;
    for number in [101, 102] {
        serve(
            &networks.create_endpoint(task_request(number)).await.unwrap(),
            &format!("task{number}"),
        );
    }
    let _server = within(&host.namespace, || UdpSocket::bind("0.0.0.0:15000").unwrap());
    for task in [101, 102] {
        networks.set_services(range(&[task]), Vec::new()).await.unwrap();
        // eBPF serves the other host, and nftables the host itself.
        for from in [client, host] {
            for address in [IpAddr::from(host.address()), host.address6().into()] {
                let greeting = within(&from.namespace, || query_udp(SocketAddr::new(address, 20_000))).unwrap();
                assert!(greeting.starts_with(&format!("task{task} ")), "{address}: {greeting}");
            }
        }
    }
    let other_port = within(&host.namespace, || query_udp((host.address(), 10_000).into()));
    assert_eq!(other_port.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
    let conflicts = networks.port_conflicts().borrow().clone();
    assert!(
        conflicts.len() == 1 && conflicts.iter().all(|line| line.starts_with("15000/udp")),
        "{conflicts:?}"
    );
}

#[tokio::test]
async fn a_deny_rule_applies_to_a_whole_range() {
    let fabric = Fabric::new(3);
    let [host, allowed, denied] = [&fabric.hosts[0], &fabric.hosts[1], &fabric.hosts[2]];
    // Each interface with an address has its own deny rules in eBPF. With four, they do not all fit.
    for number in 1..=3 {
        host.ip(&format!("link add lan{number} type bridge"));
        host.ip(&format!("address add 198.51.100.{number}/32 dev lan{number}"));
    }
    let rules = format!(
        "ip saddr {} udp dport 10000-20000 accept; udp dport 10000-20000 drop;",
        allowed.address()
    );
    host.run_nft(&format!(
        "table inet wall {{ chain in {{ type filter hook input priority 0; {rules} }}; }}"
    ));
    let networks = host.start_with_ingress().await;
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    networks.set_services(range(&[101]), Vec::new()).await.unwrap();
    let query = |client: &TestHost| within(&client.namespace, || query_udp((host.address(), 20_000).into()));
    assert!(query(allowed).unwrap().starts_with("task101 "));
    assert_eq!(query(denied).unwrap_err().kind(), ErrorKind::WouldBlock);
    assert!(host.nft().matches("dport").count() < 100);
}

/// Opens a socket with a fixed source port, and sends its first datagram.
fn early_sender(namespace: &Path, to: SocketAddr) -> UdpSocket {
    let socket = within(namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    socket.send(b"?").unwrap();
    assert_eq!(
        socket.recv(&mut [0; 100]).unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );
    socket
}

fn await_reply(socket: &UdpSocket) {
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let begin = Instant::now();
    while let Err(error) = socket.send(b"?").and_then(|_| socket.recv(&mut [0; 100])) {
        assert!(
            begin.elapsed() < Duration::from_secs(10),
            "no reply from {:?}: {error}",
            socket.peer_addr()
        );
    }
}

#[tokio::test]
async fn early_udp_senders_reach_services_and_containers() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let client = &fabric.hosts[1];
    let networks = host.start_swarm(NetworkConfig {
        mesh_forwarding: Mechanism::Nftables,
        ..host.config()
    });
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    let to_service = early_sender(&client.namespace, (host.address(), 8080).into());
    let to_container = early_sender(&host.namespace, (host.address(), 9000).into());

    networks
        .set_services(vec![service(8080, &[])], Vec::new())
        .await
        .unwrap();
    networks
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    await_reply(&to_service);
    let port = HostPort {
        protocol: PortProtocol::Udp,
        host_ip: None,
        published: 9000,
        target: 80,
    };
    let container = request(
        "a",
        vec![Attachment::plain(AttachmentNetwork::Bridge, None)],
        vec![port],
    );
    serve(&networks.create_endpoint(container).await.unwrap(), "a");
    await_reply(&to_container);
}
