//! Tests paths whose MTU is lower than that of the hosts' interfaces, and the probes that detect them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use shoal_proto::model::{Id, NodeId, PathFaults, ProbedHost};
use tokio::sync::mpsc;

use super::fabric::{Fabric, TestHost, ingress, query_udp, within};
use super::mesh::{Mesh, at};
use crate::probe::Prober;
use crate::{Mechanism, NetworkConfig, NetworkPlanInput, Networks};

/// A datagram that fills the client's MTU is too large for the tasks' network. With or without the DF bit, it must
/// reach the same task as the client's small ones. `mechanisms` applies to the first host and to the others.
async fn check_large_datagrams(mechanisms: [Mechanism; 2]) {
    let mesh = Mesh::with(|config| {
        let is_first_host = config.exec_root.to_string_lossy().ends_with("-1");
        NetworkConfig {
            mesh_forwarding: mechanisms[usize::from(!is_first_host)],
            ..config
        }
    });
    let mesh = mesh.await;
    let address = at(mesh.fabric.hosts[0].address());
    for no_discovery in ["1", "0"] {
        within(&mesh.client().namespace, || {
            std::fs::write("/proc/sys/net/ipv4/ip_no_pmtu_disc", no_discovery).unwrap();
            // eBPF and nftables keep separate round-robin counters. This request puts them out of step.
            query_udp(address).unwrap();
            // Six flows reach tasks on every host.
            (0..6).for_each(|_| query_small_and_large(address));
        });
    }
}

fn query_small_and_large(address: SocketAddr) {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let query = |length: usize| {
        let mut buffer = [0; 100];
        let sent = socket.send(&vec![0; length]);
        sent.and_then(|_| socket.recv(&mut buffer))
            .map(|length| buffer[..length].to_vec())
    };
    let task = query(1).unwrap();
    // The first one may be lost, which is how the client learns the path MTU.
    let begin = Instant::now();
    let answer = loop {
        match query(1472) {
            Ok(answer) => break answer,
            Err(error) => assert!(
                begin.elapsed() < Duration::from_secs(3),
                "long datagrams are lost: {error}"
            ),
        }
    };
    assert_eq!(answer, task);
    assert_eq!(query(1).unwrap(), task);
}

#[tokio::test]
async fn large_datagrams_reach_the_same_task_with_ebpf() {
    check_large_datagrams([Mechanism::Ebpf; 2]).await;
}

#[tokio::test]
async fn large_datagrams_reach_the_same_task_with_nftables() {
    check_large_datagrams([Mechanism::Nftables; 2]).await;
}

#[tokio::test]
async fn large_datagrams_reach_the_same_task_with_mixed_backends() {
    check_large_datagrams([Mechanism::Ebpf, Mechanism::Nftables]).await;
}

/// A daemon and its prober, which is given one peer to probe before the network exists.
struct ProbingHost {
    networks: Networks,
    _prober: Prober,
    faults: mpsc::Receiver<PathFaults>,
}

impl ProbingHost {
    async fn start(host: &TestHost, other: &TestHost) -> Self {
        let networks = host.start();
        let (inputs, faults) = mpsc::channel(8);
        let prober = Prober::spawn(networks.clone(), inputs);
        let probed = ProbedHost {
            address: other.node_address(),
            host: other.address().into(),
            watched: true,
        };
        prober.set(Some(ingress()), BTreeMap::from([(node(other), probed)]));
        let probing = Self {
            networks,
            _prober: prober,
            faults,
        };
        probing.join(other, host.ingress_spec()).await;
        probing
    }

    async fn join(&self, other: &TestHost, spec: NetworkPlanInput) {
        self.networks.ensure_network(spec).await.unwrap();
        self.networks.set_peers(ingress(), vec![other.peer(&[])]).await.unwrap();
    }

    /// Waits until exactly these hosts are reported as unreachable.
    async fn until_unreachable(&mut self, hosts: &[&TestHost]) {
        let unreachable: BTreeSet<NodeId> = hosts.iter().map(|host| node(host)).collect();
        self.until_reported(PathFaults {
            unreachable,
            ..PathFaults::default()
        })
        .await;
    }

    async fn until_reported(&mut self, expected: PathFaults) {
        let reported = async { while self.faults.recv().await.expect("the prober runs") != expected {} };
        tokio::time::timeout(Duration::from_secs(10), reported)
            .await
            .expect("the fault must be reported within ten seconds");
    }
}

fn node(host: &TestHost) -> NodeId {
    NodeId::from_random(u128::from(host.number))
}

#[tokio::test]
async fn probing_continues_when_the_network_is_recreated() {
    let fabric = Fabric::new(2);
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    let mut probing = ProbingHost::start(host, other).await;
    probing.until_unreachable(&[other]).await;
    let answering = ProbingHost::start(other, host).await;
    probing.until_unreachable(&[]).await;
    // Changing the MTU recreates the network.
    probing
        .join(
            other,
            NetworkPlanInput {
                mtu: Some(1400),
                ..host.ingress_spec()
            },
        )
        .await;
    answering.networks.remove_network(ingress()).await.unwrap();
    drop(answering);
    probing.until_unreachable(&[other]).await;
    let _answering = ProbingHost::start(other, host).await;
    probing.until_unreachable(&[]).await;
}

#[tokio::test]
async fn a_stopped_daemon_is_told_from_a_lost_host() {
    let fabric = Fabric::new(2);
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    let mut probing = ProbingHost::start(host, other).await;
    probing.until_unreachable(&[other]).await;
    let answering = ProbingHost::start(other, host).await;
    probing.until_unreachable(&[]).await;
    other.run_nft("table inet wall { chain in { type filter hook input priority 0; udp dport 4789 accept; drop; }; }");
    drop(answering);
    probing
        .until_reported(PathFaults {
            daemon_away: [node(other)].into(),
            ..PathFaults::default()
        })
        .await;
    other.ip("link set up0 down");
    probing.until_unreachable(&[other]).await;
}

#[tokio::test]
async fn the_kernel_learns_the_path_mtu() {
    let fabric = Fabric::new(2);
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    let _probers = [
        ProbingHost::start(host, other).await,
        ProbingHost::start(other, host).await,
    ];
    fabric.set_port_mtu(other, 1400);
    let begin = Instant::now();
    for (from, to) in [(host, other), (other, host)] {
        while !from.ip(&format!("route get {}", to.address())).contains("mtu 1400") {
            assert!(
                begin.elapsed() < Duration::from_secs(10),
                "host {} did not learn the path MTU",
                from.number
            );
            tokio::task::yield_now().await;
        }
        let probing = within(&from.namespace, || {
            std::fs::read_to_string("/proc/sys/net/ipv4/tcp_mtu_probing").unwrap()
        });
        assert_eq!(probing, "1\n");
    }
}
