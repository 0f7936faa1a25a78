//! Ways between hosts that take shorter packets than the hosts' links, and probes that find that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use shoal_proto::model::{Id, NodeId, PathFaults, ProbedHost};
use tokio::sync::mpsc;

use super::fabric::{Fabric, Host, ask, ingress, within};
use super::mesh::{Mesh, at};
use crate::probe::Prober;
use crate::{Mechanism, NetworkConfig, NetworkPlanInput, Networks};

/// Datagrams that fill the client's link are too long for the tasks' network, whether or not the client lets them be cut:
/// they go where its short ones went. The first two hosts lead packets as is said.
async fn long_follow_short(leading: [Mechanism; 2]) {
    let mesh = Mesh::with(|config| {
        let of_first = config.exec_root.to_string_lossy().ends_with("-1");
        NetworkConfig { mesh_forwarding: leading[usize::from(!of_first)], ..config }
    });
    let mesh = mesh.await;
    let address = at(mesh.fabric.hosts[0].address());
    for no_discovery in ["1", "0"] {
        within(&mesh.client().namespace, || {
            std::fs::write("/proc/sys/net/ipv4/ip_no_pmtu_disc", no_discovery).unwrap();
            // Programs and rules take turns of their own: these are not the same from now on.
            ask(address).unwrap();
            // To a task on each host.
            (0..6).for_each(|_| ask_short_and_long(address));
        });
    }
}

fn ask_short_and_long(address: SocketAddr) {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let ask = |length: usize| {
        let mut buffer = [0; 100];
        let sent = socket.send(&vec![0; length]);
        sent.and_then(|_| socket.recv(&mut buffer)).map(|length| buffer[..length].to_vec())
    };
    let task = ask(1).unwrap();
    // One may be lost: by it a client learns how long they may be.
    let begin = Instant::now();
    let answer = loop {
        match ask(1472) {
            Ok(answer) => break answer,
            Err(error) => assert!(begin.elapsed() < Duration::from_secs(3), "long datagrams are lost: {error}"),
        }
    };
    assert_eq!(answer, task);
    assert_eq!(ask(1).unwrap(), task);
}

#[tokio::test]
async fn long_datagrams_follow_short_ones_by_programs() {
    long_follow_short([Mechanism::Ebpf; 2]).await;
}

#[tokio::test]
async fn long_datagrams_follow_short_ones_by_rules() {
    long_follow_short([Mechanism::Nftables; 2]).await;
}

#[tokio::test]
async fn long_datagrams_follow_short_ones_from_programs_to_bridges() {
    long_follow_short([Mechanism::Ebpf, Mechanism::Nftables]).await;
}

/// A daemon with its prober, which is told to probe one other host before its network is there.
struct Watch {
    networks: Networks,
    _prober: Prober,
    faults: mpsc::Receiver<PathFaults>,
}

impl Watch {
    async fn start(host: &Host, other: &Host) -> Self {
        let networks = host.start();
        let (inputs, faults) = mpsc::channel(8);
        let prober = Prober::spawn(networks.clone(), inputs);
        let probed = ProbedHost { address: other.node_address(), host: other.address().into(), watched: true };
        prober.set(Some(ingress()), BTreeMap::from([(node(other), probed)]));
        let watch = Self { networks, _prober: prober, faults };
        watch.join(other, host.ingress_wish()).await;
        watch
    }

    async fn join(&self, other: &Host, wish: NetworkPlanInput) {
        self.networks.ensure_network(wish).await.unwrap();
        self.networks.set_peers(ingress(), vec![other.peer(&[])]).await.unwrap();
    }

    /// Waits until these hosts do not answer.
    async fn until_silent(&mut self, hosts: &[&Host]) {
        let silent: BTreeSet<NodeId> = hosts.iter().map(|host| node(host)).collect();
        let wished = PathFaults { silent, ..PathFaults::default() };
        let heard = async { while self.faults.recv().await.expect("the prober runs") != wished {} };
        tokio::time::timeout(Duration::from_secs(10), heard).await.expect("it is found within ten seconds");
    }
}

fn node(host: &Host) -> NodeId {
    NodeId::from_random(u128::from(host.number))
}

#[tokio::test]
async fn a_host_probes_others_whatever_becomes_of_its_network() {
    let fabric = Fabric::new(2);
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    let mut watch = Watch::start(host, other).await;
    watch.until_silent(&[other]).await;
    let answering = Watch::start(other, host).await;
    watch.until_silent(&[]).await;
    // It is made anew.
    watch.join(other, NetworkPlanInput { mtu: Some(1400), ..host.ingress_wish() }).await;
    drop(answering);
    watch.until_silent(&[other]).await;
    let _answering = Watch::start(other, host).await;
    watch.until_silent(&[]).await;
}

#[tokio::test]
async fn the_kernel_is_told_what_a_path_takes() {
    let fabric = Fabric::new(2);
    let [host, other] = [&fabric.hosts[0], &fabric.hosts[1]];
    let _watches = [Watch::start(host, other).await, Watch::start(other, host).await];
    fabric.narrow(other, 1400);
    let begin = Instant::now();
    for (from, to) in [(host, other), (other, host)] {
        while !from.ip(&format!("route get {}", to.address())).contains("mtu 1400") {
            assert!(begin.elapsed() < Duration::from_secs(10), "host {} does not know", from.number);
            tokio::task::yield_now().await;
        }
    }
}
