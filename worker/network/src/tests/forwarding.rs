//! Published ports led past a host's filters, or by its rules where those have a say; nothing is lost between the two.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use super::fabric::{Host, connect, within};
use super::mesh::{Mesh, answers, at, one_socket_by_all_hosts};
use crate::{Mechanism, NetworkConfig};

fn run(namespace: &Path, program: &str, arguments: &[&str]) -> String {
    let output = within(namespace, || Command::new(program).args(arguments).output().unwrap());
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A mesh whose hosts look at themselves only when they are asked to.
async fn mesh(mesh_forwarding: Mechanism) -> Mesh {
    let verify_period = Duration::from_secs(3600);
    Mesh::with(|config| NetworkConfig { mesh_forwarding, verify_period, ..config }).await
}

fn filter(host: &Host, rules: &str) {
    run(&host.namespace, "nft", &[rules]);
}

async fn verified(mesh: &Mesh) -> Vec<String> {
    let mut differences = Vec::new();
    for daemon in &mesh.daemons {
        differences.extend(daemon.verify().await.unwrap());
    }
    differences
}

fn echo(stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    stream.write_all(bytes)?;
    let mut back = vec![0; bytes.len()];
    stream.read_exact(&mut back)?;
    Ok(back)
}

const DROPS: &str = "table inet filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }";
const DENIES: &str =
    "table ip filter { chain FORWARD { type filter hook forward priority 0; ip saddr 192.168.77.4 drop; }; }";

#[tokio::test]
async fn a_filter_that_drops_what_it_does_not_know_stops_no_published_port() {
    let mesh = mesh(Mechanism::Auto).await;
    for host in &mesh.fabric.hosts[..3] {
        filter(host, DROPS);
    }
    assert_eq!(verified(&mesh).await, Vec::<String>::new());
    for host in &mesh.fabric.hosts[..3] {
        let (tasks, clients) = answers(&mesh.client().namespace, at(host.address()), 6);
        assert_eq!((tasks.len(), clients), (6, vec!["192.168.77.4".to_owned()]), "host {}", host.number);
        let (tasks, clients) = answers(&mesh.client().namespace, at(host.address6()), 6);
        assert_eq!((tasks.len(), clients), (6, vec!["fd77::4".to_owned()]), "host {}", host.number);
    }
}

#[tokio::test]
async fn a_filter_that_drops_what_it_does_not_know_stops_no_container() {
    let mesh = mesh(Mechanism::Auto).await;
    let host = &mesh.fabric.hosts[1];
    mesh.fabric.hosts[..3].iter().for_each(|host| filter(host, DROPS));
    assert_eq!(verified(&mesh).await, Vec::<String>::new());
    let client = mesh.client();
    reach_the_world(&mesh, host.address().into(), client.address().into());
    reach_the_world(&mesh, host.address6().into(), client.address6().into());
}

/// A container of the second host reaches a program elsewhere under the host's address, and hears what goes wrong.
fn reach_the_world(mesh: &Mesh, host_address: IpAddr, world: IpAddr) {
    let host = &mesh.fabric.hosts[1];
    let any = SocketAddr::new(if world.is_ipv4() { [0; 4].into() } else { [0; 16].into() }, 0);
    within(&mesh.client().namespace, || {
        let listener = TcpListener::bind((world, 9000)).unwrap();
        let datagrams = UdpSocket::bind((world, 9000)).unwrap();
        // When the client fails, nobody comes.
        setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(10, 0)).unwrap();
        datagrams.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let inside = host.exec_root.join("netns/task103");
        let client = std::thread::spawn(move || {
            within(&inside, || {
                let mut first = TcpStream::connect_timeout(&(world, 9000).into(), Duration::from_secs(3)).unwrap();
                let socket = UdpSocket::bind(any).unwrap();
                socket.connect((world, 9000)).unwrap();
                socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
                socket.send(b"?").unwrap();
                assert_eq!(socket.recv(&mut [0; 10]).unwrap(), 1);
                assert_eq!(echo(&mut first, b"round").unwrap(), b"round");
                // Nobody listens: refused by the other side, or told so by an error.
                let refused = TcpStream::connect_timeout(&(world, 9001).into(), Duration::from_secs(3));
                assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);
                socket.connect((world, 9001)).unwrap();
                socket.send(b"?").unwrap();
                assert_eq!(socket.recv(&mut [0; 10]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
            });
            run(&inside, "busybox", &["ping", "-c", "2", "-i", "0.2", "-W", "3", &world.to_string()]);
        });
        let (mut stream, from) = listener.accept().unwrap();
        assert_eq!(from.ip(), host_address);
        let mut buffer = [0; 10];
        let (length, from) = datagrams.recv_from(&mut buffer).unwrap();
        assert_eq!((length, from.ip()), (1, host_address));
        datagrams.send_to(b"!", from).unwrap();
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            stream.write_all(&buffer[..length]).unwrap();
        }
        client.join().unwrap();
    });
}

#[tokio::test]
async fn a_filter_that_denies_is_obeyed_and_connections_outlive_the_change_of_ways() {
    let mesh = mesh(Mechanism::Auto).await;
    let host = &mesh.fabric.hosts[0];
    mesh.publish(&[103]).await;
    let client = &mesh.client().namespace;
    let (mut by_programs, _) = within(client, || connect(at(host.address())).unwrap());
    // A rule of another's, so rules lead from here on.
    filter(host, "table ip filter { chain FORWARD { type filter hook forward priority 0; tcp dport 9 drop; }; }");
    verified(&mesh).await;
    let (mut by_rules, _) = within(client, || connect(at(host.address())).unwrap());
    for stream in [&mut by_programs, &mut by_rules] {
        assert_eq!(echo(stream, b"still here").unwrap(), b"still here");
    }
    filter(host, "delete table ip filter");
    verified(&mesh).await;
    let (mut again, _) = within(client, || connect(at(host.address())).unwrap());
    for stream in [&mut by_programs, &mut by_rules, &mut again] {
        assert_eq!(echo(stream, b"still here").unwrap(), b"still here");
    }
    filter(host, DENIES);
    verified(&mesh).await;
    let refused = within(client, || TcpStream::connect_timeout(&at(host.address()), Duration::from_millis(300)));
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::TimedOut);
}

#[tokio::test]
async fn long_streams_and_full_datagrams_arrive_whole() {
    let mesh = mesh(Mechanism::Ebpf).await;
    let host = &mesh.fabric.hosts[0];
    for task in [101, 103] {
        mesh.publish(&[task]).await;
        within(&mesh.client().namespace, || {
            let (stream, _) = connect(at(host.address())).unwrap();
            let sent: Vec<u8> = (0..4_000_000u32).map(|number| (number / 7) as u8).collect();
            let (mut reader, mut writer) = (stream.try_clone().unwrap(), stream);
            let received = std::thread::scope(|scope| {
                scope.spawn(|| writer.write_all(&sent).unwrap());
                let mut received = vec![0; sent.len()];
                reader.read_exact(&mut received).unwrap();
                received
            });
            assert!(received == sent, "task {task}");
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect(at(host.address())).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
            for length in [1, 1000, 1400, 1900] {
                socket.send(&vec![7; length]).unwrap();
                let mut buffer = [0; 100];
                let answered = socket.recv(&mut buffer).unwrap_or_else(|error| panic!("{task}, {length}: {error}"));
                assert_eq!(&buffer[..answered], format!("task{task} 192.168.77.4").as_bytes());
            }
        });
    }
}

#[tokio::test]
async fn one_socket_reaches_a_task_whose_host_is_led_by_rules() {
    let mesh = mesh(Mechanism::Auto).await;
    mesh.publish(&[103]).await;
    let judge = "table ip filter { chain FORWARD { type filter hook forward priority 0; tcp dport 9 drop; }; }";
    filter(&mesh.fabric.hosts[1], judge);
    verified(&mesh).await;
    one_socket_by_all_hosts(&mesh);
}

/// As a socket of IPv6 reaches it.
fn mapped(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().into(),
        IpAddr::V6(_) => address,
    }
}

/// Answers that tasks send in several pieces.
async fn long_answers_to_short_questions(mesh_forwarding: Mechanism) {
    let mesh = mesh(mesh_forwarding).await;
    for (task, host) in [(101, 0), (103, 0), (101, 1)] {
        mesh.publish(&[task]).await;
        let host = &mesh.fabric.hosts[host];
        for address in [at(host.address()), at(host.address6())] {
            within(&mesh.client().namespace, || {
                let socket = UdpSocket::bind("[::]:0").unwrap();
                socket.connect((mapped(address.ip()), address.port())).unwrap();
                socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
                for length in [1, 1400, 1472, 5000, 60_000] {
                    socket.send(length.to_string().as_bytes()).unwrap();
                    let answered = socket.recv(&mut vec![0; 65_535]);
                    assert_eq!(answered.ok(), Some(length), "task {task} by {address}");
                }
            });
        }
    }
}

#[tokio::test]
async fn long_answers_arrive_whole_by_programs() {
    long_answers_to_short_questions(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn long_answers_arrive_whole_by_rules() {
    long_answers_to_short_questions(Mechanism::Nftables).await;
}

#[tokio::test]
async fn errors_about_packets_reach_who_sent_them() {
    let mesh = mesh(Mechanism::Ebpf).await;
    let host = &mesh.fabric.hosts[0];
    mesh.publish(&[103]).await;
    let client = &mesh.client().namespace;
    let inside = mesh.fabric.hosts[1].exec_root.join("netns/task103");
    // Nobody listens any more: the task's host says so to the client, under the name that it asked.
    run(&inside, "nft", &["table ip deaf { chain in { type filter hook input priority 0; udp dport 80 reject; }; }"]);
    within(client, || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect(at(host.address())).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.send(b"?").unwrap();
        assert_eq!(socket.recv(&mut [0; 10]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
    // The client has gone before it is answered: its host says so to the task.
    run(&inside, "nft", &["delete table ip deaf"]);
    let counter =
        "table ip told { chain in { type filter hook input priority 0; icmp type 3 ct state related counter; }; }";
    run(&inside, "nft", &[counter]);
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        within(client, || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", at(host.address())).unwrap());
        let told = run(&inside, "nft", &["list table ip told"]);
        if told.contains("counter packets") && !told.contains("packets 0") {
            break;
        }
        assert!(Instant::now() < deadline, "{told}");
    }
}

#[tokio::test]
async fn a_new_connection_of_the_same_port_is_led_anew() {
    let mesh = mesh(Mechanism::Ebpf).await;
    let host: SocketAddr = at(mesh.fabric.hosts[0].address());
    within(&mesh.client().namespace, || {
        let mut seen = std::collections::BTreeSet::new();
        let mut port = 0;
        for _ in 0..4 {
            let socket = super::mesh::connect_by(port, host);
            port = socket.0;
            seen.insert(socket.1);
        }
        // Ended by a reset each time, so that the port is free at once.
        assert!(seen.len() > 1, "{seen:?}");
    });
}

#[tokio::test]
async fn a_forged_reset_ends_no_connection() {
    let mesh = mesh(Mechanism::Ebpf).await;
    // On the host that is asked, and on another.
    for task in [101, 103] {
        mesh.publish(&[task]).await;
        within(&mesh.client().namespace, || {
            let host = at(mesh.fabric.hosts[0].address());
            let (mut stream, _) = connect(host).unwrap();
            assert_eq!(echo(&mut stream, b"before").unwrap(), b"before");
            reset(stream.local_addr().unwrap().port(), host);
            assert_eq!(echo(&mut stream, b"after").unwrap(), b"after", "task {task}");
        });
    }
}

/// Sends what tells the other side that a connection is reset, but for its place in the stream, and its sum.
fn reset(from: u16, to: SocketAddr) {
    let kind = (AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Tcp);
    let socket = socket(kind.0, kind.1, kind.2, kind.3).unwrap();
    let ports = [from.to_be_bytes(), to.port().to_be_bytes()].concat();
    let (words, rst) = (5 << 4, 4);
    let header = [&ports[..], &[0; 8], &[words, rst], &[0; 6]].concat();
    sendto(socket.as_raw_fd(), &header, &SockaddrStorage::from(SocketAddr::new(to.ip(), 0)), MsgFlags::empty())
        .unwrap();
}

#[tokio::test]
async fn what_somebody_took_away_is_found_and_put_back() {
    let mesh = mesh(Mechanism::Ebpf).await;
    let host = &mesh.fabric.hosts[0];
    assert_eq!(verified(&mesh).await, Vec::<String>::new());
    run(&host.namespace, "tc", &["filter", "del", "dev", "up0", "ingress"]);
    assert_eq!(verified(&mesh).await, ["link up0: its program for published ports was gone"]);
    assert_eq!(verified(&mesh).await, Vec::<String>::new());
    let shown = run(&host.namespace, "tc", &["filter", "show", "dev", "up0", "ingress"]);
    assert!(shown.contains("arrive"), "{shown}");
    mesh.daemons[0].teardown().await.unwrap();
    let shown = run(&host.namespace, "tc", &["filter", "show", "dev", "up0", "ingress"]);
    assert!(!shown.contains("arrive"), "{shown}");
}

#[tokio::test]
async fn packets_that_ipsec_has_a_say_in_meet_it() {
    let mesh = mesh(Mechanism::Auto).await;
    let host = &mesh.fabric.hosts[0];
    // On the other host.
    mesh.publish(&[103]).await;
    assert!(is_open(mesh.client(), host));
    let to_others = ["dir", "out", "src", "192.168.77.0/24", "dst", "192.168.77.0/24", "proto", "udp"];
    run(&host.namespace, "ip", &[&["xfrm", "policy", "add"], &to_others[..], &["action", "block"]].concat());
    verified(&mesh).await;
    assert!(!is_open(mesh.client(), host), "packets between hosts went past the policy");
    run(&host.namespace, "ip", &["xfrm", "policy", "flush"]);
    verified(&mesh).await;
    assert!(is_open(mesh.client(), host));
}

/// Whether a client reaches port 8080 of a host.
fn is_open(client: &Host, host: &Host) -> bool {
    within(&client.namespace, || TcpStream::connect_timeout(&at(host.address()), Duration::from_millis(400))).is_ok()
}

/// One host refuses the port by rules of its input hook, which the packets never meet; the others let it in.
async fn what_the_host_refuses_is_refused(mesh_forwarding: Mechanism) {
    let mesh = mesh(mesh_forwarding).await;
    let (host, client) = (&mesh.fabric.hosts[0], mesh.client());
    // What is between the hosts is let in.
    let drops = "table inet g { chain in { type filter hook input priority 5; policy drop; udp dport 4789 accept; ct state established accept; }; }";
    filter(host, "table inet f { chain in { type filter hook input priority 0; }; }");
    filter(host, drops);
    verified(&mesh).await;
    // It names no port.
    assert!(is_open(client, host));
    let ruled = [
        ("nft", "add rule inet f in tcp dport 8080 drop", false),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in ip saddr 192.168.77.0/24 tcp dport { 80, 8000-8100 } reject", false),
        ("nft", "insert rule inet f in ip saddr 192.168.77.4 tcp dport 8080 accept", true),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in iifname up0 meta l4proto { tcp, udp } th dport 8080 drop", false),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in iifname eth7 tcp dport 8080 drop", true),
        ("nft", "add rule inet f in tcp dport 8080 limit rate over 1/day drop", true),
        ("nft", "add rule inet f in ip saddr != 192.168.77.0/25 tcp dport 8080 drop", true),
        ("nft", "add rule inet f in ip saddr != { 10.0.0.0/8, 192.0.2.1 } tcp dport 8080 drop", false),
        ("nft", "flush chain inet f in", true),
        (
            "nft",
            "add rule inet f in ip saddr { 10.0.0.0/8, 192.168.77.1-192.168.77.9 } ct state new tcp dport 8080 drop",
            false,
        ),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in ip daddr 192.168.77.77 tcp dport 8080 drop", true),
        ("nft", "add rule inet f in ip daddr 192.168.77.1 tcp dport 8080 tcp flags syn drop", false),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in iifname != up0 tcp dport 8080 drop", true),
        ("nft", "add rule inet f in iifname != eth7 tcp dport 8080 drop", false),
        ("nft", "flush chain inet f in", true),
        ("nft", "add rule inet f in meta nfproto ipv6 tcp dport 8080 drop", true),
        ("iptables", "-A INPUT -p tcp --dport 8080 --syn -m conntrack --ctstate NEW -j DROP", false),
        ("iptables", "-F INPUT", true),
        ("iptables", "-A INPUT ! -s 192.168.77.4 -p tcp --dport 8080 -j DROP", true),
        ("iptables", "-A INPUT ! -i eth7 -p tcp --dport 8080 -j DROP", false),
        ("iptables", "-F INPUT", true),
        ("iptables", "-A INPUT -p tcp -m multiport --dports 22,8000:8090 -j REJECT", false),
        ("iptables", "-F INPUT", true),
        ("iptables", "-N user", true),
        ("iptables", "-A INPUT -j user", true),
        ("iptables", "-A user -i up+ -p tcp --dport 8080 -m comment --comment closed -j DROP", false),
        ("iptables", "-F user", true),
        (
            "iptables",
            "-A user -s 192.168.77.4/32 -i up0 -p tcp --dport 8080 -m comment --comment closed -j DROP",
            false,
        ),
    ];
    for (program, arguments, open) in ruled {
        run(&host.namespace, program, &arguments.split(' ').collect::<Vec<_>>());
        verified(&mesh).await;
        assert_eq!(is_open(client, host), open, "{program} {arguments}: {}", host.nft());
        assert!(is_open(client, &mesh.fabric.hosts[1]));
    }
    // The host itself, and who is refused nowhere, still reach it.
    filter(host, "add rule inet g in iifname lo accept");
    assert!(within(&host.namespace, || TcpStream::connect(at(std::net::Ipv4Addr::LOCALHOST)).is_ok()));
    assert!(is_open(&mesh.fabric.hosts[1], host));
    assert_eq!(verified(&mesh).await, Vec::<String>::new());
}

#[tokio::test]
async fn what_the_host_refuses_is_refused_by_programs() {
    what_the_host_refuses_is_refused(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn what_the_host_refuses_is_refused_by_rules() {
    what_the_host_refuses_is_refused(Mechanism::Nftables).await;
}
