//! Tests that a client on a node can use one source port for the published port of every node, its own included. The
//! kernel does this by itself, because an ephemeral port has to be unique only per destination.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;

use super::fabric::{TestHost, within};
use super::mesh::{Mesh, at, connect_socket, shareable};
use crate::{Mechanism, NetworkConfig};

const TIMEOUT: Duration = Duration::from_secs(3);

#[tokio::test]
async fn a_node_shares_a_source_port_between_all_nodes_with_ebpf() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    check_shared_source_port(Mechanism::Ebpf, orders).await;
}

/// Three at once are a known limit where br_netfilter is on: see `docs/internals/data-path.md`.
#[tokio::test]
async fn a_node_shares_a_source_port_between_two_nodes_with_nftables() {
    check_shared_source_port(Mechanism::Nftables, [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]]).await;
}

/// Reaches task 103 from its own host and from another, through the hosts of each order.
async fn check_shared_source_port<const N: usize>(mesh_forwarding: Mechanism, orders: [[usize; N]; 6]) {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding,
        ..config
    })
    .await;
    mesh.publish(&[103]).await;
    let hosts = &mesh.fabric.hosts;
    for client in &hosts[..2] {
        for order in orders {
            let entries = order.map(|index| &hosts[index]);
            let ipv4 = client.address();
            let ipv6 = client.address6();
            within(&client.namespace, || {
                check_tcp(ipv4, entries.map(TestHost::address));
                check_udp(ipv4.into(), entries.map(|host| host.address().into()));
                check_udp(ipv6.into(), entries.map(|host| host.address6().into()));
            });
        }
    }
}

/// Opens a connection to each entry from one source port, then uses them all.
fn check_tcp<const N: usize>(client: Ipv4Addr, entries: [Ipv4Addr; N]) {
    let mut port = None;
    let streams = entries.map(|entry| {
        let socket = shareable(port);
        // Also limits `connect`.
        setsockopt(&socket, sockopt::SendTimeout, &TimeVal::new(3, 0)).unwrap();
        connect_socket(&socket, at(entry));
        let mut stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        port = Some(stream.local_addr().unwrap().port());
        let mut buffer = [0; 100];
        let length = stream.read(&mut buffer).unwrap();
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), format!("task103 {client}"));
        stream
    });
    for (index, mut stream) in (0u8..).zip(streams) {
        stream.write_all(&[index]).unwrap();
        let mut buffer = [0];
        stream.read_exact(&mut buffer).unwrap();
        assert_eq!(buffer, [index], "from {client} to {entries:?}");
    }
}

/// Queries each entry twice from one socket. Every reply must come from the address that was asked.
fn check_udp<const N: usize>(client: IpAddr, entries: [IpAddr; N]) {
    let any: IpAddr = if client.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    for entry in entries.into_iter().chain(entries) {
        socket.send_to(b"?", at(entry)).unwrap();
        let mut buffer = [0; 100];
        let (length, from) = socket.recv_from(&mut buffer).unwrap();
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), format!("task103 {client}"));
        assert_eq!(from, at(entry), "from {client} to {entries:?}");
    }
}
