//! Tests the traffic counters of published ports: exact, only on the host that the client connected to, and kept across
//! changes.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use shoal_proto::model::PortProtocol::{Tcp, Udp};

use super::fabric::{TestHost, connect, service, within};
use super::mesh::{Mesh, at};
use crate::port_traffic::PortCounters;
use crate::{Mechanism, NetworkConfig, Networks};

/// Turns counting on. The host verifies its state only on request.
fn counting(mesh_forwarding: Mechanism, config: NetworkConfig) -> NetworkConfig {
    NetworkConfig {
        mesh_forwarding,
        count_port_traffic: true,
        verify_period: None,
        ..config
    }
}

/// Sends two datagrams of 3 bytes in a new flow, each of which gets a reply of 500 bytes. Returns that traffic, and the
/// socket, so that no later flow gets its port.
fn exchange_datagrams(client: &TestHost, to: SocketAddr) -> (PortCounters, UdpSocket) {
    let (any, headers): (IpAddr, u64) = if to.is_ipv4() {
        ([0; 4].into(), 28)
    } else {
        ([0; 16].into(), 48)
    };
    let socket = within(&client.namespace, || UdpSocket::bind((any, 0)).unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    for _ in 0..2 {
        socket.send_to(b"500", to).unwrap();
        assert_eq!(socket.recv(&mut [0; 1000]).unwrap(), 500, "{to}");
    }
    (
        PortCounters {
            connections: 1,
            received_bytes: 2 * (headers + 3),
            sent_bytes: 2 * (headers + 500),
        },
        socket,
    )
}

async fn udp_counters(daemon: &Networks) -> PortCounters {
    daemon.port_counters().await[&(Udp, 8080)]
}

async fn counts_once_on_the_host_that_the_client_connected_to(mechanism: Mechanism) {
    let mesh = Mesh::with(|config| counting(mechanism, config)).await;
    let mut expected = [PortCounters::default(); 3];
    let mut connections = [0; 3];
    let mut sockets = Vec::new();
    // Each of the two hosts forwards to its own task and to the other's. The second one has `br_netfilter` on.
    for (task, index) in [(101, 0), (101, 1), (103, 0), (103, 1)] {
        mesh.publish(&[task]).await;
        let host = &mesh.fabric.hosts[index];
        let clients = [
            (mesh.client(), at(host.address())),
            (mesh.client(), at(host.address6())),
            (host, at(Ipv4Addr::LOCALHOST)),
            (host, at(Ipv6Addr::LOCALHOST)),
        ];
        for (client, to) in clients {
            let (traffic, socket) = exchange_datagrams(client, to);
            expected[index] += traffic;
            sockets.push(socket);
            let (mut stream, _) = within(&client.namespace, || connect(to).unwrap());
            stream.write_all(&[7; 10_000]).unwrap();
            stream.read_exact(&mut [0; 10_000]).unwrap();
            connections[index] += 1;
        }
    }
    for (index, daemon) in mesh.daemons.iter().enumerate() {
        assert_eq!(daemon.verify().await.unwrap(), Vec::<String>::new());
        let counted = daemon.port_counters().await;
        assert_eq!(
            (counted.len(), counted[&(Udp, 8080)]),
            (2, expected[index]),
            "host {index}"
        );
        let tcp = counted[&(Tcp, 8080)];
        assert_eq!(tcp.connections, connections[index], "host {index}");
        assert!(
            tcp.received_bytes.min(tcp.sent_bytes) >= 10_000 * tcp.connections,
            "host {index}: {tcp:?}"
        );
    }
    assert_eq!(
        mesh.daemons[2].port_counters().await[&(Tcp, 8080)],
        PortCounters::default()
    );
}

#[tokio::test]
async fn counts_once_with_ebpf() {
    counts_once_on_the_host_that_the_client_connected_to(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn counts_once_with_nftables() {
    counts_once_on_the_host_that_the_client_connected_to(Mechanism::Nftables).await;
}

#[tokio::test]
async fn counters_survive_an_upgrade_and_other_ports_and_are_removed_when_counting_is_off() {
    let mut mesh = Mesh::with(|config| counting(Mechanism::Ebpf, config)).await;
    mesh.publish(&[101]).await;
    let host = &mesh.fabric.hosts[0];
    // eBPF forwards the first client, and nftables the second.
    let (mut expected, _socket) = exchange_datagrams(mesh.client(), at(host.address()));
    expected += exchange_datagrams(host, at(Ipv4Addr::LOCALHOST)).0;

    mesh.daemons.remove(0).close().await.unwrap();
    let pins = host.exec_root.join("bpf");
    let mut builds = std::fs::read_dir(&pins).unwrap().map(|entry| entry.unwrap());
    let build = builds
        .find(|entry| entry.file_name().to_string_lossy().starts_with("mesh-"))
        .unwrap();
    std::fs::rename(build.path(), pins.join("mesh-former")).unwrap();
    let daemon = host.start_swarm(counting(Mechanism::Ebpf, host.config()));
    for ports in [&[8080, 9090][..], &[8080]] {
        daemon
            .set_services(ports.iter().map(|port| service(*port, &[101])).collect(), Vec::new())
            .await
            .unwrap();
        assert_eq!(daemon.port_counters().await.len(), 2 * ports.len());
        assert_eq!(udp_counters(&daemon).await, expected);
    }

    daemon.close().await.unwrap();
    let daemon = host.start();
    daemon
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    assert_eq!(daemon.port_counters().await.len(), 0);
    assert!(!host.nft().contains("-counters"), "{}", host.nft());
}

#[tokio::test]
async fn a_deleted_table_of_counters_is_recreated_and_teardown_removes_it() {
    let mesh = Mesh::with(|config| counting(Mechanism::Nftables, config)).await;
    let host = &mesh.fabric.hosts[0];
    let daemon = &mesh.daemons[0];
    let table = format!("{}-counters", crate::Tag::of_path(&host.exec_root).table());
    host.run_nft(&format!("delete table inet {table}"));
    assert_eq!(daemon.verify().await.unwrap(), Vec::<String>::new());
    let (expected, _socket) = exchange_datagrams(mesh.client(), at(host.address()));
    assert_eq!(udp_counters(daemon).await, expected);
    daemon.teardown().await.unwrap();
    assert!(!host.nft().contains(&table), "{}", host.nft());
}
