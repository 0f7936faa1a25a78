//! Tests the routing mesh across hosts: every host accepts connections, balances them evenly and preserves the client's
//! address.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrStorage, bind, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use super::fabric::{
    BYE, Fabric, TestHost, connect, ingress, query_udp, serve, service, task_address, task_request, within,
};
use crate::{Mechanism, NetworkConfig, Networks, Peer};

/// Three hosts with two tasks each, from 10.0.0.101 upwards, all published on port 8080. Host 4 is a client without a
/// daemon.
pub(super) struct Mesh {
    pub(super) fabric: Fabric,
    pub(super) daemons: Vec<Networks>,
}

impl Mesh {
    async fn new() -> Self {
        Self::with(|config| config).await
    }

    pub(super) async fn with(adjust: impl Fn(NetworkConfig) -> NetworkConfig) -> Self {
        let fabric = Fabric::new(4);
        let mut daemons = Vec::new();
        for host in &fabric.hosts[..3] {
            let config = adjust(host.config());
            let networks = host.start_swarm(config);
            networks.ensure_network(host.ingress_spec()).await.unwrap();
            for number in tasks_of(host) {
                let endpoint = networks.create_endpoint(task_request(number)).await.unwrap();
                serve(&endpoint, &format!("task{number}"));
            }
            networks.set_peers(ingress(), peers_of(&fabric, host)).await.unwrap();
            daemons.push(networks);
        }
        let mesh = Self { fabric, daemons };
        mesh.publish(&[101, 102, 103, 104, 105, 106]).await;
        mesh
    }

    pub(super) async fn publish(&self, tasks: &[u8]) {
        for daemon in &self.daemons {
            daemon
                .set_services(vec![service(8080, tasks)], Vec::new())
                .await
                .unwrap();
        }
    }

    pub(super) fn client(&self) -> &TestHost {
        &self.fabric.hosts[3]
    }
}

fn tasks_of(host: &TestHost) -> [u8; 2] {
    [99 + 2 * host.number, 100 + 2 * host.number]
}

fn peers_of(fabric: &Fabric, host: &TestHost) -> Vec<Peer> {
    let others = fabric.hosts[..3].iter().filter(|other| other.number != host.number);
    others
        .map(|other| other.peer(&tasks_of(other).map(task_address)))
        .collect()
}

pub(super) fn at(address: impl Into<IpAddr>) -> SocketAddr {
    SocketAddr::new(address.into(), 8080)
}

/// Connects `times` times each over TCP and UDP from a namespace. Returns how often each task replied and the client
/// addresses that the tasks saw.
pub(super) fn sample_backends(
    namespace: &Path,
    address: SocketAddr,
    times: usize,
) -> (BTreeMap<String, usize>, Vec<String>) {
    within(namespace, || {
        let mut tasks = BTreeMap::new();
        let mut clients = Vec::new();
        for _ in 0..times {
            for greeting in [SockType::Stream, SockType::Datagram].map(|kind| greeting_from_new_port(kind, address)) {
                let (task, client) = greeting.split_once(' ').unwrap();
                *tasks.entry(task.to_owned()).or_insert(0) += 1;
                clients.push(client.to_owned());
            }
        }
        clients.sort();
        clients.dedup();
        (tasks, clients)
    })
}

/// Opens a flow from a source port that this process has not used yet, and returns the task's greeting.
///
/// The kernel picks ephemeral ports at random and sometimes repeats one. A datagram from a repeated port belongs to the
/// earlier flow and goes to the same task, which takes no turn in the round robin.
fn greeting_from_new_port(kind: SockType, to: SocketAddr) -> String {
    /// Below the ephemeral range.
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    let (family, any) = if to.is_ipv4() {
        (AddressFamily::Inet, IpAddr::from([0; 4]))
    } else {
        (AddressFamily::Inet6, [0; 16].into())
    };
    let socket = socket(family, kind, SockFlag::SOCK_CLOEXEC, None).unwrap();
    let from = SocketAddr::new(any, NEXT_PORT.fetch_add(1, Ordering::Relaxed));
    bind(socket.as_raw_fd(), &SockaddrStorage::from(from)).unwrap();
    setsockopt(&socket, sockopt::SendTimeout, &TimeVal::new(3, 0)).unwrap();
    setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(3, 0)).unwrap();
    connect_socket(&socket, to);
    let mut socket = File::from(socket);
    if kind == SockType::Datagram {
        socket.write_all(b"?").unwrap();
    }
    let mut buffer = [0; 100];
    let length = socket.read(&mut buffer).unwrap();
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

async fn every_host_reaches_all_tasks(mesh_forwarding: Mechanism) {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding,
        ..config
    })
    .await;
    for host in &mesh.fabric.hosts[..3] {
        let (tasks, clients) = sample_backends(&mesh.client().namespace, at(host.address()), 12);
        assert_eq!(tasks.len(), 6, "host {}: {tasks:?}", host.number);
        assert!(
            tasks.values().all(|count| *count == 4),
            "host {}: {tasks:?}",
            host.number
        );
        assert_eq!(clients, ["192.168.77.4"], "host {}", host.number);
    }
}

#[tokio::test]
async fn balances_evenly_and_preserves_the_client_ip_with_ebpf() {
    every_host_reaches_all_tasks(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn balances_evenly_and_preserves_the_client_ip_with_nftables() {
    every_host_reaches_all_tasks(Mechanism::Nftables).await;
}

#[tokio::test]
async fn one_socket_of_a_client_reaches_one_task_through_several_hosts() {
    let mesh = Mesh::new().await;
    mesh.publish(&[103]).await;
    one_socket_via_all_hosts(&mesh);
}

/// Connects to task 103 through all hosts at once from one source port, so the task sees the same client address each
/// time.
pub(super) fn one_socket_via_all_hosts(mesh: &Mesh) {
    within(&mesh.client().namespace, || {
        let first = connect_from(None, at(mesh.fabric.hosts[0].address()));
        let port = first.local_addr().unwrap().port();
        let others = mesh.fabric.hosts[1..3]
            .iter()
            .map(|host| connect_from(Some(port), at(host.address())));
        let mut streams: Vec<TcpStream> = std::iter::once(first).chain(others).collect();
        for round in 0..3u8 {
            for (index, stream) in (0..).zip(&mut streams) {
                stream.write_all(&[round, index]).unwrap();
            }
            for (index, stream) in (0..).zip(&mut streams) {
                let mut buffer = [0; 2];
                stream.read_exact(&mut buffer).unwrap();
                assert_eq!(buffer, [round, index]);
            }
        }
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        for _ in 0..3 {
            for host in &mesh.fabric.hosts[..3] {
                socket.send_to(b"?", at(host.address())).unwrap();
                let mut buffer = [0; 100];
                let (length, from) = socket.recv_from(&mut buffer).unwrap();
                assert_eq!(
                    (&buffer[..length], from),
                    (&b"task103 192.168.77.4"[..], at(host.address()))
                );
                socket.send_to(b"3000", at(host.address())).unwrap();
                assert_eq!(
                    socket.recv_from(&mut vec![0; 4000]).unwrap(),
                    (3000, at(host.address()))
                );
            }
        }
    });
}

#[tokio::test]
async fn a_port_in_time_wait_via_another_host_connects_immediately() {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding: Mechanism::Ebpf,
        ..config
    })
    .await;
    mesh.publish(&[103]).await;
    within(&mesh.client().namespace, || {
        let before = syn_retransmissions();
        // Whether a task rejects a SYN for a port in TIME_WAIT depends on the timestamp offset, so about half of the
        // attempts would fail.
        for _ in 0..8 {
            let mut port = None;
            for host in [0, 1, 2, 1, 0, 2] {
                let mut stream = connect_from(port, at(mesh.fabric.hosts[host].address()));
                port = Some(stream.local_addr().unwrap().port());
                stream.write_all(BYE).unwrap();
                assert_eq!(stream.read(&mut [0]).unwrap(), 0);
            }
        }
        assert_eq!(syn_retransmissions() - before, 0);
    });
}

/// Returns the number of SYN retransmissions in the thread's namespace.
fn syn_retransmissions() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/net/netstat").unwrap();
    let mut lines = text
        .lines()
        .filter(|line| line.starts_with("TcpExt:"))
        .map(str::split_whitespace);
    let names = lines.next().unwrap();
    let values = lines.next().unwrap();
    names
        .zip(values)
        .find(|(name, _)| *name == "TCPSynRetrans")
        .unwrap()
        .1
        .parse()
        .unwrap()
}

/// Restarts the daemon on task 103's host with a different mechanism than the task started with.
async fn restart_with(before: Mechanism, after: Mechanism) {
    let mut mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding: before,
        ..config
    })
    .await;
    mesh.publish(&[103]).await;
    one_socket_via_all_hosts(&mesh);
    drop(mesh.daemons.remove(1));
    start_replacement(&mut mesh, 1, after).await;
    mesh.publish(&[103]).await;
    one_socket_via_all_hosts(&mesh);
}

/// Starts a daemon to replace one that was dropped.
async fn start_replacement(mesh: &mut Mesh, index: usize, mesh_forwarding: Mechanism) {
    let host = &mesh.fabric.hosts[index];
    let config = NetworkConfig {
        mesh_forwarding,
        ..host.config()
    };
    let networks = host.start_swarm(config);
    networks
        .adopt(tasks_of(host).map(|number| format!("task{number}")).to_vec())
        .await
        .unwrap();
    networks
        .set_peers(ingress(), peers_of(&mesh.fabric, host))
        .await
        .unwrap();
    mesh.daemons.insert(index, networks);
}

#[tokio::test]
async fn connections_survive_an_ebpf_upgrade() {
    let mut mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding: Mechanism::Ebpf,
        ..config
    })
    .await;
    mesh.publish(&[103]).await;
    let hosts = &mesh.fabric.hosts[..2];
    let mut streams: Vec<TcpStream> = within(&mesh.client().namespace, || {
        hosts
            .iter()
            .map(|host| connect_from(None, at(host.address())))
            .collect()
    });
    for index in 0..2 {
        drop(mesh.daemons.remove(index));
        let pins = mesh.fabric.hosts[index].exec_root.join("bpf");
        for build in std::fs::read_dir(&pins)
            .unwrap()
            .map(|entry| entry.unwrap())
            .filter(|entry| entry.path().is_dir())
        {
            let kind = build
                .file_name()
                .into_string()
                .unwrap()
                .split('-')
                .next()
                .unwrap()
                .to_owned();
            std::fs::rename(build.path(), pins.join(format!("{kind}-former"))).unwrap();
        }
        // With this policy, only eBPF programs can serve a published port.
        let host = &mesh.fabric.hosts[index];
        host.run_nft("table inet filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }");
        let address = at(host.address());
        start_replacement(&mut mesh, index, Mechanism::Ebpf).await;
        within(&mesh.client().namespace, || {
            connect(address).expect("the old programs serve until they are replaced")
        });
        mesh.publish(&[103]).await;
        assert!(
            !pins.join("mesh-former").exists(),
            "the previous build's programs are still pinned"
        );
        for stream in &mut streams {
            stream.write_all(b"on").unwrap();
            let mut buffer = [0; 2];
            stream.read_exact(&mut buffer).unwrap();
            assert_eq!(&buffer, b"on");
        }
    }
}

#[tokio::test]
async fn return_path_survives_a_switch_from_ebpf_to_nftables() {
    restart_with(Mechanism::Ebpf, Mechanism::Nftables).await;
}

#[tokio::test]
async fn return_path_survives_a_switch_from_nftables_to_ebpf() {
    restart_with(Mechanism::Nftables, Mechanism::Ebpf).await;
}

/// Connects from a source port that other connections may share, and reads the greeting.
fn connect_from(port: Option<u16>, to: SocketAddr) -> TcpStream {
    let socket = shareable(port);
    connect_socket(&socket, to);
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    let mut buffer = [0; 100];
    let length = stream.read(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"task103 192.168.77.4");
    stream
}

/// Connects from `port` (any port if zero), then resets the connection. Returns the port and the task's name.
pub(super) fn connect_and_reset(port: u16, to: SocketAddr) -> (u16, String) {
    let deadline = Instant::now() + Duration::from_secs(5);
    let socket = loop {
        let socket = shareable((port != 0).then_some(port));
        match nix::sys::socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(to)) {
            Ok(()) => break socket,
            // A process that another test has just forked holds the previous socket until it calls exec.
            Err(nix::errno::Errno::EADDRNOTAVAIL) if Instant::now() < deadline => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    };
    let linger = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    setsockopt(&socket, sockopt::Linger, &linger).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    let mut buffer = [0; 100];
    let length = stream.read(&mut buffer).unwrap();
    let greeting = String::from_utf8_lossy(&buffer[..length]).into_owned();
    (
        stream.local_addr().unwrap().port(),
        greeting.split(' ').next().unwrap_or_default().to_owned(),
    )
}

pub(super) fn shareable(port: Option<u16>) -> OwnedFd {
    let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
    setsockopt(&socket, sockopt::ReuseAddr, &true).unwrap();
    let address = SockaddrIn::new(0, 0, 0, 0, port.unwrap_or_default());
    bind(socket.as_raw_fd(), &address).unwrap();
    socket
}

pub(super) fn connect_socket(socket: &OwnedFd, to: SocketAddr) {
    nix::sys::socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(to)).unwrap();
}

#[tokio::test]
async fn mesh_works_without_client_ip_preservation() {
    let mesh = Mesh::with(|config| NetworkConfig {
        keep_client_addresses: Some(false),
        ..config
    })
    .await;
    for host in &mesh.fabric.hosts[..3] {
        let (tasks, clients) = sample_backends(&mesh.client().namespace, at(host.address()), 6);
        assert_eq!(
            (tasks.len(), clients),
            (6, vec![host.node_address().to_string()]),
            "{tasks:?}"
        );
        let (tasks, _) = sample_backends(&host.namespace, at(Ipv4Addr::LOCALHOST), 6);
        assert_eq!(tasks.len(), 6, "{tasks:?}");
    }
}

#[tokio::test]
async fn hosts_reach_tasks_through_each_of_their_addresses() {
    let mesh = Mesh::new().await;
    for host in &mesh.fabric.hosts[..3] {
        let (tasks, clients) = sample_backends(&host.namespace, at(Ipv4Addr::LOCALHOST), 6);
        assert_eq!(
            (tasks.len(), clients),
            (6, vec![host.node_address().to_string()]),
            "{tasks:?}"
        );
        let (tasks, clients) = sample_backends(&host.namespace, at(host.address()), 6);
        assert_eq!(
            (tasks.len(), clients),
            (6, vec![host.address().to_string()]),
            "{tasks:?}"
        );
        let next = &mesh.fabric.hosts[usize::from(host.number % 3)];
        let (tasks, clients) = sample_backends(&host.namespace, at(next.address()), 6);
        assert_eq!(
            (tasks.len(), clients),
            (6, vec![host.address().to_string()]),
            "{tasks:?}"
        );
    }
}

#[tokio::test]
async fn containers_reach_published_ports_on_their_own_and_other_hosts() {
    let mesh = Mesh::new().await;
    let host = &mesh.fabric.hosts[0];
    let inside = host.exec_root.join("netns/task101");
    // First through its own host, where the container is itself a backend. Then through another host, where its host
    // appears as the client.
    let (tasks, _) = sample_backends(&inside, at(host.address()), 6);
    assert_eq!(tasks.len(), 6, "{tasks:?}");
    let (tasks, clients) = sample_backends(&inside, at(mesh.fabric.hosts[1].address()), 6);
    assert_eq!(
        (tasks.len(), clients),
        (6, vec![host.address().to_string()]),
        "{tasks:?}"
    );
}

async fn check_connection_draining(mesh_forwarding: Mechanism) {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding,
        ..config
    })
    .await;
    let address = at(mesh.fabric.hosts[0].address());
    let open = within(&mesh.client().namespace, || {
        (0..6).map(|_| connect(address).unwrap()).collect::<Vec<_>>()
    });
    mesh.publish(&[101, 103, 105]).await;
    let (tasks, _) = sample_backends(&mesh.client().namespace, address, 12);
    assert_eq!(tasks.keys().collect::<Vec<_>>(), ["task101", "task103", "task105"]);
    for (mut stream, greeting) in open {
        stream.write_all(b"still here").unwrap();
        let mut buffer = [0; 10];
        stream
            .read_exact(&mut buffer)
            .unwrap_or_else(|error| panic!("{greeting}: {error}"));
    }
}

#[tokio::test]
async fn removed_backends_keep_only_existing_connections_with_ebpf() {
    check_connection_draining(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn removed_backends_keep_only_existing_connections_with_nftables() {
    check_connection_draining(Mechanism::Nftables).await;
}

#[tokio::test]
async fn a_service_without_tasks_refuses_immediately() {
    let mesh = Mesh::new().await;
    mesh.publish(&[]).await;
    for host in &mesh.fabric.hosts[..3] {
        let begin = Instant::now();
        within(&mesh.client().namespace, || {
            assert_eq!(
                connect(at(host.address())).unwrap_err().kind(),
                ErrorKind::ConnectionRefused
            );
            assert_eq!(
                query_udp(at(host.address())).unwrap_err().kind(),
                ErrorKind::ConnectionRefused
            );
        });
        assert!(begin.elapsed() < Duration::from_secs(1));
        within(&host.namespace, || {
            assert_eq!(
                connect(at(Ipv4Addr::LOCALHOST)).unwrap_err().kind(),
                ErrorKind::ConnectionRefused
            );
        });
    }
    mesh.publish(&[106]).await;
    let (tasks, _) = sample_backends(&mesh.client().namespace, at(mesh.fabric.hosts[0].address()), 2);
    assert_eq!(tasks.keys().collect::<Vec<_>>(), ["task106"]);
}

#[tokio::test]
async fn a_task_moves_between_hosts_with_its_address() {
    let mesh = Mesh::new().await;
    let [from, to] = [0, 1].map(|index: usize| (&mesh.fabric.hosts[index], &mesh.daemons[index]));
    from.1.remove_endpoint("task101").await.unwrap();
    let endpoint = to.1.create_endpoint(task_request(101)).await.unwrap();
    serve(&endpoint, "moved");
    let moved = |host: &TestHost| match host.number {
        1 => host.peer(&[task_address(102)]),
        2 => host.peer(&[task_address(101), task_address(103), task_address(104)]),
        _ => host.peer(&tasks_of(host).map(task_address)),
    };
    for (host, daemon) in mesh.fabric.hosts.iter().zip(&mesh.daemons) {
        let others = mesh.fabric.hosts[..3]
            .iter()
            .filter(|other| other.number != host.number);
        daemon.set_peers(ingress(), others.map(moved).collect()).await.unwrap();
    }
    mesh.publish(&[101]).await;
    for host in &mesh.fabric.hosts[..3] {
        let (tasks, clients) = sample_backends(&mesh.client().namespace, at(host.address()), 2);
        assert_eq!(tasks.keys().collect::<Vec<_>>(), ["moved"], "host {}", host.number);
        assert_eq!(clients, ["192.168.77.4"]);
    }
}

async fn check_deleted_task(mesh_forwarding: Mechanism) {
    let mesh = Mesh::with(|config| NetworkConfig {
        mesh_forwarding,
        ..config
    })
    .await;
    let address = at(mesh.fabric.hosts[0].address());
    mesh.publish(&[103]).await;
    let client = &mesh.client().namespace;
    let (mut stream, _) = within(client, || connect(address).unwrap());
    let socket = within(client, || UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    let mut buffer = [0; 100];
    socket.send(b"?").unwrap();
    assert!(
        socket
            .recv(&mut buffer)
            .is_ok_and(|length| buffer[..length].starts_with(b"task103"))
    );

    mesh.publish(&[101]).await;
    mesh.daemons[1].remove_endpoint("task103").await.unwrap();
    for (host, daemon) in mesh.fabric.hosts.iter().zip(&mesh.daemons) {
        let mut peers = peers_of(&mesh.fabric, host);
        peers
            .iter_mut()
            .for_each(|peer| peer.addresses.retain(|address| *address != task_address(103)));
        daemon.set_peers(ingress(), peers).await.unwrap();
    }
    let begin = Instant::now();
    // The flows were flushed, so TCP is reset and datagrams go to the remaining task.
    let write_error = loop {
        assert!(begin.elapsed() < Duration::from_secs(3));
        if let Err(error) = stream.write_all(b"anyone?") {
            break error;
        }
    };
    assert!(
        matches!(write_error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe),
        "{write_error}"
    );
    socket.send(b"?").unwrap();
    assert!(
        socket
            .recv(&mut buffer)
            .is_ok_and(|length| buffer[..length].starts_with(b"task101"))
    );
}

#[tokio::test]
async fn deleting_a_task_closes_its_connections_with_ebpf() {
    check_deleted_task(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn deleting_a_task_closes_its_connections_with_nftables() {
    check_deleted_task(Mechanism::Nftables).await;
}

#[tokio::test]
#[ignore = "prints figures"]
async fn many_connections() {
    for mesh_forwarding in [Mechanism::Ebpf, Mechanism::Nftables] {
        let mesh = Mesh::with(|config| NetworkConfig {
            mesh_forwarding,
            ..config
        })
        .await;
        let mut slow = Vec::new();
        let begin = Instant::now();
        within(&mesh.client().namespace, || {
            for round in 0..3000 {
                let host = &mesh.fabric.hosts[round % 3];
                let begin = Instant::now();
                let (stream, task) = connect(at(host.address())).unwrap();
                if begin.elapsed() > Duration::from_millis(500) {
                    slow.push((
                        round,
                        host.number,
                        task,
                        stream.local_addr().unwrap().port(),
                        begin.elapsed(),
                    ));
                }
            }
        });
        let each = begin.elapsed() / 3000;
        println!("3000 connections through the mesh, {mesh_forwarding:?}: {each:?} each; slow: {slow:?}");
    }
}
