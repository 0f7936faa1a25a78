//! Tests that a frame that arrived through a VXLAN tunnel is never sent back into it.
//!
//! A looping frame saturates CPU cores and outlives every process. These tests therefore check the port options before
//! they send anything, and always delete the interfaces that could carry a loop, even on failure.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use super::fabric::{Fabric, TestHost, ingress, query_udp, serve, task_address, task_request, within};
use super::mesh::{Mesh, at};
use super::vip::{overlay, overlay_spec};
use crate::{Mechanism, NetworkConfig, NetworkPlanInput, Peer, SwarmConfig};

/// Holds a host's namespace open, and deletes its VXLAN devices and its uplink when dropped.
struct Links(File);

const VXLAN: &str = "sx";
const UPLINK: &str = "up0";

impl Links {
    fn of(host: &TestHost) -> Self {
        Self(File::open(&host.namespace).unwrap())
    }

    fn namespace(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into()
    }

    /// Returns the name and received packet count of each interface whose name has this prefix.
    fn named(&self, prefix: &str) -> Vec<(String, u64)> {
        let table = within(&self.namespace(), || {
            fs::read_to_string("/proc/thread-self/net/dev").unwrap()
        });
        let rows = table.lines().filter_map(|line| line.trim().split_once(':'));
        let packets = |counters: &str| counters.split_whitespace().nth(1).unwrap().parse().unwrap();
        rows.filter(|(name, _)| name.starts_with(prefix))
            .map(|(name, row)| (name.to_owned(), packets(row)))
            .collect()
    }

    fn received(&self, prefix: &str) -> u64 {
        self.named(prefix).iter().map(|(_, packets)| packets).sum()
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        for (name, _) in [self.named(UPLINK), self.named(VXLAN)].concat() {
            drop(within(&self.namespace(), || {
                Command::new("ip").args(["link", "del", &name]).status()
            }));
        }
    }
}

fn assert_no_hairpin(host: &TestHost, tunnels: usize) {
    let links = host.ip("-d -o link show type vxlan");
    assert_eq!(links.matches("hairpin off").count(), tunnels, "{links}");
}

#[tokio::test]
async fn tunnel_ports_have_no_hairpin_mode_when_created_or_adopted() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let links = Links::of(host);
    let networks = host.start_with_ingress().await;
    networks
        .ensure_network(NetworkPlanInput {
            encrypted: true,
            ..overlay_spec(overlay(), 1)
        })
        .await
        .unwrap();
    assert_no_hairpin(host, 2);
    drop(networks);
    // Format version 1 enabled it. There are no peers, so no frame can enter a tunnel.
    for (name, _) in links.named(VXLAN) {
        host.ip(&format!("link set {name} type bridge_slave hairpin on"));
    }
    assert_no_hairpin(host, 0);
    let _networks = host.start();
    assert_no_hairpin(host, 2);
}

#[tokio::test]
async fn a_frame_for_a_peer_at_a_local_address_passes_the_tunnel_once() {
    for mesh_forwarding in [Mechanism::Ebpf, Mechanism::Nftables] {
        let fabric = Fabric::new(1);
        let host = &fabric.hosts[0];
        let links = Links::of(host);
        let data_path_addr = Ipv4Addr::new(127, 0, 0, 2).into();
        let config = NetworkConfig {
            mesh_forwarding,
            ..host.config()
        };
        let swarm = SwarmConfig {
            data_path_addr,
            ..host.swarm_config(&config)
        };
        let networks = host.start_actor(config, async |actor| actor.open_swarm(swarm, Vec::new()).await.unwrap());
        networks.ensure_network(host.ingress_spec()).await.unwrap();
        assert_no_hairpin(host, 1);
        // This is how a second daemon in the same namespace appears to the first.
        let other = IpAddr::from([10, 0, 0, 2]);
        let peer = Peer {
            host: [127, 0, 0, 3].into(),
            addresses: vec![other],
            own: Some(other),
            tunnel: None,
        };
        networks.set_peers(ingress(), vec![peer]).await.unwrap();
        let socket = within(&host.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.send_to(b"?", (other, 9)).unwrap();
        let start = Instant::now();
        while links.received(VXLAN) == 0 {
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "the frame did not enter the tunnel"
            );
        }
        assert_eq!(links.received(VXLAN), 1, "{mesh_forwarding:?}");
    }
}

/// A task's address moves between two hosts, and one client socket reaches it through the other host each time. Each host
/// then has a flow that says to relay the task's replies to the other.
#[tokio::test]
async fn stale_flows_do_not_bounce_a_fragmented_reply_between_hosts() {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding: Mechanism::Ebpf,
        ..config
    })
    .await;
    let hosts = &mesh.fabric.hosts[..2];
    let links = Links::of(&hosts[0]);
    mesh.publish(&[101]).await;
    let socket = within(&mesh.client().namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket.send_to(b"?", at(hosts[1].address())).unwrap();
    socket.recv(&mut [0; 100]).unwrap();

    mesh.daemons[0].remove_endpoint("task101").await.unwrap();
    serve(
        &mesh.daemons[1].create_endpoint(task_request(101)).await.unwrap(),
        "moved",
    );
    mesh.daemons[0]
        .set_peers(ingress(), vec![hosts[1].peer(&[task_address(101)])])
        .await
        .unwrap();
    mesh.daemons[1]
        .set_peers(ingress(), vec![hosts[0].peer(&[])])
        .await
        .unwrap();
    let before = links.received(UPLINK);
    socket.send_to(b"3000", at(hosts[0].address())).unwrap();
    // The task answers in order, so it has sent the long reply when this one arrives.
    within(&mesh.client().namespace, || query_udp(at(hosts[0].address())).unwrap());
    // Two requests, three fragments and one short reply, plus neighbour discovery.
    let received = links.received(UPLINK) - before;
    assert!((6..50).contains(&received), "{received} packets");
}
