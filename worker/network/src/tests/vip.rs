//! Tests virtual IPs and DNS redirection with both backends: nftables in each namespace, and eBPF at connect time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use shoal_proto::model::{Cidr, Id, NetworkId};

use super::fabric::{Fabric, TestHost, connect, query_udp, serve, within};
use crate::{
    Attachment, AttachmentNetwork, EndpointRequest, Mechanism, NetworkConfig, NetworkKind, NetworkPlanInput, Networks,
    VirtualService,
};

/// One host with tasks t11 to t13 and a client on the same network.
pub(super) struct VipFixture {
    fabric: Fabric,
    pub(super) networks: Networks,
    pub(super) client: PathBuf,
}

pub(super) const VIP: Ipv4Addr = Ipv4Addr::new(10, 91, 1, 2);
const TASKS: [u8; 3] = [11, 12, 13];

pub(super) fn overlay() -> NetworkId {
    NetworkId::from_random(91)
}

pub(super) fn task(number: u8) -> IpAddr {
    IpAddr::from([10, 91, 1, number])
}

pub(super) fn vip(tasks: &[u8]) -> VirtualService {
    let tasks = tasks.iter().map(|number| task(*number)).collect();
    VirtualService {
        network: overlay(),
        address: VIP.into(),
        tasks,
    }
}

pub(super) fn at(address: impl Into<IpAddr>) -> SocketAddr {
    SocketAddr::new(address.into(), 80)
}

pub(super) fn overlay_spec(id: NetworkId, third: u8) -> NetworkPlanInput {
    NetworkPlanInput {
        id,
        vni: 4100 + u32::from(third),
        data_path_port: 4789,
        subnet: Cidr {
            address: [10, 91, third, 0].into(),
            prefix: 24,
        },
        extra_subnets: vec![Cidr {
            address: [0xfd91, u16::from(third), 0, 0, 0, 0, 0, 0].into(),
            prefix: 64,
        }],
        encrypted: false,
        kind: NetworkKind::Overlay,
        mtu: None,
        node_address: None,
    }
}

pub(super) fn request(container: &str, network: NetworkId, address: IpAddr) -> EndpointRequest {
    let address = Some(Cidr { address, prefix: 24 });
    EndpointRequest {
        container_id: container.to_owned(),
        attachments: vec![Attachment::plain(AttachmentNetwork::Overlay(network), address)],
        host_ports: Vec::new(),
        ..EndpointRequest::default()
    }
}

pub(super) fn start(host: &TestHost, vip_translation: Mechanism) -> Networks {
    let config = NetworkConfig {
        vip_translation,
        verify_period: None,
        ..host.config()
    };
    host.start_swarm(config)
}

impl VipFixture {
    pub(super) async fn new(translation: Mechanism) -> Self {
        let fabric = Fabric::new(1);
        let networks = start(&fabric.hosts[0], translation);
        networks.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
        for number in TASKS {
            let endpoint = networks
                .create_endpoint(request(&format!("t{number}"), overlay(), task(number)))
                .await;
            serve(&endpoint.unwrap(), &format!("t{number}"));
        }
        let client = networks
            .create_endpoint(request("client", overlay(), task(100)))
            .await
            .unwrap()
            .netns_path;
        networks.open_resolver("client").await.unwrap();
        let fixture = Self {
            fabric,
            networks,
            client,
        };
        fixture.set_backends(&TASKS).await;
        fixture
    }

    pub(super) fn host(&self) -> &TestHost {
        &self.fabric.hosts[0]
    }

    pub(super) async fn set_backends(&self, tasks: &[u8]) {
        self.networks.set_services(Vec::new(), vec![vip(tasks)]).await.unwrap();
    }

    /// Pings an address twice from the client. Returns whether it replied, and the output.
    fn ping(&self, address: IpAddr, size: &str) -> (bool, String) {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.client.display()));
        let program = if address.is_ipv4() { "ping" } else { "ping6" };
        command.args([
            "busybox",
            program,
            "-c",
            "2",
            "-i",
            "0.2",
            "-W",
            "2",
            "-s",
            size,
            &address.to_string(),
        ]);
        let output = command.output().unwrap();
        (
            output.status.success(),
            String::from_utf8_lossy(&output.stdout).into_owned(),
        )
    }

    /// Connects to the VIP `times` times and returns how often each task answered.
    pub(super) fn sample_backends(&self, times: usize) -> BTreeMap<String, usize> {
        within(&self.client, || {
            let mut answers = BTreeMap::new();
            for _ in 0..times {
                let (_, greeting) = connect(at(VIP)).unwrap();
                let (name, client) = greeting.split_once(' ').unwrap();
                assert_eq!(client, task(100).to_string());
                *answers.entry(name.to_owned()).or_default() += 1;
            }
            answers
        })
    }
}

pub(super) fn exchange(stream: &mut TcpStream, text: &str) -> std::io::Result<()> {
    stream.write_all(text.as_bytes())?;
    let mut buffer = vec![0; text.len()];
    stream.read_exact(&mut buffer)?;
    assert_eq!(buffer, text.as_bytes());
    Ok(())
}

async fn connections_are_spread_over_tasks(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    // Services with fewer and more tasks must not skew the choice.
    let other = |last, tasks: &[u8]| VirtualService {
        address: task(last),
        ..vip(tasks)
    };
    let services = vec![vip(&TASKS), other(3, &[21, 22]), other(4, &Vec::from_iter(31..60))];
    fixture.networks.set_services(Vec::new(), services).await.unwrap();
    let answers = fixture.sample_backends(300);
    assert_eq!(answers.len(), 3, "{answers:?}");
    // The choice is random. Each task expects 100 connections, and the bounds are six standard deviations away.
    assert!(answers.values().all(|count| (50..=150).contains(count)), "{answers:?}");
    let programmed = fixture.networks.programmed_vips().await.unwrap();
    assert_eq!(programmed["client"][&IpAddr::V4(VIP)], TASKS.map(task));
}

async fn a_socket_reports_the_vip_as_its_peer(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    within(&fixture.client, || {
        let (stream, _) = connect(at(VIP)).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), at(VIP));
        // Programs that use only IPv6 sockets connect to the IPv4-mapped address.
        let mapped = SocketAddr::from((VIP.to_ipv6_mapped(), 80));
        let (stream, _) = connect(mapped).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), mapped);
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.send_to(b"?", mapped).unwrap();
        assert_eq!(socket.recv_from(&mut [0; 100]).unwrap().1, mapped);
        let (stream, greeting) = connect(at(task(11))).unwrap();
        assert_eq!(
            (stream.peer_addr().unwrap(), &*greeting),
            (at(task(11)), "t11 10.91.1.100")
        );
    });
}

async fn udp_replies_come_from_the_vip_and_one_task(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    within(&fixture.client, || {
        let mut seen = BTreeSet::new();
        for _ in 0..30 {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
            let mut tasks = BTreeSet::new();
            for _ in 0..5 {
                socket.send_to(b"?", at(VIP)).unwrap();
                let mut buffer = [0; 100];
                let (length, from) = socket.recv_from(&mut buffer).unwrap();
                assert_eq!(from, at(VIP));
                tasks.insert(buffer[..length].to_vec());
            }
            assert_eq!(tasks.len(), 1, "one socket reached {tasks:?}");
            seen.extend(tasks);
            let connected = UdpSocket::bind("0.0.0.0:0").unwrap();
            connected.connect(at(VIP)).unwrap();
            assert_eq!(connected.peer_addr().unwrap(), at(VIP));
            connected.send(b"?").unwrap();
            connected.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
            assert_eq!(connected.recv_from(&mut [0; 100]).unwrap().1, at(VIP));
        }
        assert_eq!(seen.len(), 3, "{seen:?}");
    });
}

async fn a_vip_without_tasks_refuses_immediately(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    fixture.set_backends(&[]).await;
    let begin = Instant::now();
    within(&fixture.client, || {
        assert_eq!(connect(at(VIP)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        let datagram = UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", at(VIP));
        // The sender of a datagram that a rule rejects gets EPERM.
        let refusal = if translation == Mechanism::Ebpf {
            ErrorKind::ConnectionRefused
        } else {
            ErrorKind::PermissionDenied
        };
        assert_eq!(query_udp(at(VIP)).unwrap_err().kind(), refusal);
        assert_eq!(datagram.unwrap_err().kind(), refusal);
    });
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    assert_eq!(
        fixture.networks.programmed_vips().await.unwrap()["client"][&IpAddr::V4(VIP)],
        Vec::<IpAddr>::new()
    );
    fixture.set_backends(&[12]).await;
    assert_eq!(fixture.sample_backends(3), BTreeMap::from([("t12".to_owned(), 3)]));
    fixture.networks.set_services(Vec::new(), Vec::new()).await.unwrap();
    within(&fixture.client, || {
        assert_ne!(connect(at(VIP)).unwrap_err().kind(), ErrorKind::ConnectionRefused)
    });
}

async fn a_backend_change_affects_only_new_connections(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let mut open: Vec<TcpStream> = within(&fixture.client, || {
        (0..20).map(|_| connect(at(VIP)).unwrap().0).collect::<Vec<_>>()
    });
    fixture.set_backends(&[12]).await;
    assert_eq!(fixture.sample_backends(20), BTreeMap::from([("t12".to_owned(), 20)]));
    fixture.set_backends(&[12, 13]).await;
    assert_eq!(fixture.sample_backends(60).keys().collect::<Vec<_>>(), ["t12", "t13"]);
    open.iter_mut()
        .for_each(|stream| exchange(stream, "still here").unwrap());
}

async fn deleting_a_task_closes_its_connections(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    fixture.set_backends(&[11]).await;
    let (mut stream, connected, unconnected) = within(&fixture.client, || {
        let [connected, unconnected] = [0; 2].map(|_| UdpSocket::bind("0.0.0.0:0").unwrap());
        connected.connect(at(VIP)).unwrap();
        (connect(at(VIP)).unwrap().0, connected, unconnected)
    });
    for socket in [&connected, &unconnected] {
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    }
    let receive_reply = |sent: std::io::Result<usize>, socket: &UdpSocket| -> std::io::Result<String> {
        sent?;
        let mut buffer = [0; 100];
        let (length, from) = socket.recv_from(&mut buffer)?;
        assert_eq!(from, at(VIP));
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let query_connected = || receive_reply(connected.send(b"?"), &connected);
    let query_unconnected = || receive_reply(unconnected.send_to(b"?", at(VIP)), &unconnected);
    assert!(query_connected().unwrap().starts_with("t11 ") && query_unconnected().unwrap().starts_with("t11 "));

    fixture.set_backends(&[12]).await;
    // Existing connections keep working while the task drains.
    exchange(&mut stream, "still here").unwrap();
    assert!(query_connected().unwrap().starts_with("t11 ") && query_unconnected().unwrap().starts_with("t11 "));
    fixture.networks.remove_endpoint("t11").await.unwrap();
    let begin = Instant::now();
    while stream.write_all(b"anyone?").is_ok() {
        assert!(begin.elapsed() < Duration::from_secs(3));
        std::thread::yield_now();
    }
    assert!(query_unconnected().unwrap().starts_with("t12 "));
    let outcome = loop {
        match query_connected() {
            Ok(text) if text.starts_with("t11 ") => assert!(begin.elapsed() < Duration::from_secs(3)),
            // One or two datagrams may still have gone to the deleted task.
            Err(error) if error.kind() == ErrorKind::WouldBlock => assert!(begin.elapsed() < Duration::from_secs(9)),
            outcome => break outcome,
        }
    };
    assert!(outcome.unwrap().starts_with("t12 "));
}

/// Clients such as syslog senders connect once and never again.
async fn a_connected_udp_socket_finds_a_later_backend(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    fixture.set_backends(&[]).await;
    let socket = within(&fixture.client, || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect(at(VIP)).unwrap();
        socket
    });
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut buffer = [0; 100];
    let mut answer = || {
        // The send may fail with an ICMP error while there is no backend.
        let _refused = socket.send(b"?");
        socket
            .recv(&mut buffer)
            .ok()
            .map(|length| String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    assert_eq!(answer(), None);
    for task in [12, 13] {
        fixture.set_backends(&[]).await;
        fixture.networks.remove_endpoint("t11").await.unwrap();
        fixture.set_backends(&[task]).await;
        if task == 13 {
            fixture.networks.remove_endpoint("t12").await.unwrap();
        }
        let begin = Instant::now();
        let name = format!("t{task} ");
        while !answer().is_some_and(|text| text.starts_with(&name)) {
            assert!(begin.elapsed() < Duration::from_secs(5), "{name}");
        }
    }
}

async fn continuous_changes_refuse_no_connection(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let client = fixture.client.clone();
    let connecting =
        std::thread::spawn(move || within(&client, || (0..500).for_each(|_| drop(connect(at(VIP)).unwrap()))));
    let mut changes = 0;
    while !connecting.is_finished() {
        fixture
            .set_backends([&[11, 12, 13][..], &[11], &[12, 13]][changes % 3])
            .await;
        changes += 1;
    }
    connecting.join().unwrap();
    assert!(changes > 100, "{changes}");
}

async fn port_53_is_redirected_to_the_resolver(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let resolver = fixture.networks.open_resolver("client").await.unwrap();
    let port_53 = SocketAddr::from(([127, 0, 0, 11], 53));
    resolver.udp.set_nonblocking(false).unwrap();
    resolver.udp.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    let answer = || {
        let (_, client) = resolver.udp.recv_from(&mut [0; 100]).unwrap();
        resolver.udp.send_to(b"!", client).unwrap();
    };
    within(&fixture.client, || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.send_to(b"?", port_53).unwrap();
        answer();
        assert_eq!(socket.recv_from(&mut [0; 100]).unwrap(), (1, port_53));
        socket.connect(port_53).unwrap();
        assert_eq!(socket.peer_addr().unwrap(), port_53);
        socket.send(b"?").unwrap();
        answer();
        assert_eq!(socket.recv_from(&mut [0; 100]).unwrap(), (1, port_53));
        let stream = TcpStream::connect(port_53).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), port_53);
    });
    resolver.tcp.accept().unwrap();
}

/// Returns the IPv6 address that is paired with an IPv4 address on the network.
fn ipv6_of(allocated: impl Into<IpAddr>) -> IpAddr {
    overlay_spec(overlay(), 1)
        .paired_ipv6(allocated.into())
        .unwrap()
        .address
}

async fn vips_work_in_both_ip_families(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let vip6 = ipv6_of(VIP);
    let both = |tasks: &[u8]| {
        let tasks6 = tasks.iter().map(|number| ipv6_of(task(*number))).collect();
        vec![
            vip(tasks),
            VirtualService {
                network: overlay(),
                address: vip6,
                tasks: tasks6,
            },
        ]
    };
    fixture.networks.set_services(Vec::new(), both(&TASKS)).await.unwrap();
    within(&fixture.client, || {
        let mut seen = BTreeSet::new();
        for _ in 0..60 {
            let (stream, greeting) = connect(at(vip6)).unwrap();
            assert_eq!(stream.peer_addr().unwrap(), at(vip6));
            let (name, client) = greeting.split_once(' ').unwrap();
            assert_eq!(client, ipv6_of(task(100)).to_string());
            seen.insert(name.to_owned());
        }
        assert_eq!(seen.len(), 3, "{seen:?}");
        assert!(connect(at(ipv6_of(task(11)))).unwrap().1.starts_with("t11 "));
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.send_to(b"?", at(vip6)).unwrap();
        assert_eq!(socket.recv_from(&mut [0; 100]).unwrap().1, at(vip6));
    });
    assert_eq!(
        fixture.sample_backends(3).values().sum::<usize>(),
        3,
        "IPv4 must keep working"
    );
    let (answered, text) = fixture.ping(vip6, "56");
    assert!(answered, "{text}");
    assert_eq!(fixture.networks.verify().await.unwrap(), Vec::<String>::new());
    fixture.networks.set_services(Vec::new(), both(&[])).await.unwrap();
    let refusal = within(&fixture.client, || connect(at(vip6)).unwrap_err().kind());
    assert_eq!(refusal, ErrorKind::ConnectionRefused);
    let refusal = within(&fixture.client, || query_udp(at(vip6)).unwrap_err().kind());
    let expected = if translation == Mechanism::Ebpf {
        ErrorKind::ConnectionRefused
    } else {
        ErrorKind::PermissionDenied
    };
    assert_eq!(refusal, expected, "datagrams must be refused immediately too");
}

async fn a_vip_answers_ping(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let ping = |size: &str| fixture.ping(VIP.into(), size);
    // The second size needs fragmentation.
    for size in ["56", "4000"] {
        let (answered, text) = ping(size);
        assert!(answered && text.contains("from 10.91.1.2"), "{size}: {text}");
    }
    fixture.set_backends(&[]).await;
    assert!(!ping("56").0);
}

async fn other_namespaces_are_not_translated(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let other = NetworkId::from_random(92);
    fixture.networks.ensure_network(overlay_spec(other, 3)).await.unwrap();
    let elsewhere = fixture
        .networks
        .create_endpoint(request("other", other, [10, 91, 3, 5].into()))
        .await
        .unwrap();
    fixture.networks.open_resolver("other").await.unwrap();
    fixture.set_backends(&TASKS).await;
    // Neither namespace has a route to the address, so any other outcome means that it was translated.
    for namespace in [&fixture.host().namespace, &elsewhere.netns_path] {
        let outcome = within(namespace, || {
            TcpStream::connect_timeout(&at(VIP), Duration::from_secs(3))
        });
        assert_eq!(
            outcome.unwrap_err().kind(),
            ErrorKind::NetworkUnreachable,
            "{}",
            namespace.display()
        );
    }
}

#[tokio::test]
async fn teardown_leaves_no_program() {
    let fixture = VipFixture::new(Mechanism::Ebpf).await;
    let bpf = fixture.host().exec_root.join("bpf");
    let mut builds = std::fs::read_dir(&bpf).unwrap().map(|build| build.unwrap().path());
    let build = builds.find(|path| path.join("answer").exists()).unwrap();
    let program = aya::programs::ProgramInfo::from_pin(build.join("answer")).unwrap().id();
    let loaded = || aya::programs::loaded_programs().any(|found| found.is_ok_and(|found| found.id() == program));
    assert!(loaded());
    fixture.networks.teardown().await.unwrap();
    assert!(!bpf.exists());
    let VipFixture {
        fabric,
        networks,
        client,
    } = fixture;
    drop(networks);
    // The kernel frees the program after an RCU grace period.
    let begin = Instant::now();
    while loaded() {
        assert!(begin.elapsed() < Duration::from_secs(5));
        std::thread::yield_now();
    }
    assert!(!client.exists());
    drop(fabric);
}

macro_rules! with_each_mechanism {
    ($($name:ident,)*) => {
        mod ebpf {
            $(#[tokio::test] async fn $name() { super::$name(super::Mechanism::Ebpf).await; })*
        }
        mod nftables {
            $(#[tokio::test] async fn $name() { super::$name(super::Mechanism::Nftables).await; })*
        }
    };
}

with_each_mechanism! {
    connections_are_spread_over_tasks,
    a_socket_reports_the_vip_as_its_peer,
    udp_replies_come_from_the_vip_and_one_task,
    a_vip_without_tasks_refuses_immediately,
    a_backend_change_affects_only_new_connections,
    deleting_a_task_closes_its_connections,
    continuous_changes_refuse_no_connection,
    a_connected_udp_socket_finds_a_later_backend,
    port_53_is_redirected_to_the_resolver,
    a_vip_answers_ping,
    vips_work_in_both_ip_families,
    other_namespaces_are_not_translated,
}
