//! Tests an encrypted ingress network: the routing mesh, the probes, and that nothing leaves outside the tunnel.
//!
//! The tunnels run in the test's own process.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use shoal_proto::model::{Id, NodeId, PathFaults, ProbedHost};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::fabric::{Fabric, TestHost, ingress, serve, service, task_address, task_request, within};
use super::mesh::{at, sample_backends};
use crate::plan::TunnelDevice;
use crate::probe::Prober;
use crate::{Mechanism, NetworkConfig, NetworkPlanInput, Networks, Peer, Tunnel, TunnelEnd};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Counts the UDP datagrams that a host sends outside the tunnel, apart from the replies to clients.
const LEAK_COUNTER: &str = "table inet wire { chain out { type filter hook postrouting priority 0; \
                            oifname up0 udp dport { 4786, 4787, 4788, 4789 } counter; }; }";

fn node(host: &TestHost) -> NodeId {
    NodeId::from_random(u128::from(host.number))
}

fn has_leaked(host: &TestHost) -> bool {
    !host.run_nft("list table inet wire").contains("packets 0 ")
}

async fn start_tunnel(networks: &Networks) -> Tunnel {
    let setup = networks.tunnel_setup().borrow().clone().unwrap();
    Tunnel::start(&setup, networks.open_tunnel(setup.config.clone()).await.unwrap()).unwrap()
}

/// Gives the first two hosts a task each, published on port 8080.
async fn start(fabric: &Fabric, mesh_forwarding: Mechanism) -> (Vec<Networks>, Vec<Tunnel>) {
    let mut daemons = Vec::new();
    for host in &fabric.hosts[..2] {
        host.run_nft(LEAK_COUNTER);
        let networks = host.start_swarm(NetworkConfig {
            mesh_forwarding,
            verify_period: None,
            ..host.config()
        });
        networks
            .ensure_network(NetworkPlanInput {
                encrypted: true,
                ..host.ingress_spec()
            })
            .await
            .unwrap();
        let endpoint = networks.create_endpoint(task_request(100 + host.number)).await.unwrap();
        serve(&endpoint, &format!("task{}", host.number));
        daemons.push(networks);
    }
    let mut tunnels = Vec::new();
    for (own, other) in [(0, 1), (1, 0)] {
        let host = &fabric.hosts[other];
        let tunnel = Some(TunnelEnd::for_node(node(host), daemons[other].tunnel_keys().current()));
        let peer = Peer {
            tunnel,
            ..host.peer(&[task_address(100 + host.number)])
        };
        daemons[own].set_peers(ingress(), vec![peer]).await.unwrap();
        daemons[own]
            .set_services(vec![service(8080, &[101, 102])], Vec::new())
            .await
            .unwrap();
        tunnels.push(start_tunnel(&daemons[own]).await);
    }
    (daemons, tunnels)
}

#[tokio::test]
async fn the_mesh_works_through_the_tunnel_and_through_its_successor() {
    for mechanism in [Mechanism::Ebpf, Mechanism::Nftables] {
        let fabric = Fabric::new(3);
        let (daemons, mut tunnels) = start(&fabric, mechanism).await;
        for (host, networks) in fabric.hosts.iter().zip(&daemons) {
            for address in [at(host.address()), at(host.address6())] {
                let (tasks, clients) = sample_backends(&fabric.hosts[2].namespace, address, 2);
                assert_eq!(
                    (tasks.len(), clients.len()),
                    (2, 1),
                    "{mechanism:?} {address}: {tasks:?}"
                );
                assert!(
                    ["192.168.77.3", "fd77::3"].contains(&clients[0].as_str()),
                    "{clients:?}"
                );
            }
            assert!(!has_leaked(host), "{mechanism:?}");
            assert_eq!(networks.verify().await.unwrap(), Vec::<String>::new());
            drop(tunnels.remove(0));
            tunnels.push(start_tunnel(networks).await);
        }
    }
}

#[tokio::test]
async fn probes_find_the_path_mtu_and_a_lost_tunnel() {
    let fabric = Fabric::new(2);
    let (daemons, mut tunnels) = start(&fabric, Mechanism::Auto).await;
    let mut probers = Vec::new();
    for (networks, other) in daemons.iter().zip(fabric.hosts.iter().rev()) {
        let (inputs, faults) = mpsc::channel::<PathFaults>(64);
        let prober = Prober::spawn(networks.clone(), inputs);
        let probed = ProbedHost {
            address: other.node_address(),
            host: other.address().into(),
            watched: true,
        };
        prober.set(Some(ingress()), BTreeMap::from([(node(other), probed)]));
        probers.push((prober, faults));
    }
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    fabric.set_port_mtu(other, 1400);
    let begin = Instant::now();
    while !host
        .ip(&format!("route get {}", TunnelDevice::address_of(node(other))))
        .contains("mtu 1340")
    {
        assert!(begin.elapsed() < TIMEOUT, "the path MTU was not found");
        // tidy: allow sleep-in-test: the kernel announces no path MTU, and `ip` blocks the probers.
        sleep(Duration::from_millis(200)).await;
    }
    tunnels.pop();
    let expected = PathFaults {
        unreachable: [node(other)].into(),
        ..PathFaults::default()
    };
    timeout(TIMEOUT, async {
        while probers[0].1.recv().await.unwrap() != expected {}
    })
    .await
    .unwrap();
    assert!(!has_leaked(host) && !has_leaked(other));
}

#[tokio::test]
async fn nothing_leaves_by_the_default_route_and_a_tunnel_without_its_device_fails() {
    let fabric = Fabric::new(2);
    let (daemons, tunnels) = start(&fabric, Mechanism::Auto).await;
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    host.ip(&format!("-6 route add default via {}", other.address6()));
    host.ip(&format!("-6 route del {}", TunnelDevice::PREFIX));
    let socket = within(&host.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.send_to(b"secret", (other.node_address(), 9)).unwrap();
    assert!(!has_leaked(host));
    // As a control, the same packet leaks without the rule.
    let table = host.config().tag(crate::NetworkScope::Swarm).table();
    host.run_nft(&format!("flush chain inet {table} overlay-out"));
    socket.send_to(b"secret", (other.node_address(), 9)).unwrap();
    assert!(has_leaked(host));

    let config = daemons[0].tunnel_setup().borrow().as_ref().unwrap().config.clone();
    tunnels[0].check().unwrap();
    host.ip(&format!("link del {}", config.device));
    daemons[0].open_tunnel(config).await.unwrap_err();
    let begin = Instant::now();
    while tunnels[0].check().is_ok() {
        assert!(begin.elapsed() < TIMEOUT, "the tunnel did not notice");
        std::thread::yield_now();
    }
}
