//! Tests floating addresses: taking, announcing, handing over, restoring and releasing them.

// tidy: allow sleep-in-test: it polls the state of the kernel, with a deadline

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use shoal_proto::model::{FloatingRole, HoldTerms, HostBinding};

use super::fabric::{Fabric, TestHost, connect, query_udp, within};
use super::mesh::{Mesh, at};
use crate::{FloatingAddresses, Mechanism, NetworkConfig, bound_addresses, clean_up, floating_addresses};

const ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 168, 77, 100)),
    IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100)),
];
const HOLD: FloatingRole = FloatingRole::HOLD;
const PATIENCE: Duration = Duration::from_secs(10);

struct Node<'a> {
    host: &'a TestHost,
    floating: FloatingAddresses,
    hearing: Sender<IpAddr>,
    heard: Receiver<IpAddr>,
}

impl<'a> Node<'a> {
    fn new(host: &'a TestHost) -> Self {
        let (hearing, heard) = channel();
        Self {
            host,
            floating: FloatingAddresses::new(host.exec_root.clone()),
            hearing,
            heard,
        }
    }

    fn set(&self, addresses: &[IpAddr], role: FloatingRole) {
        let roles = addresses.iter().map(|address| (*address, role)).collect();
        let to_announce = if role == FloatingRole::HandOver { &[] } else { addresses };
        let announced = to_announce.iter().copied().collect();
        let hearing = self.hearing.clone();
        let floating = &self.floating;
        within(&self.host.namespace, || {
            floating.set(roles, announced, Box::new(move |it| hearing.send(it).unwrap_or(())))
        });
    }

    fn await_addresses(&self, expected: &[IpAddr]) {
        let floating = &self.floating;
        let expected: BTreeSet<IpAddr> = expected.iter().copied().collect();
        until(|| within(&self.host.namespace, || floating.existing().unwrap()) == expected);
    }

    /// Waits until the client sends both addresses' packets to this node.
    fn await_client(&self, client: &TestHost) {
        let link = self.host.ip("-br link show up0");
        let mac = link.split_whitespace().nth(2).unwrap();
        until(|| {
            ADDRESSES
                .iter()
                .all(|address| client.ip(&format!("neigh show {address}")).contains(mac))
        });
    }
}

#[track_caller]
pub(super) fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn open_connections(client: &TestHost) -> [TcpStream; 2] {
    within(&client.namespace, || {
        ADDRESSES.map(|address| {
            assert!(query_udp(at(address)).unwrap().starts_with("task"));
            connect(at(address)).unwrap().0
        })
    })
}

fn echo(mut stream: &TcpStream) -> Result<(), ErrorKind> {
    stream
        .write_all(b"?")
        .and_then(|()| stream.read_exact(&mut [0]))
        .map_err(|error| error.kind())
}

async fn hand_over(mesh_forwarding: Mechanism) {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding,
        verify_period: None,
        ..config
    })
    .await;
    let client = mesh.client();
    let old = Node::new(&mesh.fabric.hosts[0]);
    let new = Node::new(&mesh.fabric.hosts[1]);
    old.set(&ADDRESSES, HOLD);
    old.await_addresses(&ADDRESSES);
    let before = open_connections(client);
    // As the probes would, this tells the new holder the MAC address of the old one.
    within(&new.host.namespace, || connect(at(old.host.address())).unwrap());

    old.set(&ADDRESSES, FloatingRole::HandOver);
    new.set(
        &ADDRESSES,
        FloatingRole::Hold {
            previous: Some(old.host.address().into()),
            terms: HoldTerms::NONE,
        },
    );
    new.await_client(client);
    let during = open_connections(client);
    for stream in before.iter().chain(&during) {
        assert_eq!(echo(stream), Ok(()), "{stream:?}");
    }
    let heard = std::iter::from_fn(|| old.heard.recv_timeout(PATIENCE).ok());
    assert_eq!(heard.take(6).collect::<BTreeSet<_>>(), ADDRESSES.into());

    old.set(&[], HOLD);
    new.set(&ADDRESSES, HOLD);
    old.await_addresses(&[]);
    until(|| !new.host.nft().contains("handover"));
    assert_eq!(during.each_ref().map(echo), [Ok(()); 2]);
    assert_eq!(before.each_ref().map(echo), [Err(ErrorKind::ConnectionReset); 2]);
    assert_eq!(*new.floating.error().borrow(), None);
}

#[tokio::test]
async fn a_handover_keeps_connections_with_ebpf() {
    hand_over(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn a_handover_keeps_connections_with_nftables() {
    hand_over(Mechanism::Nftables).await;
}

#[test]
fn an_address_is_no_source_and_is_adopted_restored_and_cleaned_up() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    // An address outside every subnet goes by the default route, whose gateway is outside them too, as in some clouds.
    host.ip("route add default via 192.168.78.1 dev up0 onlink");
    host.ip("addr add 192.168.77.50/32 dev up0");
    let [foreign, routed] = ["192.168.77.50", "198.51.100.7"].map(|text| text.parse::<IpAddr>().unwrap());
    let own = [ADDRESSES[0], ADDRESSES[1], routed];
    let wanted = [&own[..], &[foreign]].concat();
    let interface = || {
        within(&host.namespace, || {
            bound_addresses(&HostBinding::Interface("up0".to_owned())).unwrap()
        })
    };
    let before = interface();
    let first = Node::new(host);
    first.set(&wanted, HOLD);
    first.await_addresses(&own);
    assert_eq!(within(&host.namespace, floating_addresses), own.into());
    assert_eq!(interface(), before);
    assert!(host.ip("route get 203.0.113.1").contains("src 192.168.77.1 "));
    assert!(host.ip("route get fd77::101").contains("src fd77::1 "));

    host.ip("addr del 192.168.77.100/32 dev up0");
    host.ip("addr del fd77::100/128 dev up0");
    first.await_addresses(&own);
    assert!(first.heard.try_recv().is_err(), "it must not hear itself");
    let Node {
        floating,
        heard,
        hearing,
        ..
    } = first;
    drop((floating, hearing));
    assert!(heard.recv().is_err(), "the thread ends");

    Node::new(host).await_addresses(&own);
    assert_eq!(
        within(&host.namespace, || clean_up(&host.exec_root.join("elsewhere")))
            .removed
            .len(),
        0
    );
    assert_eq!(
        within(&host.namespace, || clean_up(&host.exec_root)).removed.len(),
        own.len()
    );
    assert!(within(&host.namespace, floating_addresses).is_empty());
    assert_eq!(host.nft(), "");
    assert_eq!(interface(), before);
}

#[test]
fn a_former_holder_loses_the_neighbours_that_it_misleads() {
    let fabric = Fabric::new(3);
    let former = Node::new(&fabric.hosts[0]);
    let current = Node::new(&fabric.hosts[1]);
    let client = &fabric.hosts[2];
    former.set(&ADDRESSES, FloatingRole::HandOver);
    current.set(&ADDRESSES, HOLD);
    former.await_addresses(&ADDRESSES);
    current.await_addresses(&ADDRESSES);
    for (from, to) in ADDRESSES
        .into_iter()
        .zip([IpAddr::from(client.address()), client.address6().into()])
    {
        let send = || UdpSocket::bind((from, 0))?.send_to(b"?", (to, 9));
        until(|| within(&former.host.namespace, send).is_ok());
    }
    current.await_client(client);
    assert!(
        current.heard.try_recv().is_err(),
        "a holder without a session would have yielded"
    );
}

#[test]
fn a_failure_is_reported_until_a_retry_succeeds() {
    let fabric = Fabric::new(1);
    let node = Node::new(&fabric.hosts[0]);
    node.host.set("ipv6/conf/up0/disable_ipv6", "1");
    node.set(&ADDRESSES, HOLD);
    let error = node.floating.error();
    until(|| error.borrow().as_ref().is_some_and(|error| error.contains("fd77::100")));
    node.await_addresses(&ADDRESSES[..1]);
    node.host.set("ipv6/conf/up0/disable_ipv6", "0");
    node.host.ip("addr add fd77::1/64 dev up0");
    node.await_addresses(&ADDRESSES);
    until(|| error.borrow().is_none());
}

#[test]
fn an_address_of_another_machine_is_left_alone_until_it_is_free() {
    let fabric = Fabric::new(2);
    let owner = &fabric.hosts[1];
    owner.ip("addr add 192.168.77.100/24 dev up0");
    owner.ip("addr add fd77::100/64 dev up0 nodad");
    let node = Node::new(&fabric.hosts[0]);
    let terms = HoldTerms {
        probes_first: true,
        ..HoldTerms::NONE
    };
    let probing = FloatingRole::Hold { previous: None, terms };
    node.set(&ADDRESSES, probing);
    let probes = node.floating.probes();
    until(|| probes.borrow().conflicts.len() == 2);
    let link = owner.ip("-br link show up0");
    let mac = link.split_whitespace().nth(2).unwrap();
    assert!(probes.borrow().conflicts.values().all(|owner| owner.ends_with(mac)));
    assert!(within(&node.host.namespace, floating_addresses).is_empty());

    // A failover does not wait for a probe, but reports the second holder.
    node.set(&[], HOLD);
    until(|| probes.borrow().conflicts.is_empty());
    node.set(&ADDRESSES, HOLD);
    node.await_addresses(&ADDRESSES);
    until(|| probes.borrow().conflicts.len() == 2);

    node.set(&[], HOLD);
    node.await_addresses(&[]);
    owner.ip("addr del 192.168.77.100/24 dev up0");
    owner.ip("addr del fd77::100/64 dev up0");
    node.set(&ADDRESSES, probing);
    node.await_addresses(&ADDRESSES);
    until(|| probes.borrow().free.len() == 2);
    assert!(probes.borrow().conflicts.is_empty());
}

#[test]
fn a_clouds_gateway_may_answer_for_any_address_but_its_own() {
    let fabric = Fabric::new(2);
    let router = &fabric.hosts[1];
    router.ip("addr add 192.168.77.100/24 dev up0");
    router.ip("addr add 192.168.77.200/24 dev up0");
    let node = Node::new(&fabric.hosts[0]);
    node.host.ip("route replace default via 192.168.77.200");
    let gateway = IpAddr::from([192, 168, 77, 200]);
    let terms = HoldTerms {
        probes_first: true,
        ignores_gateway: true,
        ..HoldTerms::NONE
    };
    node.set(&[ADDRESSES[0], gateway], FloatingRole::Hold { previous: None, terms });
    node.await_addresses(&ADDRESSES[..1]);
    let probes = node.floating.probes();
    until(|| probes.borrow().conflicts.keys().eq([&gateway]));
}

#[test]
fn a_router_that_answers_for_the_whole_subnet_is_no_owner_and_hides_none() {
    let fabric = Fabric::new(3);
    fabric.hosts[1].ip("route add local 192.168.77.0/24 dev lo");
    let owned = IpAddr::from(fabric.hosts[2].address());
    let node = Node::new(&fabric.hosts[0]);
    let terms = HoldTerms {
        probes_first: true,
        ..HoldTerms::NONE
    };
    node.set(&[ADDRESSES[0], owned], FloatingRole::Hold { previous: None, terms });
    let probes = node.floating.probes();
    until(|| probes.borrow().conflicts.keys().eq([&owned]));
    node.await_addresses(&ADDRESSES[..1]);
}

#[test]
fn an_address_has_a_lifetime_only_while_another_node_could_take_it() {
    let fabric = Fabric::new(1);
    let node = Node::new(&fabric.hosts[0]);
    let terms = HoldTerms {
        expires: true,
        ..HoldTerms::NONE
    };
    let expiring = || node.host.ip("addr show up0").matches("dynamic").count();
    node.set(&ADDRESSES, FloatingRole::Hold { previous: None, terms });
    until(|| expiring() == 2);
    node.set(&ADDRESSES, HOLD);
    until(|| expiring() == 0);
    node.await_addresses(&ADDRESSES);
    assert!(node.host.ip("route get fd77::101").contains("src fd77::1 "));
}
